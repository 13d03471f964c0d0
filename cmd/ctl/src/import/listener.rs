//! Translates listeners: which ones mosquitto opens, their addresses and their TLS settings.

use super::FILE_BYTES_MAX;
use super::access::{Access, Transport};
use super::conf::{Conf, Directive, Section};
use super::report::{Location, Report};
use bifro_access::auth::LoadError;
use bifro_transport::files;
use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

const DEFAULT_PORT: u16 = 1883;

/// Options without which a listener would be more open than it was, and what to do about each.
const UNSUPPORTED: [(&str, &str); 5] = [
    (
        "enable_proxy_protocol",
        "proxies must be named; import without this line, then set proxy_protocol and proxy_trusted",
    ),
    ("mount_point", "topics cannot be prefixed; isolate its clients in a tenant"),
    ("bind_interface", "listeners bind to addresses; write `listener PORT ADDRESS` instead and import again"),
    ("psk_hint", "TLS-PSK is not supported; use certificates, or terminate TLS in a proxy"),
    ("tls_engine", "OpenSSL engines are not supported; use a key file, or terminate TLS in a proxy"),
];

/// One listener of mosquitto.
pub(super) struct Listener<'c> {
    pub(super) at: Location,
    pub(super) section: &'c Section,
    pub(super) endpoint: Endpoint,
    pub(super) websockets: bool,
    /// Web pages that may connect; empty for all.
    pub(super) origins: Vec<String>,
    pub(super) tls: Option<Tls>,
    pub(super) connections_max: Option<i64>,
    pub(super) access: Access,
}

/// Where a listener accepts connections.
pub(super) enum Endpoint {
    Unix(String),
    /// A host name may have several addresses; each becomes a `[[listener]]`.
    Addresses(Vec<SocketAddr>),
}

/// The TLS settings of a listener. Its files stay where they are, so that certificate renewal keeps working.
pub(super) struct Tls {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) requires_tls_13: bool,
    /// Present if clients need a certificate.
    pub(super) client_ca: Option<Authorities>,
    pub(super) crl: Option<PathBuf>,
}

/// The authorities that sign the certificates of clients, or of a bridge's far side.
#[derive(Clone)]
pub(super) enum Authorities {
    File(PathBuf),
    /// PEM text collected from `capath` and `cafile`.
    Bundle(String),
}

/// The listeners that mosquitto would open, except those that cannot be translated safely.
pub(super) fn translate<'c>(conf: &'c Conf, report: &mut Report) -> Result<Vec<Listener<'c>>, LoadError> {
    let default = &conf.default_listener;
    if conf.listeners.is_empty() && default.take("port").or(default.take("bind_address")).is_none() {
        return Ok(vec![local_only(conf, report)?]);
    }
    let default = default.0.iter().find(|line| opens_default_listener(line)).map(|line| (line, default));
    if let Some((line, _)) = default.filter(|(_, section)| section.take("port").is_none() && !conf.listeners.is_empty())
    {
        let advice = "stands before the first `listener`, so it opens port 1883, as in mosquitto; if it is meant for a \
                      listener, move it below that and import again";
        report.note(&line.at, format!("{}: {advice}", line.key));
    }
    let mut listeners = Vec::new();
    for (first, section) in default.into_iter().chain(conf.listeners.iter().map(|section| (&section.0[0], section))) {
        listeners.extend(read(conf, section, &first.at, report)?);
    }
    Ok(listeners)
}

/// mosquitto opens the default listener as soon as one of most listener options differs from its default.
fn opens_default_listener(line: &Directive) -> bool {
    match line.key.as_str() {
        "acl_file" | "allow_anonymous" | "auto_id_prefix" | "http_dir" | "max_topic_alias" | "tls_version" => false,
        "protocol" => line.word() != "mqtt",
        "tls_keyform" => line.word() == "engine",
        "max_connections" => !line.word().starts_with('-'),
        "max_qos" => line.word() != "2",
        "allow_zero_length_clientid" => matches!(line.boolean(), Ok(false)),
        _ => !matches!(line.boolean(), Ok(false)),
    }
}

fn local_only<'c>(conf: &'c Conf, report: &mut Report) -> Result<Listener<'c>, LoadError> {
    let (at, section) = (Location { file: conf.path.as_path().into(), line: 1 }, &conf.default_listener);
    let advice = "no listener is configured, so only this machine can connect, as with mosquitto 2.0; for other \
                  machines add `listener 1883` and import again";
    report.note(&at, advice);
    let mut addresses = vec![(Ipv4Addr::LOCALHOST, DEFAULT_PORT).into()];
    addresses.extend(has_ipv6().then_some(SocketAddr::from((Ipv6Addr::LOCALHOST, DEFAULT_PORT))));
    let access = Access::read(conf, section, &at, Transport::LocalOnly, report)?;
    let endpoint = Endpoint::Addresses(addresses);
    Ok(Listener {
        at,
        section,
        endpoint,
        websockets: false,
        origins: Vec::new(),
        tls: None,
        connections_max: None,
        access,
    })
}

fn read<'c>(
    conf: &Conf,
    section: &'c Section,
    at: &Location,
    report: &mut Report,
) -> Result<Option<Listener<'c>>, LoadError> {
    if let Some(line) = section.take("protocol").filter(|line| line.word() == "http_api") {
        line.note(report, "listener left out: the API and the dashboard are served at admin.bind");
        return Ok(None);
    }
    let endpoint = endpoint(section, at)?;
    if let Some((line, advice)) = UNSUPPORTED.iter().find_map(|(key, advice)| Some((section.take(key)?, advice))) {
        line.note(report, &format!("listener left out: {advice}"));
        return Ok(None);
    }
    let Some(endpoint) = endpoint else {
        let advice = "listener left out: here `::` accepts IPv4 clients too; name one IPv6 address, or no address \
                      and no socket_domain, and import again";
        report.note(at, advice);
        return Ok(None);
    };
    let websockets = match section.take("protocol").map(|line| (line, line.word())) {
        None | Some((_, "mqtt")) => false,
        Some((_, "websockets")) => true,
        Some((line, _)) => return Err(line.expected("mqtt, websockets or http_api")),
    };
    if let Some(line) = section.take("protocol").filter(|_| websockets) {
        line.note(report, "imported for the URL paths /mqtt and /; set ws_path if clients use another");
    }
    let tls = tls(conf, section, websockets, report)?;
    if matches!(endpoint, Endpoint::Unix(_)) && (websockets || tls.is_some()) {
        report.note(at, "listener left out: Unix sockets carry plain MQTT only; use a loopback address");
        return Ok(None);
    }
    let transport = match &tls {
        None => Transport::Plain,
        Some(Tls { client_ca: None, .. }) => Transport::Tls,
        Some(_) => Transport::MutualTls,
    };
    let access = Access::read(conf, section, at, transport, report)?;
    let connections_max = section.take("max_connections").map(Directive::integer).transpose()?;
    let connections_max = connections_max.filter(|max| *max > 0).map(|max| max.min(10_000_000));
    let origins = if websockets { section.take_all("websockets_origin") } else { Vec::new() };
    let origins = origins.iter().map(|line| line.value.clone()).collect();
    Ok(Some(Listener { at: at.clone(), section, endpoint, websockets, origins, tls, connections_max, access }))
}

/// `None` for all IPv6 addresses without IPv4, which a node cannot express.
fn endpoint(section: &Section, at: &Location) -> Result<Option<Endpoint>, LoadError> {
    let parse_port = |line: &Directive| line.word().parse::<u16>().map_err(|_| line.expected("a port up to 65535"));
    let listener = section.take("listener");
    let port = listener.or(section.take("port")).map_or(Ok(DEFAULT_PORT), parse_port)?;
    let host = match listener {
        Some(line) => line.value.split_ascii_whitespace().nth(1).filter(|host| !host.starts_with('#')),
        None => section.take("bind_address").map(Directive::word),
    };
    let (ipv4, ipv6) = match section.take("socket_domain").map(|line| (line, line.word())) {
        None => (true, true),
        Some((_, "ipv4")) => (true, false),
        Some((_, "ipv6")) => (false, true),
        Some((line, _)) => return Err(line.expected("ipv4 or ipv6")),
    };
    let addresses = match (port, host) {
        (0, Some(path)) if listener.is_some() => return Ok(Some(Endpoint::Unix(path.to_owned()))),
        (0, _) => return Err(at.error("port 0 stands for a Unix socket; write `listener 0 PATH`")),
        (_, None) if !ipv4 => return Ok(None),
        (_, None) if ipv6 && is_dual_stack() => vec![(Ipv6Addr::UNSPECIFIED, port).into()],
        (_, None) => vec![(Ipv4Addr::UNSPECIFIED, port).into()],
        (_, Some(host)) => {
            let resolved = (host, port).to_socket_addrs().into_iter().flatten();
            let ipv6 = ipv6 && (has_ipv6() || host.contains(':'));
            let mut addresses: Vec<_> = resolved.filter(|found| if found.is_ipv4() { ipv4 } else { ipv6 }).collect();
            bifro_core::sort::ascending(&mut addresses);
            addresses.dedup();
            match addresses.first() {
                None => return Err(at.error(format!("{host:?} has no usable address; write an IP address"))),
                Some(address) if address.ip() == Ipv6Addr::UNSPECIFIED => return Ok(None),
                Some(_) => addresses,
            }
        }
    };
    Ok(Some(Endpoint::Addresses(addresses)))
}

fn has_ipv6() -> bool {
    fs::read("/proc/net/if_inet6").is_ok_and(|addresses| !addresses.is_empty())
}

/// Whether a socket on `::` accepts both IPv6 and IPv4 on this machine.
fn is_dual_stack() -> bool {
    has_ipv6() && fs::read("/proc/sys/net/ipv6/bindv6only").is_ok_and(|flag| flag.starts_with(b"0"))
}

fn tls(conf: &Conf, section: &Section, websockets: bool, report: &mut Report) -> Result<Option<Tls>, LoadError> {
    let (certificate, key) = match (section.take("certfile"), section.take("keyfile")) {
        (Some(certificate), Some(key)) => (conf.resolve(certificate)?, conf.resolve(key)?),
        (Some(line), None) | (None, Some(line)) => {
            return Err(line.at.error("TLS needs both certfile and keyfile; add the other one or remove this line"));
        }
        (None, None) => return Ok(None),
    };
    let mut tls = Tls { certificate, key, requires_tls_13: false, client_ca: None, crl: None };
    if let Some(line) = section.take("tls_version") {
        match line.word() {
            "tlsv1.3" => tls.requires_tls_13 = true,
            "tlsv1.2" => {}
            "tlsv1.1" | "tlsv1" => line.note(report, "the lowest version is TLS 1.2; update older clients"),
            _ => return Err(line.expected("tlsv1.3, tlsv1.2 or tlsv1.1")),
        }
    }
    let Some(required) = section.enabled("require_certificate")? else { return Ok(Some(tls)) };
    required.note(report, "imported; client certificates must be X.509 version 3, so reissue any of version 1");
    // mosquitto does not pass capath to its WebSocket library.
    let capath = if websockets { None } else { section.take("capath") };
    let client_ca = authorities(conf, section.take("cafile"), capath, report)?;
    tls.client_ca = Some(client_ca.ok_or_else(|| required.at.error("require_certificate needs a cafile; add one"))?);
    tls.crl = section.take("crlfile").map(|line| conf.resolve(line)).transpose()?;
    Ok(Some(tls))
}

/// The authorities that a file and a directory name.
pub(super) fn authorities(
    conf: &Conf,
    cafile: Option<&Directive>,
    capath: Option<&Directive>,
    report: &mut Report,
) -> Result<Option<Authorities>, LoadError> {
    let cafile = cafile.map(|line| conf.resolve(line)).transpose()?;
    let Some(capath) = capath else { return Ok(cafile.map(Authorities::File)) };
    capath.note(report, "its certificates are copied into one file beside node.toml; add future ones there");
    let paths = conf.list_dir(capath)?.into_iter().filter(|path| has_hashed_name(path)).chain(cafile);
    let texts: Result<Vec<_>, _> = paths.map(|path| files::read_text(&path, FILE_BYTES_MAX)).collect();
    Ok(Some(Authorities::Bundle(texts?.join("\n"))))
}

/// In a `capath`, OpenSSL trusts only the names that `openssl rehash` creates, such as `1a2b3c4d.0`.
fn has_hashed_name(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()?.split_once('.')).is_some_and(|(hash, index)| {
        hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) && index.parse::<u32>().is_ok()
    })
}
