//! The plugins that apply to a listener. Those of mosquitto 2.1 for passwords and ACLs read the same files as the
//! options `password_file` and `acl_file`. The dynamic security plugin can be translated only if it decides alone.

use super::conf::{Conf, Directive, Section, split_word};
use std::path::Path;

/// The plugin of mosquitto 2.1 that takes the place of `persistence true`.
const PERSISTENCE: &str = "mosquitto_persist_sqlite";

pub(super) const SPARKPLUG: &str = "mosquitto_sparkplug_aware";

/// Whether any listener has this plugin.
pub(super) fn is_loaded(conf: &Conf, plugin: &str) -> bool {
    let sections = [&conf.global, &conf.default_listener].into_iter().chain(&conf.listeners);
    sections.flat_map(|section| &section.0).any(|line| match line.key.as_str() {
        "plugin" | "global_plugin" => name_of(&line.value) == Some(plugin),
        "plugin_load" => name_of(split_word(&line.value).1) == Some(plugin),
        _ => false,
    })
}

fn name_of(library: &str) -> Option<&str> {
    Path::new(library).file_stem()?.to_str()
}

/// The files that a listener's plugins read.
#[derive(Default)]
pub(super) struct Plugins<'c> {
    pub(super) password_file: Option<&'c Directive>,
    pub(super) acl_file: Option<&'c Directive>,
    pub(super) dynamic_file: Option<&'c Directive>,
    /// Unknown plugins, and those that would add a second source of users or rules.
    pub(super) untranslated: Vec<&'c Directive>,
}

impl<'c> Plugins<'c> {
    pub(super) fn of(conf: &'c Conf, listener: &'c Section) -> Self {
        let mut plugins = Self::default();
        let security = conf.security(listener);
        let lines =
            [conf.global.take_all("global_plugin"), security.take_all("plugin"), listener.take_all("plugin_use")];
        for line in lines.into_iter().flatten() {
            if plugins.add(conf, security, line).is_none() {
                plugins.untranslated.push(line);
            }
        }
        plugins
    }

    fn add(&mut self, conf: &'c Conf, security: &Section, line: &'c Directive) -> Option<()> {
        let (declaration, library) = if line.key == "plugin_use" {
            let load = conf.global.take_all("plugin_load").into_iter().find(|load| load.word() == line.value)?;
            (load, split_word(&load.value).1)
        } else {
            (line, line.value.as_str())
        };
        let has = |option: &str| security.0.iter().any(|other| other.key == option);
        let has_files = self.password_file.or(self.acl_file).is_some() || has("password_file") || has("acl_file");
        let (option, file) = match name_of(library)? {
            // These restrict nobody's access.
            PERSISTENCE | SPARKPLUG => return Some(()),
            _ if self.dynamic_file.is_some() => return None,
            "mosquitto_dynamic_security" if !has_files => ("config_file", &mut self.dynamic_file),
            "mosquitto_password_file" => ("password_file", &mut self.password_file),
            "mosquitto_acl_file" => ("acl_file", &mut self.acl_file),
            _ => return None,
        };
        if file.is_some() || has(option) {
            return None;
        }
        *file = Some(conf.take_plugin_option(declaration, option)?);
        Some(())
    }
}
