//! Compares the exact effects of a replica in each situation.

mod busy;
mod catching_up;
mod election;
mod follower;
mod force;
mod found;
mod leader;
mod lease;
mod rig;
mod single;
mod snapshots;
