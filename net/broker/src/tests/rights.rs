//! A node that may have missed a change of rights.

use super::*;
use bifro_core::ids::{ConnRef, NodeIdx};
use bifro_core::ports::Completion;

#[derive(Debug)]
struct Behind;

impl Authorizer for Behind {
    fn check(&self, _client: &ClientInfo, _action: Action, _topic: &str) -> Verdict {
        Verdict::Allowed
    }

    fn is_current(&self, _age: Duration) -> bool {
        false
    }
}

#[test]
fn a_session_reattaches_only_with_the_current_rights_however_long_that_takes() {
    let mut node = Node::new(Setup::default());
    node.persistent(0, "c");
    node.reload(Behind);
    node.settle();
    let broker = &mut node.brokers[0];
    let slot = (0..broker.hub.clients.conns.bound())
        .find_map(|place| broker.hub.clients.conns.at(place))
        .expect("it is connected");
    broker.handle_completion(Completion::InboxMoved { conn: ConnRef { node: NodeIdx(0), shard: ShardId(0), slot } });
    broker.set_now(broker.now() + Duration::from_secs(60));
    broker.continue_catching_up();
    assert!(broker.cluster.stale.is_polling());
    broker.hub.clients.authorizer = Arc::new(Except(""));
    broker.continue_catching_up();
    assert!(!broker.cluster.stale.is_polling());
}
