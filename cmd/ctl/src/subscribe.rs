//! `bifroctl sub`: subscribes, and prints the payload of each message, followed by a line break.

use super::connection::{Connection, success};
use super::options::{ConnectOptions, parse_qos};
use super::{Console, CtlError};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_decode::PAYLOAD_BYTES_MAX;
use bifro_decode::sparkplug::Viewer;
use bifro_mqtt::packet::{Packet, PacketId, Publish, SubAck, Subscribe, SubscribeFilter, SubscribeFilters};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use clap::Args;
use std::collections::HashSet;
use std::io::{self, IsTerminal, Write};

/// Arguments of `bifroctl sub`.
#[derive(Debug, Args)]
pub(crate) struct SubscribeArgs {
    #[command(flatten)]
    connect: ConnectOptions,
    /// Topic filter; may be given several times.
    #[arg(long, short, required = true)]
    topic: Vec<String>,
    /// Quality of service asked for: 0, 1 or 2.
    #[arg(long, short, default_value = "0", value_parser = parse_qos)]
    qos: QoS,
    /// Leave out messages that were retained before (MQTT 5 only).
    #[arg(long)]
    no_retained: bool,
    /// Exit after this many messages; by default, never.
    #[arg(long, short = 'C', value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print the topic before each payload, and on standard error when the subscription is made.
    #[arg(long, short)]
    verbose: bool,
    /// Print Sparkplug B as JSON, with names for the aliases whose births have come. Default: only on a terminal.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    decode: Option<bool>,
}

impl SubscribeArgs {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        for filter in &self.topic {
            ParsedFilter::parse(filter, &TopicLimits::HARD)
                .map_err(|error| CtlError::Usage(format!("{filter:?} is not a topic filter ({error})")))?;
        }
        if self.no_retained && self.connect.version() != Version::V5 {
            return Err(CtlError::Usage("--no-retained needs MQTT 5".to_owned()));
        }
        let mut connection = Connection::open(&self.connect)?;
        self.subscribe(&mut connection)?;
        let viewer = self.decode.unwrap_or_else(|| io::stdout().is_terminal()).then(Viewer::default);
        let subscriber =
            Subscriber { args: self, subscribed: false, printed: 0, awaiting_pubrel: HashSet::new(), viewer };
        subscriber.run(&mut connection, console)?;
        connection.close()
    }

    fn subscribe(&self, connection: &mut Connection) -> Result<(), CtlError> {
        let filters = self.topic.iter().map(|filter| SubscribeFilter {
            filter,
            qos: self.qos,
            no_local: false,
            retain_as_published: true,
            retain_handling: if self.no_retained { 2 } else { 0 },
        });
        let mut scratch = Vec::new();
        let (packet_id, filters) = (connection.next_packet_id(), SubscribeFilters::encode(filters, &mut scratch));
        connection.send(&Packet::Subscribe(Subscribe { packet_id, properties: Properties::default(), filters }))
    }
}

struct Subscriber<'a> {
    args: &'a SubscribeArgs,
    subscribed: bool,
    printed: u64,
    /// QoS 2 messages that await PUBREL; duplicates are not printed [MQTT-4.3.3-2] [MQTT5-4.3.3-10].
    awaiting_pubrel: HashSet<PacketId>,
    viewer: Option<Viewer>,
}

impl Subscriber<'_> {
    fn run(mut self, connection: &mut Connection, console: &mut Console<'_>) -> Result<(), CtlError> {
        let mut ping_unanswered = false;
        while self.args.count.is_none_or(|count| self.printed < count) {
            let timeout = if self.subscribed { connection.idle_time() } else { connection.timeout };
            let received =
                connection.receive("waiting for messages", timeout, |packet| self.handle(packet, console))?;
            match received {
                Some(reply) => {
                    ping_unanswered = false;
                    reply?.iter().try_for_each(|reply| connection.send(reply))?;
                }
                None if !self.subscribed => return Err(connection.timed_out("waiting for SUBACK")),
                None if ping_unanswered => return Err(connection.timed_out("waiting for PINGRESP")),
                None => {}
            }
            ping_unanswered |= connection.keep_alive()?;
        }
        Ok(())
    }

    /// Returns the acknowledgement to send.
    fn handle(&mut self, packet: &Packet<'_>, console: &mut Console<'_>) -> Result<Option<Packet<'static>>, CtlError> {
        match packet {
            // [MQTT-3.8.4-5] [MQTT5-3.8.4-6]
            Packet::SubAck(ack) if !self.subscribed && ack.codes.len() == self.args.topic.len() => {
                self.handle_suback(ack, console.notes).map(|()| None)
            }
            Packet::Publish(publish) => self.handle_publish(publish, console.output).map_err(CtlError::output),
            Packet::PubRel(ack) => {
                self.awaiting_pubrel.remove(&ack.packet_id);
                Ok(Some(Packet::PubComp(success(ack.packet_id))))
            }
            Packet::PingResp => Ok(None),
            _ => {
                let problem = "the broker sent an unexpected packet".to_owned();
                Err(CtlError::Protocol { server: self.args.connect.server(), problem })
            }
        }
    }

    fn handle_suback(&mut self, ack: &SubAck<'_>, notes: &mut dyn Write) -> Result<(), CtlError> {
        let mut reasons = self.args.topic.iter().zip(ack.codes.iter().map(|code| Reason(*code)));
        if let Some((filter, reason)) = reasons.find(|(_, reason)| reason.is_error()) {
            let (what, detail) =
                (format!("the subscription to {filter}"), ack.properties.reason_string().map(str::to_owned));
            return Err(CtlError::Refused { server: self.args.connect.server(), what, reason, detail });
        }
        self.subscribed = true;
        if self.args.verbose {
            writeln!(notes, "subscribed to {}", self.args.topic.join(", ")).map_err(CtlError::output)?;
        }
        Ok(())
    }

    /// Prints a message, unless it is a duplicate. Returns its acknowledgement.
    fn handle_publish(&mut self, publish: &Publish<'_>, output: &mut dyn Write) -> io::Result<Option<Packet<'static>>> {
        let is_qos2 = publish.qos == QoS::ExactlyOnce;
        let reply = publish.packet_id.map(success).map(if is_qos2 { Packet::PubRec } else { Packet::PubAck });
        if is_qos2 && publish.packet_id.is_some_and(|id| !self.awaiting_pubrel.insert(id)) {
            return Ok(reply);
        }
        if self.args.verbose {
            output.write_all(publish.topic.as_bytes())?;
            output.write_all(b" ")?;
        }
        let decoded = self.viewer.as_mut().and_then(|it| it.show(publish.topic, publish.payload, PAYLOAD_BYTES_MAX));
        output.write_all(decoded.as_ref().map_or(publish.payload, String::as_bytes))?;
        output.write_all(b"\n")?;
        output.flush()?;
        self.printed += 1;
        Ok(reply)
    }
}
