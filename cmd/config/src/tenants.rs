//! `[tenant_defaults]` and `[tenant.NAME]`: a tenant's table overrides the defaults key by key.

use super::document::Document;
use super::error::ConfigErrors;
use bifro_core::config::TenantConfig;
use std::collections::BTreeMap;
use toml::de::DeTable;

/// Takes the tenants' tables out of the document: the defaults, and each named tenant with the defaults filled in.
///
/// # Errors
/// A key is unknown or mistyped, or a tenant's name is invalid.
pub(super) fn take(
    document: &mut Document<'_>,
) -> Result<(TenantConfig, BTreeMap<String, TenantConfig>), ConfigErrors> {
    let defaults = document.take_table("tenant_defaults")?;
    let tables = document.take_table("tenant")?;
    let mut tenants = BTreeMap::new();
    for (name, value) in tables {
        let name = name.into_inner();
        let path = format!("tenant.{name}");
        bifro_core::tenant::check_name(&name).map_err(|problem| document.error(&path, problem))?;
        let table = document.expect_table(&path, value)?;
        let merged = merge(document, &path, defaults.clone(), table)?;
        tenants.insert(name.into_owned(), read(document, &path, merged)?);
    }
    Ok((read(document, "tenant_defaults", defaults)?, tenants))
}

fn merge<'t>(
    document: &Document<'t>,
    path: &str,
    mut base: DeTable<'t>,
    over: DeTable<'t>,
) -> Result<DeTable<'t>, ConfigErrors> {
    for (key, value) in over {
        let merged = match base.remove(&key) {
            Some(below) if key.get_ref() == "quota" => {
                let span = value.span();
                let mut quota = document.expect_table("tenant_defaults.quota", below)?;
                quota.extend(document.expect_table(&format!("{path}.quota"), value)?);
                toml::Spanned::new(span, toml::de::DeValue::Table(quota))
            }
            _ => value,
        };
        base.insert(key, merged);
    }
    Ok(base)
}

fn read<'t>(document: &Document<'t>, path: &str, mut table: DeTable<'t>) -> Result<TenantConfig, ConfigErrors> {
    let quota = match table.remove("quota") {
        Some(value) => document.expect_table(&format!("{path}.quota"), value)?,
        None => DeTable::new(),
    };
    Ok(TenantConfig { settings: document.read(table)?, quota: document.read(quota)? })
}
