//! A life in which the ranges are used as the broker uses them: through the services, by clients with sessions and
//! retained messages.
//!
//! One thread steps all shards and all clients. A client has one request under way, so it is written as an `async fn`
//! that is polled in every turn.

mod device;
mod history;
mod shards;

use crate::seat::Shared;
use device::Device;
pub(crate) use device::client;
pub use shards::Shards;
pub(crate) use shards::tenant;
use std::cell::RefCell;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Works until it is over.
///
/// # Errors
/// What a client finds is not what was acknowledged to it.
pub fn run(shards: Shards, shared: &Shared) -> Result<(), String> {
    let shards = RefCell::new(shards);
    let device = |number| Box::pin(Device::new(number, &shards, shared).live());
    let mut devices: Vec<_> = (0..shared.life.clients).map(device).collect();
    while !shared.is_over.load(Ordering::Relaxed) {
        if shards.borrow().are_recovered() {
            for (number, device) in devices.iter_mut().enumerate() {
                if let Poll::Ready(Err(wrong)) = device.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    return Err(format!("client {number}: {wrong}"));
                }
            }
        }
        if !shards.borrow_mut().turn() {
            std::thread::park_timeout(Duration::from_millis(2));
        }
    }
    Ok(())
}
