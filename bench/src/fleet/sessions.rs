//! Makes the persistent sessions, and measures what they cost the nodes.

use super::FleetError;
use super::options::FleetOptions;
use super::report::Cost;
use crate::connect::{Accepted, ConnectError, log_in, open, subscribe};
use crate::frames::{Identity, put_disconnect};
use crate::proc;
use crate::transport::{Connection, Transport};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Will;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Sessions that are made at a time. Many, so that they share the nodes' writes to disk.
const PARALLEL: usize = 256;

/// How long a client waits for CONNACK and SUBACK, and for the end of its connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// The pause before a client connects or publishes again.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(200);

const FILTERS_PER_DEVICE: u32 = 3;

/// Gateways have so many filters that their sessions and connections hardly count in the cost of one.
const FILTERS_PER_GATEWAY: u32 = 100;
const DEVICES_PER_GATEWAY: u32 = 40;

pub(super) fn device_id(device: u32) -> String {
    format!("device-{device:07}")
}

fn device_session(device: u32) -> (String, Vec<String>) {
    let id = device_id(device);
    let filters: [_; FILTERS_PER_DEVICE as usize] =
        [format!("devices/{id}/cmd"), format!("devices/{id}/config/#"), "all".to_owned()];
    (id, filters.into())
}

fn gateway_session(gateway: u32) -> (String, Vec<String>) {
    let filter = |nth| format!("gateways/{gateway}/{nth}/{}", if nth % 2 == 0 { "cmd" } else { "config/#" });
    (format!("gateway-{gateway}"), (0..FILTERS_PER_GATEWAY).map(filter).collect())
}

/// Connects as connection `number` of this process, and subscribes.
pub(super) async fn connect(
    target: SocketAddr,
    number: u64,
    identity: &Identity,
    filters: &[String],
    qos: QoS,
) -> Result<(Connection, Accepted), ConnectError> {
    connect_with_will(target, number, identity, None, filters, qos).await
}

pub(super) async fn connect_with_will(
    target: SocketAddr,
    number: u64,
    identity: &Identity,
    will: Option<Will<'_>>,
    filters: &[String],
    qos: QoS,
) -> Result<(Connection, Accepted), ConnectError> {
    let attempt = async {
        let mut stream = open(&Transport::default(), target, number).await?;
        let mut accepted = log_in(&mut stream, identity, will).await?;
        if !filters.is_empty() {
            subscribe(&mut stream, identity.version, filters, qos, &mut accepted.held).await?;
        }
        Ok((stream, accepted))
    };
    monoio::time::timeout(ANSWER_WITHIN, attempt).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Makes the sessions of all devices. The last tenth is also measured alone: it shows a cost that grows with the fleet.
/// Then a few gateways show the cost of one more subscription.
pub(super) async fn make_devices(options: &Rc<FleetOptions>) -> Result<Cost, FleetError> {
    let usages = || options.target_pids.iter().map(|pid| proc::usage(*pid).unwrap_or_default()).collect::<Vec<_>>();
    let cpu_s = || proc::of_all(&options.target_pids, proc::usage).cpu_s;
    let (all, tenth) = (options.devices, options.devices.div_ceil(10));
    let (begin, before, cpu_at_first) = (Instant::now(), usages(), cpu_s());
    make(options, 0..all - tenth, device_session).await?;
    let cpu_at_tenth = cpu_s();
    make(options, all - tenth..all, device_session).await?;
    let each = |amount: f64, devices: u32| amount / f64::from(devices) / f64::from(FILTERS_PER_DEVICE);
    let grown = before.iter().zip(usages()).map(|(before, after)| after.rss_bytes.saturating_sub(before.rss_bytes));
    let (memory_bytes, took_s) = (grown.map(|bytes| each(bytes as f64, all)).collect(), begin.elapsed().as_secs_f64());
    let (gateways, cpu_at_last) = (all.div_ceil(DEVICES_PER_GATEWAY).min(PARALLEL as u32), cpu_s());
    make(options, 0..gateways, gateway_session).await?;
    Ok(Cost {
        devices: all,
        subscriptions: u64::from(all) * u64::from(FILTERS_PER_DEVICE),
        took_s,
        cpu_us: each((cpu_at_last - cpu_at_first) * 1e6, all),
        last_tenth_cpu_us: each((cpu_at_last - cpu_at_tenth) * 1e6, tenth),
        one_more_cpu_us: (cpu_s() - cpu_at_last) * 1e6 / f64::from(gateways * FILTERS_PER_GATEWAY),
        memory_bytes,
    })
}

/// Makes a session for each of `numbers`, with the client id and the filters that `session` gives.
pub(super) async fn make(
    options: &Rc<FleetOptions>,
    numbers: Range<u32>,
    session: fn(u32) -> (String, Vec<String>),
) -> Result<(), FleetError> {
    let numbers = Rc::new(RefCell::new(numbers));
    let maker = |_| {
        let (options, numbers) = (options.clone(), numbers.clone());
        monoio::spawn(async move {
            loop {
                let Some(number) = numbers.borrow_mut().next() else { return Ok(()) };
                // Without numbers the other makers end too.
                make_one(&options, number, session(number)).await.inspect_err(|_| *numbers.borrow_mut() = 0..0)?;
            }
        })
    };
    for maker in (0..PARALLEL).map(maker).collect::<Vec<monoio::task::JoinHandle<Result<(), FleetError>>>>() {
        maker.await?;
    }
    Ok(())
}

async fn make_one(options: &FleetOptions, number: u32, session: (String, Vec<String>)) -> Result<(), FleetError> {
    let (client_id, filters) = session;
    // A session of MQTT 3 has no expiry of its own, so it outlasts any run.
    let identity = Identity { version: Version::V311, client_id, clean: false, keep_alive_s: 0, credentials: None };
    let target = options.targets[number as usize % options.targets.len()];
    let begin = Instant::now();
    let mut stream = loop {
        match connect(target, number.into(), &identity, &filters, QoS::AtLeastOnce).await {
            Ok((stream, _)) => break stream,
            Err(source) if begin.elapsed().as_secs() >= options.patience.into() => {
                return Err(FleetError::Session { client_id: identity.client_id, source });
            }
            Err(_) => monoio::time::sleep(RETRY_AFTER).await,
        }
    };
    let mut out = Vec::new();
    put_disconnect(identity.version, &mut out);
    // The session exists, whatever happens now. If the broker closes first, TIME_WAIT blocks no port of ours.
    let _ = stream.write_all(out).await;
    let _ = monoio::time::timeout(ANSWER_WITHIN, stream.read_more(Vec::with_capacity(4))).await;
    Ok(())
}
