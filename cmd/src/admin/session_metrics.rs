//! The metrics of the sessions that fill up, among those that this node leads.

use super::metrics::{Names, OTHER, Scrape, pseudonym};
use bifro_api_types::status::FillingSession;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use std::fmt;

/// Characters of a name in a label. A client id may have 65,535.
const LABEL_CHARS_MAX: usize = 256;

type Column = (&'static str, &'static str, fn(&FillingSession) -> f64);

const GAUGES: [Column; 2] = [
    ("fill_ratio", "The part of its limit that a persistent session uses, from 0.5 on", |it| {
        f64::from(it.percent) / 100.0
    }),
    ("refusing", "1 while that session makes publishes fail", |it| it.is_refusing.into()),
];

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, scrape: &Scrape) -> fmt::Result {
    let sessions = scrape.control.filling_sessions();
    let mut listed = Vec::from_iter(sessions.iter().map(|session| (labels_of(session, scrape.names), session)));
    bifro_core::sort::by(&mut listed, |one, other| one.0.cmp(&other.0));
    listed.dedup_by(|one, other| one.0 == other.0);
    for (name, help, read) in GAUGES {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, session) in &listed {
            metric.encode_family(labels)?.encode_gauge(&read(session))?;
        }
    }
    Ok(())
}

fn labels_of(session: &FillingSession, names: Names) -> [(&'static str, String); 3] {
    let all = [&session.tenant, &session.client_id, &session.user];
    let [tenant, client_id, user] = match names {
        Names::Shown => all.map(|name| name.chars().take(LABEL_CHARS_MAX).collect()),
        Names::Hidden => [OTHER.to_owned(), pseudonym(all), String::new()],
    };
    [("tenant", tenant), ("client_id", client_id), ("user", user)]
}
