//! The devices of the neighbour, on one thread. They never give up: after a refusal they rest, and try again.

use super::{Noise, Site, refusal};
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::Packet;
use bifro_tests::ConnectOptions;
use bifro_tests::load::{Incoming, Sender, Swarm};
use std::collections::HashMap;
use std::time::{Duration, Instant};

const REST_AFTER_REFUSAL: Duration = Duration::from_millis(100);
const REST_AFTER_CLOSE: Duration = Duration::from_secs(1);
/// New connections in one turn, few enough for the kernel's accept queue.
const CONNECTS_MAX: usize = 30;
/// A device sends more only while less than this waits for its socket, or for an answer.
const UNSENT_BYTES_MAX: usize = 64 << 10;
const UNANSWERED_MAX: u32 = 16;

/// What a device has done in one step.
pub(super) enum Step {
    /// It has sent something that gets no answer.
    Sent,
    /// It has sent a packet that gets an answer.
    Asked,
    /// Nothing, in this turn.
    Waits,
    /// It stops reading.
    Hangs,
    /// It closes its connection, and does not return.
    Leaves,
}

/// What a device knows when it takes a step.
#[derive(Clone, Copy, Default)]
pub(super) struct Device {
    /// It connects to the node with this number.
    pub(super) number: usize,
    /// Steps in which it has sent something on this connection.
    pub(super) steps: usize,
    pub(super) unanswered: u32,
    key: Option<usize>,
    is_admitted: bool,
    has_left: bool,
    rests_until: Option<Instant>,
}

pub(super) struct Crowd<'a> {
    site: &'a Site,
    noise: &'a Noise,
    options: Vec<ConnectOptions>,
    devices: Vec<Device>,
    swarm: Swarm,
    numbers: HashMap<usize, usize>,
}

impl<'a> Crowd<'a> {
    pub(super) fn new(site: &'a Site, noise: &'a Noise, count: usize, login: impl Fn(&str) -> ConnectOptions) -> Self {
        let options = (0..count).map(|number| login(&format!("loud-{number}"))).collect();
        let devices = (0..count).map(|number| Device { number, ..Device::default() }).collect();
        Self { site, noise, options, devices, swarm: Swarm::new(site.tcp(0)), numbers: HashMap::new() }
    }

    /// Devices that log in with the tenant's generated secret.
    pub(super) fn of(site: &'a Site, noise: &'a Noise, count: usize) -> Self {
        Self::new(site, noise, count, |id| site.loud.options(id))
    }

    pub(super) fn run(mut self, mut step: impl FnMut(Device, &mut Sender) -> Step) {
        while !self.noise.is_over() {
            self.turn(&mut step);
        }
    }

    /// Lets each device do what it can, and takes a little more than a millisecond.
    pub(super) fn turn(&mut self, mut step: impl FnMut(Device, &mut Sender) -> Step) {
        let (now, mut connects) = (Instant::now(), 0);
        for device in &mut self.devices {
            if device.has_left || device.rests_until.is_some_and(|until| now < until) {
                continue;
            }
            match device.key {
                None if connects < CONNECTS_MAX => {
                    self.swarm.set_broker(self.site.tcp(device.number));
                    let key = self.swarm.connect(&self.options[device.number]);
                    self.numbers.insert(key, device.number);
                    (device.key, connects) = (Some(key), connects + 1);
                }
                Some(key) if device.is_admitted => act(device, &mut self.swarm, key, &mut step),
                _ => {}
            }
        }
        self.receive(now);
        std::thread::sleep(Duration::from_millis(1));
    }

    fn receive(&mut self, now: Instant) {
        let (mut delivered, mut granted) = (0, 0);
        self.swarm.turn(Duration::ZERO, |key, sender, incoming| {
            let device = &mut self.devices[self.numbers[&key]];
            let Incoming::Packet(packet) = incoming else {
                if device.is_admitted {
                    self.noise.add("connections closed", 1);
                }
                let rests_until = Some(now + REST_AFTER_CLOSE);
                *device = Device { number: device.number, rests_until, ..Device::default() };
                return;
            };
            let refused = refusal(&packet).inspect(|what| self.noise.add(what, 1)).is_some();
            if refused {
                device.rests_until = Some(now + REST_AFTER_REFUSAL);
            }
            match packet {
                Packet::ConnAck(_) => device.is_admitted = !refused,
                Packet::PubAck(_) => device.unanswered -= 1,
                Packet::SubAck(ack) => {
                    device.unanswered -= 1;
                    granted += if refused { 0 } else { ack.codes.len() as u64 };
                }
                Packet::Publish(publish) => {
                    delivered += 1;
                    publish.packet_id.into_iter().for_each(|id| sender.ack(AckKind::PubAck, id));
                }
                _ => {}
            }
        });
        for (what, count) in [("messages delivered", delivered), ("filters granted", granted)] {
            if count > 0 {
                self.noise.add(what, count);
            }
        }
    }
}

fn act(device: &mut Device, swarm: &mut Swarm, key: usize, step: &mut impl FnMut(Device, &mut Sender) -> Step) {
    while let Some(sender) = swarm.sender(key)
        && sender.waiting_bytes() < UNSENT_BYTES_MAX
        && device.unanswered < UNANSWERED_MAX
    {
        match step(*device, sender) {
            Step::Sent => {}
            Step::Asked => device.unanswered += 1,
            Step::Waits => return,
            Step::Hangs => return swarm.set_deaf(key, true),
            Step::Leaves => {
                device.has_left = true;
                return swarm.close(key);
            }
        }
        device.steps += 1;
    }
}
