//! Reads the JSON file of mosquitto's dynamic security plugin. Like mosquitto, it ignores unknown keys.

use crate::import::FILE_BYTES_MAX;
use crate::import::report::Location;
use bifro_access::auth::LoadError;
use bifro_transport::files;
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::path::Path;
use std::rc::Rc;

/// The keys that have an effect on access.
const KEYS: &str = "defaultACLAccess publishClientSend publishClientReceive subscribe unsubscribe anonymousGroup \
                    clients username clientid disabled encoded_password password salt iterations groups groupname \
                    roles rolename priority allowwildcardsubs acls acltype topic allow";

/// A string that knows its place in the file.
pub(super) struct Word {
    pub(super) text: String,
    /// Where it is in the memory of its [`Source`].
    address: usize,
}

impl<'de> Deserialize<'de> for Word {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = <&RawValue>::deserialize(deserializer)?.get();
        let text = serde_json::from_str(raw).map_err(|_| D::Error::custom("expected text in double quotes"))?;
        Ok(Self { text, address: raw.as_ptr().addr() })
    }
}

/// The whole file.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Document {
    #[serde(rename = "defaultACLAccess")]
    pub(super) defaults: Defaults,
    pub(super) clients: Vec<Client>,
    pub(super) groups: Vec<Group>,
    pub(super) roles: Vec<Role>,
    pub(super) anonymous_group: Option<String>,
    change_index: Option<IgnoredAny>,
}

impl Document {
    /// Whether mosquitto 2.1 or later has written the file. Only these versions replace `%c` and `%u`.
    pub(super) fn has_placeholders(&self) -> bool {
        self.change_index.is_some() || self.clients.iter().any(|client| client.encoded_password.is_some())
    }
}

/// What is allowed if no ACL applies.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default, expecting = "an object with the default access")]
pub(super) struct Defaults {
    #[serde(rename = "publishClientSend")]
    pub(super) send: bool,
    #[serde(rename = "publishClientReceive")]
    pub(super) receive: bool,
    pub(super) subscribe: bool,
    pub(super) unsubscribe: bool,
}

/// A user.
#[derive(Deserialize)]
#[serde(expecting = "an object with a username")]
pub(super) struct Client {
    pub(super) username: Word,
    pub(super) clientid: Option<Word>,
    #[serde(default)]
    pub(super) disabled: bool,
    #[serde(default)]
    pub(super) roles: Vec<Link>,
    encoded_password: Option<Word>,
    password: Option<Word>,
    salt: Option<Word>,
    iterations: Option<u32>,
}

impl Client {
    /// The hash as a password file of mosquitto has it.
    pub(super) fn hash(&self) -> Option<String> {
        if let Some(encoded) = &self.encoded_password {
            return Some(encoded.text.clone());
        }
        Some(format!("$7${}${}${}", self.iterations?, self.salt.as_ref()?.text, self.password.as_ref()?.text))
    }
}

/// Users who share roles.
#[derive(Deserialize)]
#[serde(expecting = "an object with a groupname")]
pub(super) struct Group {
    pub(super) groupname: Word,
    #[serde(default)]
    pub(super) roles: Vec<Link>,
    #[serde(default)]
    pub(super) clients: Vec<Link>,
}

/// A role of a client or group, or a member of a group.
#[derive(Deserialize)]
#[serde(expecting = "an object with a rolename or username")]
pub(super) struct Link {
    #[serde(rename = "rolename", alias = "username")]
    pub(super) name: String,
    priority: Option<i32>,
}

impl Link {
    pub(super) fn priority(&self) -> i32 {
        self.priority.unwrap_or(-1)
    }
}

/// A named list of ACLs.
#[derive(Deserialize)]
#[serde(expecting = "an object with a rolename")]
pub(super) struct Role {
    pub(super) rolename: Word,
    pub(super) allowwildcardsubs: Option<bool>,
    #[serde(default)]
    pub(super) acls: Vec<Acl>,
}

/// One permission or ban.
#[derive(Deserialize)]
#[serde(expecting = "an object with an acltype and a topic")]
pub(super) struct Acl {
    pub(super) acltype: String,
    pub(super) topic: Word,
    #[serde(default)]
    pub(super) priority: i32,
    #[serde(default)]
    pub(super) allow: bool,
}

/// The text of the file.
pub(super) struct Source {
    file: Rc<Path>,
    text: String,
    line_ends: Vec<usize>,
}

impl Source {
    pub(super) fn read(path: &Path) -> Result<Self, LoadError> {
        let text = files::read_text(path, FILE_BYTES_MAX)?;
        Ok(Self { file: path.into(), line_ends: text.match_indices('\n').map(|(end, _)| end).collect(), text })
    }

    pub(super) fn parse(&self) -> Result<Document, LoadError> {
        let refuse = |error: serde_json::Error| {
            let (cause, place) = (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
            let problem = format!("{} (column {})", cause.trim_end_matches(&place), error.column());
            let advice = "correct the JSON, or use the file as mosquitto wrote it";
            LoadError::line(&self.file, error.line().max(1), format!("{problem}; {advice}"))
        };
        let tree = Value::Object(serde_json::from_str(&self.text).map_err(refuse)?);
        // mosquitto ignores the case of keys, so such a key may restrict access.
        if let Some((written, key)) = key_in_other_case(&tree) {
            let at = self.at_byte(self.text.find(&format!("\"{written}\"")).unwrap_or(0));
            return Err(at.error(format!("write the key {written:?} as {key:?}")));
        }
        let document: Document = serde_json::from_str(&self.text).map_err(refuse)?;
        self.check_unique(document.clients.iter().map(|client| ("client", &client.username)))?;
        self.check_unique(document.groups.iter().map(|group| ("group", &group.groupname)))?;
        self.check_unique(document.roles.iter().map(|role| ("role", &role.rolename)))?;
        for role in &document.roles {
            self.check_unique(role.acls.iter().map(|acl| (&*acl.acltype, &acl.topic)))?;
        }
        Ok(document)
    }

    /// The versions of mosquitto disagree on which of two entries counts.
    fn check_unique<'d>(&self, words: impl Iterator<Item = (&'d str, &'d Word)>) -> Result<(), LoadError> {
        let mut seen = HashMap::new();
        for (kind, word) in words {
            if let Some(first) = seen.insert((kind.to_ascii_lowercase(), &word.text), word) {
                let (kind, text, line) = (kind.escape_debug(), &word.text, self.at(first).line);
                return Err(self.at(word).error(format!("{kind} {text:?} is also on line {line}; keep one of them")));
            }
        }
        Ok(())
    }

    /// The line of a word that [`Self::parse`] has returned.
    pub(super) fn at(&self, word: &Word) -> Location {
        self.at_byte(word.address - self.text.as_ptr().addr())
    }

    fn at_byte(&self, byte: usize) -> Location {
        Location { file: Rc::clone(&self.file), line: self.line_ends.partition_point(|end| *end < byte) + 1 }
    }
}

fn key_in_other_case(value: &Value) -> Option<(&str, &'static str)> {
    match value {
        Value::Array(values) => values.iter().find_map(key_in_other_case),
        Value::Object(entries) => entries.iter().find_map(|(written, value)| {
            let key = KEYS.split(' ').find(|key| key.eq_ignore_ascii_case(written) && key != written);
            key.map(|key| (written.as_str(), key)).or_else(|| key_in_other_case(value))
        }),
        _ => None,
    }
}
