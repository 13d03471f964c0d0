//! A connection between its CONNACK and its end: the broker's side of what its session asks for. The session itself is
//! a state machine in [`bifro_mqtt::session`]. Its publishes go to the [hub](crate::hub).
//!
//! | file | job |
//! |---|---|
//! | [`order`] | holds a packet until earlier ones have taken effect |
//! | [`decisions`] | holds a packet until a service outside the broker has decided on its topics |
//! | [`subscriptions`], [`retained`] | SUBSCRIBE and UNSUBSCRIBE, and the retained messages that follow |
//! | [`inbox`] | the messages of a persistent session, and its QoS 2 steps |
//! | [`workers`] | the jobs of queues |
//! | [`revocation`] | applies a reload, and ends the sessions that have lost their right |

pub(crate) mod decisions;
pub(crate) mod inbox;
pub(crate) mod order;
pub(crate) mod retained;
pub(crate) mod revocation;
pub(crate) mod subscriptions;
pub(crate) mod workers;
