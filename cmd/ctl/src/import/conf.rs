//! Reads mosquitto.conf and its included files, and assigns each option to the broker, a listener or a bridge.

use super::advice::{self, Scope};
use super::report::{Location, Report, read_lines};
use bifro_access::auth::LoadError;
use std::cell::Cell;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Options that mosquitto refuses to read twice in one section.
const UNIQUE: [&str; 7] = ["acl_file", "password_file", "cafile", "capath", "certfile", "keyfile", "crlfile"];

/// One `--map FROM=TO`.
#[derive(Clone, Debug)]
pub(crate) struct PathMap {
    from: PathBuf,
    to: PathBuf,
}

impl PathMap {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (from, to) = text.split_once('=').ok_or("expected FROM=TO, such as /mosquitto/config=./config")?;
        Ok(Self { from: from.into(), to: to.into() })
    }
}

/// One line: an option and its value.
#[derive(Debug)]
pub(super) struct Directive {
    pub(super) at: Location,
    pub(super) key: String,
    pub(super) value: String,
    /// The latest line above this one that loads a plugin. Options of plugins belong to it.
    plugin: Option<Location>,
    /// Set once the line is translated or reported.
    used: Cell<bool>,
}

impl Directive {
    fn parse(at: Location, line: &str) -> Result<(Self, Scope), LoadError> {
        let (key, value) = split_word(line);
        let key = match key {
            "auth_plugin" => "plugin",
            "maximum_qos" => "max_qos",
            "retained_persistence" => "persistence",
            other => other,
        };
        let Some((scope, _)) = advice::lookup(key) else {
            // The rest of the line may be a password.
            let name: String = key.chars().take_while(|c| !['=', ':'].contains(c)).take(40).collect();
            return Err(at.error(format!(
                "the line that starts with {name:?} is no `option value` of mosquitto 2.0 or 2.1; correct it, or \
                 remove it from a copy of the file if it does not restrict access"
            )));
        };
        if value.is_empty() {
            return Err(at.error(format!("{key} has no value; add one or remove the line")));
        }
        Ok((Self { at, key: key.to_owned(), value: value.to_owned(), plugin: None, used: Cell::new(false) }, scope))
    }

    /// The first word of the value. mosquitto ignores what follows a number, a boolean or a keyword.
    pub(super) fn word(&self) -> &str {
        split_word(&self.value).0
    }

    pub(super) fn boolean(&self) -> Result<bool, LoadError> {
        match self.word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.expected("true or false")),
        }
    }

    pub(super) fn integer(&self) -> Result<i64, LoadError> {
        self.word().parse().map_err(|_| self.expected("a whole number without a unit"))
    }

    pub(super) fn expected(&self, what: &str) -> LoadError {
        self.at.error(format!("{}: expected {what}, found {:?}", self.key, self.word()))
    }

    pub(super) fn note(&self, report: &mut Report, text: &str) {
        self.used.set(true);
        report.note(&self.at, format!("{}: {text}", self.key));
    }
}

/// The options of the broker, of one listener or of one bridge.
#[derive(Debug, Default)]
pub(super) struct Section(pub(super) Vec<Directive>);

impl Section {
    /// All lines with this option. Marks them as used.
    pub(super) fn take_all(&self, key: &str) -> Vec<&Directive> {
        self.0.iter().filter(|line| line.key == key).inspect(|line| line.used.set(true)).collect()
    }

    /// The last line with this option, which is the one in effect. Marks all of them as used.
    pub(super) fn take(&self, key: &str) -> Option<&Directive> {
        self.take_all(key).pop()
    }

    pub(super) fn boolean(&self, key: &str) -> Result<Option<bool>, LoadError> {
        self.take(key).map(Directive::boolean).transpose()
    }

    /// The line that turns this option on, if it is on.
    pub(super) fn enabled(&self, key: &str) -> Result<Option<&Directive>, LoadError> {
        Ok(if self.boolean(key)? == Some(true) { self.take(key) } else { None })
    }
}

/// A whole configuration.
#[derive(Debug, Default)]
pub(super) struct Conf {
    pub(super) path: PathBuf,
    pub(super) global: Section,
    /// Listener options that precede the first `listener` line of their file.
    pub(super) default_listener: Section,
    pub(super) listeners: Vec<Section>,
    /// Each begins with its `connection` line.
    pub(super) bridges: Vec<Section>,
    per_listener_settings: bool,
    last_plugin: Option<Location>,
    maps: Vec<PathMap>,
}

impl Conf {
    pub(super) fn read(path: &Path, maps: &[PathMap]) -> Result<Self, LoadError> {
        let mut conf = Self { path: path.to_owned(), maps: maps.to_vec(), ..Self::default() };
        conf.read_file(path, true)?;
        Ok(conf)
    }

    fn read_file(&mut self, path: &Path, is_main: bool) -> Result<(), LoadError> {
        // As in mosquitto, the current listener does not carry over into or out of an included file.
        let mut current = None;
        for (at, text) in read_lines(path)? {
            let (mut line, scope) = Directive::parse(at, &text)?;
            line.plugin.clone_from(&self.last_plugin);
            if matches!(line.key.as_str(), "plugin" | "global_plugin" | "plugin_load") {
                self.last_plugin = Some(line.at.clone());
            }
            match line.key.as_str() {
                "include_dir" if is_main => self.include(&line)?,
                "per_listener_settings" => self.set_per_listener(&line)?,
                "listener" => {
                    current = Some(self.listeners.len());
                    self.listeners.push(Section(vec![line]));
                }
                "connection" => self.bridges.push(Section(vec![line])),
                _ => self.add(line, scope, current)?,
            }
        }
        Ok(())
    }

    fn add(&mut self, line: Directive, scope: Scope, current: Option<usize>) -> Result<(), LoadError> {
        let section = match (scope, current) {
            (Scope::Global, _) => &mut self.global,
            (Scope::Bridge, _) => self.bridges.last_mut().unwrap_or(&mut self.global),
            (Scope::Security, _) if !self.per_listener_settings => &mut self.global,
            (Scope::DefaultListener, _) | (_, None) => &mut self.default_listener,
            (_, Some(index)) => &mut self.listeners[index],
        };
        if UNIQUE.contains(&line.key.as_str())
            && let Some(first) = section.0.iter().find(|first| first.key == line.key)
        {
            return Err(line.at.error(format!("{} is already set at {}; keep one of the lines", line.key, first.at)));
        }
        section.0.push(line);
        Ok(())
    }

    fn set_per_listener(&mut self, line: &Directive) -> Result<(), LoadError> {
        let value = line.boolean()?;
        let is_security = |line: &&Directive| matches!(advice::lookup(&line.key), Some((Scope::Security, _)));
        if let Some(earlier) = self.unused().find(is_security).filter(|_| value != self.per_listener_settings) {
            return Err(line.at.error(format!("{} must come before {} at {}", line.key, earlier.key, earlier.at)));
        }
        self.per_listener_settings = value;
        Ok(())
    }

    fn include(&mut self, line: &Directive) -> Result<(), LoadError> {
        let files = self.list_dir(line)?;
        let mut included = files.iter().filter(|path| path.extension().is_some_and(|extension| extension == "conf"));
        included.try_for_each(|path| self.read_file(path, false))
    }

    /// The entries of the directory that `line` names, in mosquitto's order: `A`, `a`, `B`, `b`.
    pub(super) fn list_dir(&self, line: &Directive) -> Result<Vec<PathBuf>, LoadError> {
        let dir = self.resolve(line)?;
        let entries = fs::read_dir(&dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut paths: Vec<PathBuf> =
            entries.map_err(|error| line.at.error(format!("cannot list {} ({error})", dir.display())))?;
        paths.sort_by_cached_key(|path| {
            path.as_os_str().as_bytes().iter().map(|byte| (byte.to_ascii_uppercase(), *byte)).collect::<Vec<_>>()
        });
        Ok(paths)
    }

    /// The absolute path of the existing file that `line` names. Symbolic links stay, since certificate renewal
    /// replaces their targets.
    pub(super) fn resolve(&self, line: &Directive) -> Result<PathBuf, LoadError> {
        let written = Path::new(&line.value);
        let mapped = self.maps.iter().find_map(|map| {
            Some(map.to.components().chain(written.strip_prefix(&map.from).ok()?.components()).collect::<PathBuf>())
        });
        // mosquitto's working directory is unknown: try the directory of its configuration, then ours.
        let beside = || Some(self.path.parent()?.join(written)).filter(|path| path.exists());
        let path = mapped.or_else(beside).unwrap_or_else(|| written.to_owned());
        fs::metadata(&path).and_then(|_| std::path::absolute(&path)).map_err(|error| {
            line.at.error(format!(
                "{}: cannot open {path:?} ({error}); run as a user who may read it, or give its place with \
                 --map FROM=TO",
                line.key
            ))
        })
    }

    /// The section that holds the authentication and ACL options of `listener`.
    pub(super) const fn security<'c>(&'c self, listener: &'c Section) -> &'c Section {
        if self.per_listener_settings { listener } else { &self.global }
    }

    /// The last line that sets the option `name` of the plugin that `plugin` loads. Marks all of them as used.
    pub(super) fn take_plugin_option(&self, plugin: &Directive, name: &str) -> Option<&Directive> {
        let keys = [format!("plugin_opt_{name}"), format!("auth_opt_{name}")];
        let lines =
            self.global.0.iter().filter(|line| line.plugin.as_ref() == Some(&plugin.at) && keys.contains(&line.key));
        lines.inspect(|line| line.used.set(true)).last()
    }

    /// The lines that have been neither translated nor reported.
    pub(super) fn unused(&self) -> impl Iterator<Item = &Directive> {
        let sections = [&self.global, &self.default_listener].into_iter().chain(&self.listeners).chain(&self.bridges);
        sections.flat_map(|section| &section.0).filter(|line| !line.used.get())
    }
}

/// The first word and the rest.
pub(super) fn split_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_ascii()))
}
