//! Where other nodes reach this one.

use super::StartError;
use bifro_core::config::ClusterConfig;
use bifro_machine::network::look_up;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

/// Attempts to resolve a name: a container's DNS record may appear after its start.
const ATTEMPTS: u32 = 60;
const PAUSE: Duration = Duration::from_secs(1);
/// The attempt after which a warning is logged.
const WARN_AFTER: u32 = 2;

/// `cluster.advertise` if set, otherwise `bound`. If that is a wildcard, the source address on the route to the seeds.
pub(super) fn advertised(config: &ClusterConfig, bound: SocketAddr) -> Result<SocketAddr, StartError> {
    let find: &dyn Fn() -> io::Result<SocketAddr> = match &config.advertise {
        Some(name) => &|| look_up(name, bound),
        None if bound.ip().is_unspecified() => &|| towards(&config.seeds, bound),
        None => return Ok(bound),
    };
    let mut attempt = 0;
    loop {
        attempt += 1;
        match find() {
            Ok(address) if address.ip().is_unspecified() => {
                return Err(StartError::Advertise(format!("nobody can reach {address}")));
            }
            Ok(address) => return Ok(address),
            Err(error) if attempt == ATTEMPTS => return Err(StartError::Advertise(error.to_string())),
            Err(error) if attempt == WARN_AFTER => {
                tracing::warn!(%error, "cannot tell yet where other nodes reach this one; trying again for a minute");
            }
            Err(_) => {}
        }
        std::thread::sleep(PAUSE);
    }
}

/// The source address on the route to the first routable seed. Remote seeds are preferred to loopback.
fn towards(seeds: &[String], bound: SocketAddr) -> io::Result<SocketAddr> {
    let mut problem = io::Error::other("no seed has an address: name this node's own");
    let mut local = None;
    for seed in seeds {
        match look_up(seed, bound).and_then(source) {
            Ok(from) if from.ip().is_loopback() => local = local.or(Some(from)),
            Ok(from) => return Ok(SocketAddr::new(from.ip(), bound.port())),
            Err(error) => problem = error,
        }
    }
    local.map(|from| SocketAddr::new(from.ip(), bound.port())).ok_or(problem)
}

/// The source address that the kernel would use for `to`. Nothing is sent.
fn source(to: SocketAddr) -> io::Result<SocketAddr> {
    let any: SocketAddr = if to.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any)?;
    socket.connect(to)?;
    socket.local_addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(advertise: Option<&str>, seeds: &[&str], bound: &str) -> String {
        let seeds = seeds.iter().map(|&seed| seed.to_owned()).collect();
        let config = ClusterConfig { advertise: advertise.map(str::to_owned), seeds, ..ClusterConfig::default() };
        match advertised(&config, bound.parse().expect("an address")) {
            Ok(address) => address.to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_name_stands_for_its_address_and_no_name_for_where_the_node_listens() {
        assert_eq!(found(Some("10.0.0.9:1"), &[], "0.0.0.0:7946"), "10.0.0.9:1");
        assert_eq!(found(Some("localhost:7946"), &[], "0.0.0.0:7946"), "127.0.0.1:7946");
        assert_eq!(found(None, &["10.0.0.9:1"], "127.0.0.1:7946"), "127.0.0.1:7946");
        assert_eq!(
            found(Some("0.0.0.0:7946"), &[], "0.0.0.0:7946"),
            "cluster.advertise: nobody can reach 0.0.0.0:7946"
        );
    }

    #[test]
    fn a_node_that_listens_everywhere_is_reached_where_the_seeds_are_reached_from() {
        assert_eq!(found(None, &["localhost:1"], "0.0.0.0:7946"), "127.0.0.1:7946");
        assert_eq!(found(None, &["127.0.0.1:1"], "0.0.0.0:7947"), "127.0.0.1:7947");
    }
}
