//! What each kind of neighbour does, and what proves that it has done so.

use super::crowd::{Crowd, Device, Step};
use super::{Noise, Site, web};
use crate::cpus::cpu_of_all;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_tests::ConnectOptions;
use bifro_tests::load::Sender;
use std::time::{Duration, Instant};

/// The name of the peak of `bifro_memory_used_bytes`.
pub(super) const MEMORY: &str = "MiB of 64 in use";

/// The well-behaved tenant corrects its rate this often. Each step contains one round of the quiet tenant.
pub(super) const PACING_STEP: Duration = super::quiet::ROUND;

/// How the nodes are configured.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Setting {
    Usual,
    SmallMemory,
    /// Small memory, and no disk. Otherwise queues for offline sessions take hardly any memory.
    Volatile,
    /// A web service checks the passwords.
    LoginService,
}

pub(super) struct Kind {
    /// Selects it on the command line.
    pub(super) name: &'static str,
    pub(super) what: &'static str,
    pub(super) setting: Setting,
    pub(super) run: fn(&Site, &Noise),
    /// The counts of [`Noise`] that must be reached before the measurement begins.
    pub(super) proof: &'static [(&'static str, u64)],
}

/// Paused publishers go on below 60 % of the budget, which is 38 MiB. Refusals begin at the whole budget.
pub(super) const KINDS: [Kind; 10] = [
    Kind {
        name: "uploads",
        what: "48 unfinished uploads of 14 MiB",
        setting: Setting::SmallMemory,
        run: upload,
        proof: &[(MEMORY, 38), ("connections paused", 1)],
    },
    Kind {
        name: "hanging",
        what: "60 subscribers that hang",
        setting: Setting::SmallMemory,
        run: hang,
        proof: &[(MEMORY, 38), ("connections paused", 1)],
    },
    Kind {
        name: "filters",
        what: "filters of 62 kB that fill the memory",
        setting: Setting::SmallMemory,
        run: subscribe_hugely,
        proof: &[(MEMORY, 60), ("filters refused", 1)],
    },
    Kind {
        name: "passwords",
        what: "3,600 devices that retry a wrong password",
        setting: Setting::Usual,
        run: |site, noise| log_in(site, noise, 3_600, "an old password"),
        proof: &[("logins refused (0x86)", 1), ("logins refused (0x88)", 1)],
    },
    Kind {
        name: "service",
        what: "1,500 devices whose login service takes 3 s",
        setting: Setting::LoginService,
        run: |site, noise| log_in(site, noise, 1_500, super::PASSWORD),
        proof: &[(web::SLOW_CALLS, 150)],
    },
    Kind {
        name: "retained",
        what: "retained messages that fill the memory",
        setting: Setting::SmallMemory,
        run: retain,
        proof: &[(MEMORY, 60), ("publishes refused", 1)],
    },
    Kind {
        name: "queues",
        what: "queues of 60 offline sessions that fill the memory",
        setting: Setting::Volatile,
        run: queue,
        proof: &[(MEMORY, 60), ("messages queued", 1), ("publishes refused", 1)],
    },
    Kind {
        name: "wildcards",
        what: "1,000 filters with many `+`, and a flood of new topics",
        setting: Setting::Usual,
        run: match_slowly,
        proof: &[("filters granted", 3_000), ("topics looked up", 1_000)],
    },
    Kind {
        name: "flood",
        what: "12 publishers that send as fast as the nodes read",
        setting: Setting::Usual,
        run: flood,
        proof: &[("messages delivered", 10_000)],
    },
    Kind {
        name: "api",
        what: "an API key with 900 requests, 48 bodies of 8 MiB and 48 streams",
        setting: Setting::Usual,
        run: web::flood,
        proof: &[("requests with status 429", 1), ("streams with status 429", 1), ("MiB of bodies sent", 96)],
    },
];

fn message<'a>(topic: &'a str, payload: &'a [u8], packet_id: PacketId) -> Publish<'a> {
    let (qos, packet_id, properties) = (QoS::AtLeastOnce, Some(packet_id), PublishProperties::default());
    Publish { dup: false, qos, retain: false, topic, packet_id, properties, payload }
}

fn publish(sender: &mut Sender, topic: &str, payload: &[u8], qos: QoS) -> Step {
    let packet_id = (qos != QoS::AtMostOnce).then(|| sender.packet_id());
    sender.publish(topic, payload, qos, packet_id, false);
    if packet_id.is_some() { Step::Asked } else { Step::Sent }
}

fn subscribe(sender: &mut Sender, filter: &str) -> Step {
    sender.subscribe([(filter, QoS::AtLeastOnce)]);
    Step::Asked
}

/// An even device subscribes, and does `then`. The next device, which is on another node, publishes to it.
fn in_pairs(device: Device, sender: &mut Sender, payload: &[u8], qos: QoS, then: Step) -> Step {
    let topic = format!("pair/{}", device.number / 2);
    match (device.number % 2, device.steps, device.unanswered) {
        (1, _, _) => publish(sender, &topic, payload, qos),
        (_, 0, _) => subscribe(sender, &topic),
        (_, _, 0) => then,
        _ => Step::Waits,
    }
}

fn upload(site: &Site, noise: &Noise) {
    let (mut packet, image) = (Vec::new(), vec![b'u'; 14 << 20]);
    encode(&Packet::Publish(message("image", &image, PacketId::new(1).expect("not 0"))), Version::V5, &mut packet);
    // The last part is never sent.
    let parts = Vec::from_iter(packet[..13 << 20].chunks(64 << 10));
    Crowd::of(site, noise, 48).run(|device, sender| {
        parts.get(device.steps).map_or(Step::Waits, |part| {
            sender.raw(part);
            Step::Sent
        })
    });
}

fn hang(site: &Site, noise: &Noise) {
    let payload = vec![b'h'; 64 << 10];
    Crowd::of(site, noise, 120).run(|device, sender| in_pairs(device, sender, &payload, QoS::AtLeastOnce, Step::Hangs));
}

fn subscribe_hugely(site: &Site, noise: &Noise) {
    let tail = "f".repeat(62_000);
    Crowd::of(site, noise, 6)
        .run(|device, sender| subscribe(sender, &format!("{}-{}/{tail}", device.number, device.steps)));
}

fn log_in(site: &Site, noise: &Noise, devices: usize, password: &str) {
    let credentials = Some(("loud/person".to_owned(), password.to_owned()));
    let login = |id: &str| ConnectOptions { credentials: credentials.clone(), ..site.loud.options(id) };
    Crowd::new(site, noise, devices, login).run(|_, _| Step::Waits);
}

/// Small messages take the room that large ones leave.
fn retain(site: &Site, noise: &Noise) {
    // Topics stay in memory. Payloads would go to the disk.
    let name = "r".repeat(60_000);
    Crowd::of(site, noise, 6).run(|device, sender| {
        let topic = format!("{}/{}/{}", device.number, device.steps, &name[..[60_000, 5_000][device.number % 2]]);
        let publish = message(&topic, b"r", sender.packet_id());
        sender.packet(&Packet::Publish(Publish { retain: true, ..publish }));
        Step::Asked
    });
}

fn queue(site: &Site, noise: &Noise) {
    let payload = vec![b'q'; 16 << 10];
    Crowd::new(site, noise, 120, |id| site.loud.persistent(id))
        .run(|device, sender| in_pairs(device, sender, &payload, QoS::AtLeastOnce, Step::Leaves));
}

/// Each topic is new, and follows all filters up to their last level.
fn match_slowly(site: &Site, noise: &Noise) {
    let filter = |bits: u32| String::from_iter((0..16).map(|bit| ["a/", "+/"][(bits >> bit & 1) as usize])) + "+/never";
    let (filters, levels) = (Vec::from_iter((0..1_000).map(filter)), "a/".repeat(16));
    Crowd::of(site, noise, 3).run(|device, sender| match (device.steps, device.unanswered) {
        (0, _) => {
            sender.subscribe(filters.iter().map(|filter| (&**filter, QoS::AtMostOnce)));
            Step::Asked
        }
        (step, 0) => publish(sender, &format!("{levels}{}-{step}/x", device.number), b"x", QoS::AtMostOnce),
        _ => Step::Waits,
    });
}

fn flood(site: &Site, noise: &Noise) {
    Crowd::of(site, noise, 24).run(|device, sender| {
        let qos = [QoS::AtMostOnce, QoS::AtLeastOnce][device.number / 2 % 2];
        in_pairs(device, sender, &[b'f'; 1_024], qos, Step::Waits)
    });
}

/// The well-behaved tenant: 30 pairs with QoS 1, at an even rate that makes the nodes use `cpus` cores.
pub(super) fn behave(site: &Site, noise: &Noise, cpus: f64) {
    const PAIRS: usize = 30;
    let (mut crowd, mut per_s) = (Crowd::of(site, noise, 2 * PAIRS), 10_000.0 * cpus * cpus);
    while !noise.is_over() {
        let (began, before, mut sent) = (Instant::now(), cpu_of_all(&site.nodes), [0_u32; PAIRS]);
        while began.elapsed() < PACING_STEP {
            let due = per_s * began.elapsed().as_secs_f64() / PAIRS as f64;
            crowd.turn(|device, sender| {
                let pair = device.number / 2;
                if device.number % 2 == 1 {
                    // The pairs take turns, so that they make no bursts.
                    if f64::from(sent[pair]) + pair as f64 / PAIRS as f64 >= due {
                        return Step::Waits;
                    }
                    sent[pair] += 1;
                }
                in_pairs(device, sender, &[b'w'; 256], QoS::AtLeastOnce, Step::Waits)
            });
        }
        let (used, seconds) = ((cpu_of_all(&site.nodes) - before).as_secs_f64(), began.elapsed().as_secs_f64());
        let reached_per_s = f64::from(sent.iter().sum::<u32>()) / seconds;
        per_s = (reached_per_s * (cpus * seconds / used).clamp(0.25, 4.0)).max(50.0);
    }
}
