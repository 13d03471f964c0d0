//! `bifroctl pub`: publishes messages, and with QoS 1 and 2 waits for each acknowledgement.

use super::connection::{Connection, success};
use super::options::{ConnectOptions, parse_qos};
use super::{Console, CtlError};
use bifro_core::delayed::{DELAY_SECONDS_MAX, PREFIX};
use bifro_core::message::QoS;
use bifro_mqtt::codec::{AckKind, encode};
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_mqtt::reason::Reason;
use bifro_mqtt::topic::{TopicLimits, check_name};
use bifro_transport::files;
use clap::Args;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

/// Largest payload: what a packet holds, less the longest topic.
const PAYLOAD_BYTES_MAX: usize = 268_435_455 - 65_535 - 16;

/// Arguments of `bifroctl pub`.
#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    #[command(flatten)]
    connect: ConnectOptions,
    /// Topic to publish to.
    #[arg(long, short)]
    topic: String,
    /// Quality of service: 0, 1 or 2.
    #[arg(long, short, default_value = "0", value_parser = parse_qos)]
    qos: QoS,
    /// Have the broker retain the message; an empty one clears what is retained.
    #[arg(long, short)]
    retain: bool,
    /// Have the broker publish it later: after seconds, or a duration such as 15m. The same as the topic
    /// `$delayed/SECONDS/TOPIC`.
    #[arg(long, value_parser = delay)]
    delay: Option<u64>,
    /// How often to publish each message.
    #[arg(long, short = 'C', default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Say on standard error what was published.
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    payload: Payload,
}

/// Where the payload comes from.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Payload {
    /// Payload.
    #[arg(long, short)]
    message: Option<String>,
    /// File with the payload.
    #[arg(long, short)]
    file: Option<PathBuf>,
    /// All of standard input is the payload.
    #[arg(long, short)]
    stdin: bool,
    /// Each line of standard input is the payload of a message of its own.
    #[arg(long, short)]
    lines: bool,
    /// An empty payload.
    #[arg(long, short)]
    null: bool,
}

impl PublishArgs {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let topic = with_delay(&self.topic, self.delay);
        check_name(&topic, &TopicLimits::HARD)
            .map_err(|error| CtlError::Usage(format!("{:?} is not a topic name ({error})", self.topic)))?;
        let whole = self.payload.whole(console.input)?;
        let mut publisher = Publisher { args: self, topic, connection: Connection::open(&self.connect)? };
        publisher.check()?;
        match whole {
            Some(payload) => publisher.publish(&payload, console)?,
            None => publisher.publish_lines(console)?,
        }
        publisher.connection.close()
    }
}

impl Payload {
    /// The payload, or `None` with `--lines`.
    fn whole(&self, input: &mut dyn Read) -> Result<Option<Vec<u8>>, CtlError> {
        if self.lines {
            return Ok(None);
        }
        Ok(Some(match (&self.message, &self.file) {
            (Some(message), _) => message.clone().into_bytes(),
            (None, Some(path)) => files::read_bytes(path, PAYLOAD_BYTES_MAX)?,
            (None, None) if self.stdin => read_all(input)?,
            (None, None) => Vec::new(),
        }))
    }
}

pub(crate) const NOT_DELAYED: &str = "the message is not delayed: it has gone to an ordinary topic that begins with \
                                      $delayed/. A delay needs delayed_publish = true";

/// Reads the value of `--delay`. In a topic, a longer one would be a date.
pub(crate) fn delay(text: &str) -> Result<u64, String> {
    let too_long = || format!("a delay has at most {DELAY_SECONDS_MAX} seconds, about 497 days");
    Some(super::manage::seconds(text)?).filter(|seconds| *seconds <= DELAY_SECONDS_MAX).ok_or_else(too_long)
}

pub(crate) fn with_delay(topic: &str, seconds: Option<u64>) -> String {
    seconds.map_or_else(|| topic.to_owned(), |seconds| format!("{PREFIX}{seconds}/{topic}"))
}

fn read_all(input: &mut dyn Read) -> Result<Vec<u8>, CtlError> {
    let mut payload = Vec::new();
    let failed = |source| CtlError::Input { what: "the payload from standard input", source };
    input.take(PAYLOAD_BYTES_MAX as u64 + 1).read_to_end(&mut payload).map_err(failed)?;
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(CtlError::Usage(format!("standard input has more than {PAYLOAD_BYTES_MAX} bytes")));
    }
    Ok(payload)
}

struct Publisher<'a> {
    args: &'a PublishArgs,
    topic: String,
    connection: Connection,
}

impl Publisher<'_> {
    /// Rejects a QoS or RETAIN flag that the broker does not support [MQTT5-3.2.2-11] [MQTT5-3.2.2-14].
    fn check(&self) -> Result<(), CtlError> {
        let limits = self.connection.limits;
        if self.args.qos > limits.qos {
            return Err(CtlError::Usage(format!("the broker accepts QoS {} at most; lower --qos", limits.qos as u8)));
        }
        if self.args.retain && !limits.retain {
            return Err(CtlError::Usage("the broker retains no messages; leave out --retain".to_owned()));
        }
        Ok(())
    }

    fn publish_lines(&mut self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let mut lines = BufReader::new(&mut *console.input);
        loop {
            let mut line = Vec::new();
            let failed = |source| CtlError::Input { what: "a line from standard input", source };
            (&mut lines).take(PAYLOAD_BYTES_MAX as u64).read_until(b'\n', &mut line).map_err(failed)?;
            if line.is_empty() {
                return Ok(());
            }
            line.pop_if(|last| *last == b'\n');
            for _ in 0..self.args.count {
                self.publish_once(&line)?;
            }
        }
    }

    fn publish(&mut self, payload: &[u8], console: &mut Console<'_>) -> Result<(), CtlError> {
        for _ in 0..self.args.count {
            let matched = self.publish_once(payload)?;
            // The receivers of a delayed message are not known yet, so its acknowledgement never says this.
            if !matched && self.args.delay.is_some() {
                return Err(CtlError::Usage(NOT_DELAYED.to_owned()));
            }
            if self.args.verbose {
                let nobody = if matched { "" } else { ", nobody subscribes to it" };
                writeln!(console.notes, "published {} bytes to {}{nobody}", payload.len(), self.topic)
                    .map_err(CtlError::output)?;
            }
        }
        Ok(())
    }

    /// Publishes one message. False if the broker says that nobody subscribes to the topic.
    fn publish_once(&mut self, payload: &[u8]) -> Result<bool, CtlError> {
        let qos = self.args.qos;
        let packet_id = (qos != QoS::AtMostOnce).then(|| self.connection.next_packet_id());
        let (retain, properties) = (self.args.retain, PublishProperties::default());
        let publish = Publish { dup: false, qos, retain, topic: &self.topic, packet_id, properties, payload };
        let mut bytes = Vec::new();
        encode(&Packet::Publish(publish), self.connection.version, &mut bytes);
        let bytes_max = self.connection.limits.packet_bytes;
        if u32::try_from(bytes.len()).is_ok_and(|length| length > bytes_max) {
            // [MQTT5-3.2.2-15]
            let problem =
                format!("the message makes a packet of {} bytes, the broker accepts {bytes_max}", bytes.len());
            return Err(CtlError::Usage(problem));
        }
        self.connection.send_bytes(&bytes)?;
        let Some(id) = packet_id else { return Ok(true) };
        if qos == QoS::AtLeastOnce {
            return self.wait(id, AckKind::PubAck, "waiting for PUBACK");
        }
        let matched = self.wait(id, AckKind::PubRec, "waiting for PUBREC")?;
        self.connection.send(&Packet::PubRel(success(id)))?;
        self.wait(id, AckKind::PubComp, "waiting for PUBCOMP")?;
        Ok(matched)
    }

    /// Waits for an acknowledgement. False if its reason is that nobody subscribes.
    fn wait(&mut self, id: PacketId, kind: AckKind, doing: &'static str) -> Result<bool, CtlError> {
        let answer = self.connection.receive(doing, self.connection.timeout, |packet| match (kind, packet) {
            (AckKind::PubAck, Packet::PubAck(ack))
            | (AckKind::PubRec, Packet::PubRec(ack))
            | (AckKind::PubComp, Packet::PubComp(ack))
                if ack.packet_id == id =>
            {
                Some((ack.reason, ack.properties.reason_string().map(str::to_owned)))
            }
            _ => None,
        })?;
        let answer = answer.ok_or_else(|| self.connection.timed_out(doing))?;
        let Some((reason, detail)) = answer else {
            return Err(self.connection.protocol("the broker sent another packet instead of the acknowledgement"));
        };
        if reason.is_error() {
            return Err(self.connection.refused(format!("the message to {}", self.args.topic), reason, detail));
        }
        Ok(reason != Reason::NO_MATCHING_SUBSCRIBERS)
    }
}
