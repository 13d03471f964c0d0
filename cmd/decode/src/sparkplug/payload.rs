//! The payload of one message: unpacked, resolved with its birth, and written as JSON.

use super::table::{Definition, Table};
use super::value::{BOOLEAN, TEMPLATE, UINT_64, stale_properties, write_properties};
use super::wire::{self, Metric, Scalar, Template};
use super::{Doubt, Kind, Topic};
use crate::json::Writer;
use crate::{DEPTH_MAX, Error, PAYLOAD_BYTES_MAX};
use bytes::Bytes;
use flate2::read::{GzDecoder, ZlibDecoder};
use prost::Message;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::time::{Duration, UNIX_EPOCH};

/// Metrics of one message at most, with the members of its templates.
pub const METRICS_MAX: usize = 100_000;

/// The `uuid` of a payload whose `body` is the real payload.
const COMPRESSED: &[u8] = b"SPBV1.0_COMPRESSED";

/// The year 10000.
const TIME_MS_END: u64 = 253_402_300_800_000;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A payload.
#[derive(Clone, Debug)]
pub struct Payload {
    timestamp: Option<u64>,
    pub(super) seq: Option<u64>,
    metrics: Vec<Metric>,
}

/// The command that asks an edge node to send its births again.
pub fn rebirth_request(now_ms: u64) -> Vec<u8> {
    let (name, timestamp) = ("Node Control/Rebirth".into(), Some(now_ms));
    let metric = Metric { name, timestamp, datatype: BOOLEAN, boolean: Some(true), ..Metric::default() };
    Payload { timestamp, seq: None, metrics: vec![metric] }.encode(|_| true)
}

fn unpack(body: &[u8], bytes_max: usize) -> Result<Bytes, Error> {
    let reader: Box<dyn Read> =
        if body.starts_with(&GZIP_MAGIC) { Box::new(GzDecoder::new(body)) } else { Box::new(ZlibDecoder::new(body)) };
    let mut plain = Vec::new();
    reader.take(bytes_max as u64 + 1).read_to_end(&mut plain).map_err(Error::malformed)?;
    Error::check_size(plain.len(), bytes_max, "bytes when it is unpacked").map(|()| plain.into())
}

/// Visits metrics with their full names and types. The members of a template follow it, as `TEMPLATE/MEMBER`.
struct Walk<'a, F> {
    table: Option<&'a Table>,
    visit: F,
    metrics: usize,
    name_bytes: usize,
}

impl<F: FnMut(Metric)> Walk<'_, F> {
    fn all(table: Option<&Table>, metrics: impl IntoIterator<Item = Metric>, visit: F) -> Result<(), Error> {
        let mut walk = Walk { table, visit, metrics: 0, name_bytes: 0 };
        metrics.into_iter().try_for_each(|metric| walk.metric(metric, 1))
    }

    fn metric(&mut self, mut metric: Metric, depth: usize) -> Result<(), Error> {
        let lacks_something = metric.name.is_empty() || metric.datatype == 0;
        if let Some(known) = self.table.filter(|_| lacks_something).and_then(|table| table.find(&metric)) {
            metric.name = Bytes::copy_from_slice(&known.name);
            metric.datatype = if metric.datatype == 0 { known.datatype } else { metric.datatype };
        }
        (self.metrics, self.name_bytes) = (self.metrics + 1, self.name_bytes + metric.name.len());
        Error::check_size(self.metrics, METRICS_MAX, "metrics")?;
        Error::check_size(self.name_bytes, PAYLOAD_BYTES_MAX, "bytes of names")?;
        let Metric { timestamp, is_historical, is_transient, .. } = metric;
        let parent = metric.name.clone();
        let failure = metric.properties.clone().filter(|_| metric.template.is_some() && !metric.is_good());
        let template = metric.template.clone().filter(|_| !parent.is_empty());
        (self.visit)(metric);
        let template = template.as_ref().map(wire::decode::<Template>).transpose()?;
        for member in template.iter().filter(|template| !template.is_definition).flat_map(|it| &it.metrics) {
            if depth >= DEPTH_MAX {
                return Err(Error::TooDeep);
            }
            let mut member: Metric = wire::decode(member)?;
            if !member.name.is_empty() {
                member.name = [&parent[..], b"/", &member.name].concat().into();
            }
            member.timestamp = member.timestamp.or(timestamp);
            member.is_historical |= is_historical;
            member.is_transient |= is_transient;
            // The members of a template that has failed get its properties, and with them its quality.
            member.properties = failure.clone().or(member.properties);
            self.metric(member, depth + 1)?;
        }
        Ok(())
    }
}

impl Payload {
    /// It may have `bytes_max` when it is unpacked.
    ///
    /// # Errors
    /// If it is no such payload, or too large.
    pub fn parse(bytes: &[u8], bytes_max: usize) -> Result<Self, Error> {
        Error::check_size(bytes.len(), bytes_max, "bytes")?;
        let mut payload: wire::Payload = wire::decode(&Bytes::copy_from_slice(bytes))?;
        if payload.uuid.as_deref() == Some(COMPRESSED) {
            let inner: wire::Payload = wire::decode(&unpack(&payload.body.unwrap_or_default(), bytes_max)?)?;
            let (timestamp, seq) = (inner.timestamp.or(payload.timestamp), inner.seq.or(payload.seq));
            payload = wire::Payload { timestamp, seq, ..inner };
        }
        if !bytes.is_empty() && payload == wire::Payload::default() {
            return Err(Error::malformed("it has none of Sparkplug's fields"));
        }
        Error::check_size(payload.metrics.len(), METRICS_MAX, "metrics")?;
        let metrics = payload.metrics.iter().map(wire::decode).collect::<Result<_, _>>()?;
        Ok(Self { timestamp: payload.timestamp, seq: payload.seq, metrics })
    }

    /// Completes a death. Without metrics, it gets one that has the name of the message, so that it gives a record.
    #[must_use]
    pub fn sent_on(mut self, topic: &Topic<'_>) -> Self {
        if topic.kind == Kind::Death && self.metrics.is_empty() {
            let name = Bytes::copy_from_slice(topic.message.as_bytes());
            self.metrics.push(Metric { name, datatype: BOOLEAN, boolean: Some(true), ..Metric::default() });
        }
        if topic.is_death_of_node() {
            // It is a will, so its times are those of the CONNECT. The time of receipt counts instead
            // [tck-id-operational-behavior-edge-node-termination-host-action-ndeath-node-offline].
            self.timestamp = None;
            self.metrics.iter_mut().for_each(|metric| metric.timestamp = None);
            // Its one metric is `bdSeq`, even if that has only an alias.
            if let [only] = &mut self.metrics[..]
                && only.name.is_empty()
            {
                only.name = "bdSeq".into();
                only.datatype = if only.datatype == 0 { UINT_64 } else { only.datatype };
            }
        }
        self
    }

    /// Adds the metrics of these births to a death, each without a value and with the quality `STALE`
    /// [tck-id-operational-behavior-edge-node-termination-host-action-ndeath-node-tags-stale].
    #[must_use]
    pub fn with_stale(mut self, topic: &Topic<'_>, births: &[(&str, &Table)]) -> Self {
        let (properties, own) =
            (stale_properties(), BTreeSet::from_iter(self.metrics.iter().map(|it| it.name.clone())));
        for &(device, table) in births {
            let is_of_topic = device == topic.device;
            for Definition { name, datatype, .. } in &table.definitions {
                if *datatype == TEMPLATE || is_of_topic && own.contains(&name[..]) {
                    continue;
                }
                self.metrics.push(Metric {
                    name: Bytes::copy_from_slice(name),
                    // Without a value and a type, it would be a dead letter. This number is shown as `Unknown`.
                    datatype: if *datatype == 0 { u32::MAX } else { *datatype },
                    is_null: true,
                    device: (!is_of_topic).then(|| device.to_owned()),
                    properties: Some(properties.clone()),
                    ..Metric::default()
                });
            }
        }
        self
    }

    /// The number that ties an edge node's death to its birth.
    pub(super) fn session(&self) -> Option<u8> {
        match self.metrics.iter().find(|metric| metric.name == "bdSeq")?.scalar()? {
            Scalar::Integer(number) => Some(number as u8),
            _ => None,
        }
    }

    /// What it announces as a birth.
    pub(super) fn table(&self) -> Result<Table, Error> {
        let mut definitions = Vec::with_capacity(self.metrics.len());
        Walk::all(None, self.metrics.iter().cloned(), |Metric { name, alias, datatype, .. }| {
            definitions.extend((!name.is_empty()).then(|| Definition { name: name.to_vec(), alias, datatype }));
        })?;
        Ok(Table::new(definitions))
    }

    /// Gives the metrics their names and types, as far as `table` has them. Members take the place of their template.
    ///
    /// # Errors
    /// If a template is malformed, or a limit is exceeded.
    pub fn resolve(self, table: Option<&Table>) -> Result<Self, Error> {
        let mut metrics = Vec::with_capacity(self.metrics.len());
        Walk::all(table, self.metrics, |metric| {
            metrics.extend((metric.template.is_none() || metric.name.is_empty()).then_some(metric));
        })?;
        Ok(Self { metrics, ..self })
    }

    /// Whether a resolved payload has a metric without a name or a type.
    pub fn lacks_names(&self) -> bool {
        self.metrics.iter().any(|metric| metric.name.is_empty() || metric.known_type().is_none())
    }

    /// The payload with the metrics whose index is wanted. What is resolved needs its birth no more.
    pub fn encode(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<u8> {
        let wanted = (0..).zip(&self.metrics).filter(|(index, _)| is_wanted(*index));
        let metrics = wanted.map(|(_, metric)| metric.encode_to_vec().into()).collect();
        wire::Payload { timestamp: self.timestamp, metrics, seq: self.seq, ..wire::Payload::default() }.encode_to_vec()
    }

    /// The resolved message. A metric that is not clear has a `problem` in place of its value, and `doubt` explains it.
    ///
    /// # Errors
    /// If the JSON is too large.
    pub fn to_json(&self, topic: &Topic<'_>, received_ms: Option<u64>, doubt: Option<Doubt>) -> Result<String, Error> {
        let (mut out, time) = (Writer::default(), self.timestamp.or(received_ms));
        out.raw("{");
        out.member("group", topic.group);
        out.member("node", topic.node);
        out.member("device", topic.device);
        out.member("message", topic.message);
        write_time(time.filter(|ms| *ms < TIME_MS_END), &mut out)?;
        out.member("seq", self.seq);
        out.key("metrics");
        out.raw("[");
        for metric in &self.metrics {
            out.element();
            out.raw("{");
            let start = out.len();
            if let Err(problem) = write_metric(metric, time, doubt.filter(|_| topic.kind != Kind::Birth), &mut out) {
                out.check_size()?;
                out.truncate(start);
                write_problem(metric, &problem.to_string(), &mut out);
            }
            if let Some(device) = metric.device.as_deref().filter(|_| topic.is_death_of_node()) {
                out.member("device", device);
            }
            out.raw("}");
            out.check_size()?;
        }
        out.raw("]}");
        out.finish()
    }
}

/// As text too, because a target could not tell the unit of a small number. Devices without a clock send such times.
fn write_time(time_ms: Option<u64>, out: &mut Writer) -> Result<(), Error> {
    out.member("time_ms", time_ms);
    out.key("time");
    match time_ms {
        None => out.raw("null"),
        Some(TIME_MS_END..) => return Err(Error::malformed("its time is not in milliseconds since 1970")),
        Some(ms) => {
            let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
            write!(out, "\"{time}\"").map_err(Error::malformed)?;
        }
    }
    Ok(())
}

fn write_metric(metric: &Metric, time: Option<u64>, doubt: Option<Doubt>, out: &mut Writer) -> Result<(), Error> {
    let unknown = |what: &str| match doubt {
        Some(doubt) => Error::malformed(format!("its {what} is unknown: {doubt}")),
        None => Error::malformed(format!("its {what} is unknown")),
    };
    if metric.name.is_empty() {
        return Err(unknown("name"));
    }
    out.member("name", str::from_utf8(&metric.name).map_err(|_| Error::malformed("its name is not UTF-8"))?);
    metric.write_value(metric.known_type().ok_or_else(|| unknown("type"))?, out)?;
    write_time(metric.timestamp.or(time), out)?;
    out.member("historical", metric.is_historical);
    out.member("transient", metric.is_transient);
    if let Some(properties) = &metric.properties {
        out.key("properties");
        write_properties(properties, out)?;
    }
    Ok(())
}

/// For people, it also has the value as it was sent.
fn write_problem(metric: &Metric, problem: &str, out: &mut Writer) {
    let subject = match metric.alias {
        Some(alias) if metric.name.is_empty() => format!("alias {alias}"),
        _ => format!("metric {:?}", String::from_utf8_lossy(&metric.name)),
    };
    out.member("problem", format!("{subject}: {problem}"));
    if let Some(scalar) = metric.scalar() {
        out.key("raw");
        match scalar {
            Scalar::Integer(number) => out.value(number),
            Scalar::Float(number) => out.float(number),
            Scalar::Double(number) => out.double(number),
            Scalar::Boolean(truth) => out.value(truth),
            Scalar::Text(bytes) => out.value(String::from_utf8_lossy(bytes)),
        }
    }
}
