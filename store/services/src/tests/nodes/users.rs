//! Users who have the same client id, on several nodes.

use super::*;
use bifro_core::client::ClientInfo;

/// Registers a user's client `c`, and returns the connections that were kicked.
fn connect(cluster: &mut Cluster, node: usize, at: u32, user: &str) -> Vec<u32> {
    let client = Arc::new(ClientInfo { user: user.into(), ..(*client("c")).clone() });
    let (req, conn) = (cluster.nodes[node].req(), conn(ShardId(0), at));
    cluster.call(node, ShardId(0), |services, now, tenant| services.register(now, req, conn, &client, tenant));
    cluster.run_until_idle();
    let (mut gone, mut is_registered) = (Vec::new(), false);
    for other in 0..cluster.nodes.len() {
        let completions: Vec<_> =
            cluster.nodes[other].take_completed().into_iter().map(|(_, completed)| completed).collect();
        gone.extend(kicked(&completions));
        is_registered |= other == node && completions.iter().any(registered(req));
    }
    assert_eq!(is_registered, gone.is_empty(), "{user} waits for whoever has to go, and for nobody else");
    gone
}

#[test]
fn users_with_the_same_client_id_stay_connected_on_any_nodes() {
    let mut cluster = Cluster::new(1, 3);
    for (at, user) in ["ann", "bob", "", "carol"].into_iter().enumerate() {
        assert!(connect(&mut cluster, at % 3, at as u32, user).is_empty(), "{user}");
    }
    assert_eq!(connect(&mut cluster, 2, 9, "bob"), [1], "and each has one connection");
}
