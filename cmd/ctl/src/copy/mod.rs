//! `bifroctl copy retained`: copies retained messages between two brokers, using MQTT alone.
//!
//! A broker answers a wildcard subscription with all matching retained messages at once, and silently drops those that
//! do not fit the subscriber's queue. So the copy has four steps:
//! 1. [`list`] the topics at QoS 0, where queue limits matter least, and check that the list is complete;
//! 2. [`fetch`] the messages a few at a time, with their own QoS;
//! 3. [`store`] them on the target;
//! 4. list the target and compare, since neither QoS 0 nor MQTT 3 reports a refusal.

mod endpoint;
mod fetch;
mod list;
mod reader;
mod store;

use self::endpoint::{Endpoint, SourceArgs, TargetArgs};
use self::fetch::Message;
use self::list::Listing;
use super::progress::Progress;
use super::{Console, CtlError};
use bifro_mqtt::topic::{TopicLimits, check_filter};
use clap::{Args, Subcommand};
use std::collections::BTreeMap;
use std::time::Duration;

/// Attempts to store a message that the target neither refuses nor returns.
const STORE_ATTEMPTS: usize = 3;

/// Why a message was not copied, by topic.
type Failures = BTreeMap<String, String>;

#[derive(Debug, Subcommand)]
pub(super) enum CopyCommand {
    /// Copy retained messages with their QoS and properties, and read them back. Exit code 1 if any may be missing.
    Retained(Box<RetainedArgs>),
}

#[derive(Debug, Args)]
pub(super) struct RetainedArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    target: TargetArgs,
    /// Topic filter; may be repeated. `#` does not match topics that start with `$`.
    #[arg(long, short, default_value = "#")]
    topic: Vec<String>,
    /// Replace the messages that the target already retains. By default they are kept, since they may be newer.
    #[arg(long)]
    overwrite: bool,
    /// The number of messages that the source is known to have; fail if it sends fewer. Required with --topic, and if
    /// the source publishes no count under $SYS.
    #[arg(long, value_name = "COUNT")]
    expect: Option<usize>,
    /// Milliseconds without a retained message after which a broker is taken to have sent all.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(10..=600_000))]
    idle_ms: u64,
    /// Seconds to wait for a connection, and for each response.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    timeout: u64,
}

impl RetainedArgs {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        for filter in &self.topic {
            check_filter(filter, &TopicLimits::HARD)
                .map_err(|error| CtlError::Usage(format!("{filter:?} is not a topic filter ({error})")))?;
        }
        let idle = Duration::from_millis(self.idle_ms);
        let (source, target) = (self.source.probe(self.timeout, idle)?, self.target.probe(self.timeout, idle)?);
        let (progress, mut failures) = (&mut Progress::new(console.notes), Failures::new());
        let listed = list::list(&source, &self.topic, progress)?;
        let doubt = self.doubt_about(&source, &listed);
        let before = list::list(&target, &self.topic, progress)?;
        if !before.is_complete && !self.overwrite {
            let problem = "cannot list all that the target retains; narrow --topic, or add --overwrite";
            return Err(CtlError::Usage(format!("{target}: {problem}")));
        }
        let is_wanted = |topic: &&str| self.overwrite || !before.digests.contains_key(*topic);
        let (wanted, kept): (Vec<_>, Vec<_>) = listed.digests.keys().map(String::as_str).partition(is_wanted);
        let messages = fetch::fetch(&source, &wanted, &self.topic, &mut failures, progress)?;
        let after = self.store_and_verify(&target, &messages, &mut failures, progress)?;

        let copied = messages.iter().filter(|one| after.contains(one) && !failures.contains_key(&one.topic)).count();
        let different = kept.iter().filter(|topic| before.digests[**topic] != listed.digests[**topic]).count();
        if different > 0 {
            progress.note(&format!("topics with another payload on the target: {different}; --overwrite replaces it"));
        }
        for (topic, reason) in &failures {
            progress.note(&format!("not copied: {topic:?}: {reason}"));
        }
        let printed = writeln!(
            console.output,
            "source {source}: {} retained\ntarget {target}: {} retained before, {} now\n\
             {copied} copied and verified, {} already on the target, {} expired or cleared meanwhile, {} failed",
            listed.digests.len(),
            before.digests.len(),
            after.digests.len(),
            kept.len(),
            wanted.len() - copied - failures.len(),
            failures.len(),
        );
        self.check_complete(&listed, &failures).map_err(CtlError::Incomplete)?;
        doubt.map(CtlError::Incomplete).map_or(Ok(()), Err)?;
        printed.map_err(CtlError::output)
    }

    /// Returns what the target retains in the end.
    fn store_and_verify(
        &self,
        target: &Endpoint,
        messages: &[Message],
        failures: &mut Failures,
        progress: &mut Progress<'_>,
    ) -> Result<Listing, CtlError> {
        let (mut missing, mut after) = (Vec::from_iter(messages), Listing::default());
        for _ in 0..STORE_ATTEMPTS {
            store::store(target, &missing, failures, progress)?;
            after = list::list(target, &self.topic, progress)?;
            missing.retain(|one| !after.contains(one) && !one.may_have_expired() && !failures.contains_key(&one.topic));
            if !self.overwrite {
                // Another client has published to these topics since: a retry would replace a newer message.
                for message in missing.extract_if(.., |one| after.digests.contains_key(&one.topic)) {
                    failures.insert(message.topic.clone(), "another client has replaced it on the target".to_owned());
                }
            }
            if missing.is_empty() {
                break;
            }
        }
        let reason = "the target does not return it; check its limits, and that the user may publish and subscribe";
        failures.extend(missing.iter().map(|message| (message.topic.clone(), reason.to_owned())));
        Ok(after)
    }

    /// Why the source may have messages that it has not listed. An ACL or a limit hides them without any sign.
    fn doubt_about(&self, source: &Endpoint, listed: &Listing) -> Option<String> {
        if !listed.is_complete || self.expect.is_some() {
            return None;
        }
        let sent = listed.digests.len();
        match (self.topic == ["#"]).then(|| list::own_count(source)).flatten() {
            Some(count) if count <= sent => None,
            Some(count) => Some(format!(
                "the source counts {count} retained messages, but has sent {sent}. The others are hidden by its ACL, \
                 have topics that start with `$` (add --topic), or have just expired or been cleared. If {sent} is \
                 right, run this again with --expect {sent}"
            )),
            None => Some(format!(
                "the source has sent {sent} messages, but gives no count that confirms this, and an ACL or a limit \
                 per subscription may hide others. Look up the number in its metrics, and run this again with --expect"
            )),
        }
    }

    fn check_complete(&self, listed: &Listing, failures: &Failures) -> Result<(), String> {
        let advice = "run this on the source's machine, copy in parts with --topic, or raise its limit (mosquitto: \
                      max_queued_messages and max_queued_bytes; BifroMQ: RetainMessageMatchLimit)";
        match (self.expect, listed.digests.len()) {
            (Some(expected), count) if count < expected => {
                Err(format!("the source sent {count} of {expected} messages; check its ACL, {advice}"))
            }
            (None, count) if !listed.is_complete => Err(format!("the source cut its list off at {count}; {advice}")),
            _ if !failures.is_empty() => Err("see the topics above, remove the cause and run it again".to_owned()),
            _ => Ok(()),
        }
    }
}
