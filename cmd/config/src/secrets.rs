//! Keeps the secrets of a connector out of everything that shows its configuration.

use bifro_api_types::connectors::ConnectorConfig;
use bifro_connect::{ConfigError, HIDDEN, hide_in_path};

/// Hides the password, tokens and the query. A password may contain any character, so it ends at the last `@`.
fn hide_in_url(url: &str) -> String {
    if url.is_empty() {
        return String::new();
    }
    let is_scheme = |(scheme, _): &(&str, &str)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let Some((scheme, rest)) = url.split_once("://").filter(is_scheme) else { return HIDDEN.to_owned() };
    let (credentials, place) = match rest.rsplit_once('@') {
        Some((credentials, _)) if credentials.contains('?') => return format!("{scheme}://{HIDDEN}"),
        Some((credentials, place)) => match credentials.split_once(':') {
            Some((user, _)) => (format!("{user}:{HIDDEN}@"), place),
            // A web service may take a token as the user.
            None if scheme.starts_with("http") => (format!("{HIDDEN}@"), place),
            None => (format!("{credentials}@"), place),
        },
        None => (String::new(), rest),
    };
    let (path, query) = place.split_at(place.find('?').unwrap_or(place.len()));
    let path = if scheme.starts_with("http") { hide_in_path(path) } else { path.to_owned() };
    if query.split(['?', '&']).skip(1).all(|pair| pair.starts_with("sslmode=")) {
        return format!("{scheme}://{credentials}{path}{query}");
    }
    format!("{scheme}://{credentials}{path}?{HIDDEN}")
}

/// A copy to show.
pub fn hide(config: &ConnectorConfig) -> ConnectorConfig {
    let mut shown = ConnectorConfig { url: hide_in_url(&config.url), ..config.clone() };
    let secrets = shown.password.iter_mut().chain(&mut shown.secret).chain(shown.headers.values_mut());
    secrets.for_each(|secret| HIDDEN.clone_into(secret));
    shown
}

/// Puts back the secrets that are sent as they were shown.
pub fn reveal(config: &mut ConnectorConfig, before: &ConnectorConfig) {
    if config.url == hide_in_url(&before.url) {
        config.url.clone_from(&before.url);
    }
    let headers = config.headers.iter_mut().map(|(name, value)| (Some(value), before.headers.get(name)));
    let others =
        [(config.password.as_mut(), before.password.as_ref()), (config.secret.as_mut(), before.secret.as_ref())];
    for (secret, before) in headers.chain(others).filter_map(|(secret, before)| secret.zip(before)) {
        if secret == HIDDEN {
            secret.clone_from(before);
        }
    }
}

/// Refuses a configuration that still has a hidden secret, as one from a backup does.
pub fn check_revealed(config: &ConnectorConfig) -> Result<(), ConfigError> {
    let headers = config.headers.values().map(|value| ("headers", Some(value)));
    let others =
        [("url", Some(&config.url)), ("password", config.password.as_ref()), ("secret", config.secret.as_ref())];
    match headers.chain(others).find(|(_, value)| value.is_some_and(|value| value.contains(HIDDEN))) {
        Some((key, _)) => Err(ConfigError::new(key, format!("it has {HIDDEN} in place of its secret: set it again"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_show_no_secret() {
        for (url, shown) in [
            ("postgres://app:p@ss/w:d@db/x?sslmode=require", "postgres://app:********@db/x?sslmode=require"),
            ("postgres://app@db/x?password=p", "postgres://app@db/x?********"),
            ("https://token@host/in", "https://********@host/in"),
            ("https://host/in?token=a@b", "https://********"),
            ("https://chat/hooks/T1/0123456789abcdefghij/${topic}", "https://chat/hooks/T1/********/${topic}"),
            ("host=db password=a://b", "********"),
            ("kafka://a:9092,b:9092", "kafka://a:9092,b:9092"),
        ] {
            assert_eq!(hide_in_url(url), shown);
        }
    }

    #[test]
    fn what_was_shown_can_be_sent_back() {
        let config = ConnectorConfig {
            url: "https://u:p@host/in".into(),
            secret: Some("s".into()),
            headers: [("a".into(), "b".into())].into(),
            ..ConnectorConfig::default()
        };
        let mut shown = hide(&config);
        assert_eq!(check_revealed(&shown).map_err(|error| error.key), Err("headers".to_owned()));
        reveal(&mut shown, &config);
        assert_eq!((check_revealed(&shown), shown), (Ok(()), config));
    }
}
