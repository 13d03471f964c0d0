//! Translates bridges into connectors of the kind `mqtt`.
//!
//! A connector has one pair of prefixes, so a bridge with several pairs becomes several connectors.

use super::conf::{Conf, Directive, Section};
use super::listener::{self, Authorities};
use super::report::{Location, Report};
use bifro_access::auth::LoadError;
use bifro_mqtt::topic::filters_overlap;
use toml::Value;

const DEFAULT_PORT: u16 = 1883;

/// Characters of a connector's name that come from the bridge's name. A number may follow.
const NAME_CHARACTERS_MAX: usize = 50;

/// One `[[connector]]`.
pub(super) struct Connector {
    pub(super) at: Location,
    pub(super) name: String,
    /// All other keys, except those for which a file is written.
    pub(super) keys: Vec<(&'static str, Value)>,
    pub(super) password: Option<String>,
    pub(super) ca: Option<Authorities>,
}

/// The `topic` lines that share their prefixes.
#[derive(Default)]
struct Route {
    local_prefix: String,
    remote_prefix: String,
    /// Patterns without a prefix.
    outgoing: Vec<String>,
    incoming: Vec<String>,
    qos: u8,
}

impl Route {
    /// Reads `topic PATTERN [[[out | in | both] QOS] LOCAL_PREFIX REMOTE_PREFIX]`.
    fn parse(line: &Directive) -> Result<Self, LoadError> {
        let mut words = line.value.split_ascii_whitespace().map(|word| if word == "\"\"" { "" } else { word });
        let pattern = words.next().unwrap_or_default();
        let mut words = words.take_while(|word| !word.starts_with('#'));
        let wrong = || line.at.error("topic: expected PATTERN, then out, in or both, then a QoS and two prefixes");
        let (goes_out, comes_in) = match words.next().map(str::to_ascii_lowercase).as_deref() {
            None | Some("out") => (true, false),
            Some("in") => (false, true),
            Some("both") => (true, true),
            Some(_) => return Err(wrong()),
        };
        let qos = words.next().map_or(Some(0), |word| word.parse().ok().filter(|qos| *qos <= 2)).ok_or_else(wrong)?;
        let [local_prefix, remote_prefix] = [(); 2].map(|()| words.next().unwrap_or_default().to_owned());
        let patterns = |is_used: bool| Vec::from_iter(is_used.then(|| pattern.to_owned()));
        Ok(Self { local_prefix, remote_prefix, outgoing: patterns(goes_out), incoming: patterns(comes_in), qos })
    }

    fn has_prefixes_of(&self, other: &Self) -> bool {
        (&self.local_prefix, &self.remote_prefix) == (&other.local_prefix, &other.remote_prefix)
    }

    /// Whether `other` would bring back what this one sends, or this one would send back what `other` brings.
    fn echoes(&self, other: &Self) -> bool {
        [(&self.local_prefix, &other.local_prefix), (&self.remote_prefix, &other.remote_prefix)].iter().any(|(a, b)| {
            let incoming = prefixed(b, &other.incoming);
            prefixed(a, &self.outgoing).iter().any(|out| incoming.iter().any(|filter| filters_overlap(out, filter)))
        })
    }

    fn keys(&self) -> impl Iterator<Item = (&'static str, Value)> {
        let filters =
            [("filters", &self.local_prefix, &self.outgoing), ("incoming", &self.remote_prefix, &self.incoming)];
        let filters = filters.into_iter().filter(|(.., patterns)| !patterns.is_empty());
        let prefixes = [("local_prefix", &self.local_prefix), ("remote_prefix", &self.remote_prefix)];
        let prefixes = prefixes.into_iter().filter(|(_, prefix)| !prefix.is_empty());
        (filters.map(|(key, prefix, patterns)| (key, prefixed(prefix, patterns).into())))
            .chain(prefixes.map(|(key, prefix)| (key, prefix.as_str().into())))
            .chain([("qos", self.qos.into())])
    }
}

fn prefixed(prefix: &str, patterns: &[String]) -> Vec<String> {
    patterns.iter().map(|pattern| format!("{prefix}{pattern}")).collect()
}

/// The connectors for all bridges that can be translated.
pub(super) fn translate(conf: &Conf, report: &mut Report) -> Result<Vec<Connector>, LoadError> {
    let mut connectors: Vec<Connector> = Vec::new();
    for section in &conf.bridges {
        let first = &section.0[0];
        let address = section.take("address").or_else(|| section.take("addresses"));
        let Some(address) = address.filter(|_| section.0.iter().any(|line| line.key == "topic")) else {
            first.note(report, "bridge left out: it needs an `address` and a `topic`");
            continue;
        };
        if let Some(line) = section.take("bridge_psk") {
            line.note(report, "bridge left out: TLS-PSK is not supported; use certificates");
            first.note(report, "bridge left out: see the note on `bridge_psk`");
            continue;
        }
        first.note(
            report,
            "imported; while the far side is away, up to 4 GiB wait on disk, and then publishers are refused; to drop \
             messages instead, set when_full = \"drop_oldest\"",
        );
        let (shared, ca) = shared_keys(conf, section, address, report)?;
        let last = |keys: [&str; 2]| keys.into_iter().filter_map(|key| section.take(key)).max_by_key(|line| &line.at);
        let (user, client_id) = (last(["remote_username", "username"]), last(["remote_clientid", "clientid"]));
        if let Some(line) = client_id {
            line.note(
                report,
                "the connector uses the same id, so it and the bridge would disconnect each other; while mosquitto \
                 runs, set paused = true",
            );
        }
        let password = user.and_then(|_| last(["remote_password", "password"])).map(|line| line.value.clone());
        for (route, number) in routes(section, report)?.iter().zip(1..) {
            let mut keys = shared.clone();
            keys.extend(route.keys());
            keys.extend(user.map(|line| ("user", line.value.as_str().into())));
            keys.extend(client_id.map(|line| ("client_id", numbered(&line.value, number).into())));
            let name = free_name(first.word(), &connectors);
            connectors.push(Connector { at: first.at.clone(), name, keys, password: password.clone(), ca: ca.clone() });
        }
    }
    Ok(connectors)
}

fn numbered(name: &str, number: usize) -> String {
    if number == 1 { name.to_owned() } else { format!("{name}-{number}") }
}

fn free_name(wanted: &str, taken: &[Connector]) -> String {
    let plain = wanted.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(NAME_CHARACTERS_MAX);
    let plain = String::from_iter(plain);
    let stem = Some(plain.trim_matches('-')).filter(|stem| !stem.is_empty()).unwrap_or("bridge");
    let mut names = (1..).map(|number| numbered(stem, number));
    names.find(|name| taken.iter().all(|other| other.name != *name)).expect("the numbers do not end")
}

fn routes(section: &Section, report: &mut Report) -> Result<Vec<Route>, LoadError> {
    let mut routes: Vec<Route> = Vec::new();
    for line in section.take_all("topic") {
        let new = Route::parse(line)?;
        // Only one connection can tell its own messages from others.
        if routes.iter().any(|old| !old.has_prefixes_of(&new) && (old.echoes(&new) || new.echoes(old))) {
            let advice = "left out: its prefixes need a second connector, and the two would send each other's messages \
                          back; narrow the patterns, or use the same prefixes, and import again";
            line.note(report, advice);
        } else if let Some(old) = routes.iter_mut().find(|old| old.has_prefixes_of(&new)) {
            if old.qos != new.qos {
                line.note(report, "a connector has one `qos`, so the highest of its topics applies to all of them");
            }
            old.qos = old.qos.max(new.qos);
            for (patterns, mut more) in [(&mut old.outgoing, new.outgoing), (&mut old.incoming, new.incoming)] {
                more.retain(|pattern| !patterns.contains(pattern));
                patterns.append(&mut more);
            }
        } else {
            if !routes.is_empty() {
                line.note(report, "its prefixes need another connector, with its own client id; allow that id there");
            }
            routes.push(new);
        }
    }
    Ok(routes)
}

type Keys = Vec<(&'static str, Value)>;

/// What all connectors of a bridge have in common.
fn shared_keys(
    conf: &Conf,
    section: &Section,
    address: &Directive,
    report: &mut Report,
) -> Result<(Keys, Option<Authorities>), LoadError> {
    let ca = listener::authorities(conf, section.take("bridge_cafile"), section.take("bridge_capath"), report)?;
    let os_certs = section.enabled("bridge_tls_use_os_certs")?;
    if let Some(line) = os_certs {
        line.note(report, "the built-in public CAs are trusted, unless there is a ca_file; put a private CA there");
    }
    let uses_tls = ca.is_some() || os_certs.is_some();
    let mut keys = vec![("kind", "mqtt".into()), ("url", url(address, uses_tls, report)?.into())];
    for (option, key) in [("bridge_certfile", "cert_file"), ("bridge_keyfile", "key_file")] {
        if let Some(line) = uses_tls.then(|| section.take(option)).flatten() {
            keys.push((key, conf.resolve(line)?.display().to_string().into()));
        }
    }
    if let Some(line) = section.take("bridge_protocol_version") {
        match line.word() {
            "mqttv50" => keys.push(("version", "5".into())),
            "mqttv311" => keys.push(("version", "3.1.1".into())),
            "mqttv31" => line.note(report, "a bridge speaks MQTT 5 or 3.1.1; check that the far side has one of them"),
            _ => return Err(line.expected("mqttv50, mqttv311 or mqttv31")),
        }
    }
    if let Some(line) = section.take("bridge_outgoing_retain")
        && !line.boolean()?
    {
        keys.push(("retain", false.into()));
        line.note(report, "imported as retain = false, which also applies to the messages that come in");
    }
    if let Some(line) = section.enabled("bridge_insecure")? {
        if ca.is_some() {
            keys.push(("accept_any_host_name", true.into()));
        } else {
            line.note(report, "with the public CAs, the host name is verified; use a name that is in the certificate");
        }
    }
    if let Some(line) = section.enabled("cleansession")? {
        line.note(report, "the session is always persistent, so the far side queues messages for the bridge");
    }
    if let Some(line) = section.enabled("notifications")? {
        line.note(report, "set `status_topic` in the connector; it gets online and offline instead of 1 and 0");
    }
    Ok((keys, ca))
}

fn url(line: &Directive, uses_tls: bool, report: &mut Report) -> Result<String, LoadError> {
    if line.value.split_ascii_whitespace().nth(1).is_some_and(|word| !word.starts_with('#')) {
        line.note(report, "only the first address is imported; set `fallback_url` in the connector for a second one");
    }
    // As in mosquitto, the last colon begins the port, and the default port is the same with TLS.
    let (host, port) = match line.word().rsplit_once(':') {
        Some((host, port)) => (host, port.parse().map_err(|_| line.expected("HOST or HOST:PORT"))?),
        None => (line.word(), DEFAULT_PORT),
    };
    let (scheme, host) = (if uses_tls { "mqtts" } else { "mqtt" }, host.trim_matches(['[', ']']));
    Ok(if host.contains(':') { format!("{scheme}://[{host}]:{port}") } else { format!("{scheme}://{host}:{port}") })
}
