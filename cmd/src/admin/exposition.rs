//! Chooses between Prometheus' two text formats: the old one, which every scraper reads, unless the client prefers
//! OpenMetrics.

/// The content type of the old format.
pub(super) const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The content type of OpenMetrics.
pub(super) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Whether an `Accept` header lists OpenMetrics with at least the weight of the old format.
pub(super) fn prefers_openmetrics(accept: &str) -> bool {
    let (mut openmetrics, mut plain) = (0.0, 0.0);
    for range in accept.split(',') {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight: f32 = parts.find_map(|part| part.strip_prefix("q=")).map_or(Ok(1.0), str::parse).unwrap_or(0.0);
        match name {
            "application/openmetrics-text" => openmetrics = weight.max(openmetrics),
            "text/plain" => plain = weight.max(plain),
            _ => {}
        }
    }
    openmetrics > 0.0 && openmetrics >= plain
}

/// Converts OpenMetrics to the old format, which describes counters by their full name and has no `info` type and no
/// end marker. The library's encoder for that format would rename series: it writes `le="1"` for `le="1.0"`.
pub(super) fn to_plain(openmetrics: &str) -> String {
    let mut plain = String::with_capacity(openmetrics.len() + openmetrics.len() / 16);
    let mut help = "";
    for line in openmetrics.lines() {
        if line.starts_with("# HELP ") {
            // The metric's full name depends on its type, which is on the next line.
            help = line;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            let text = help.strip_prefix("# HELP ").and_then(|rest| rest.strip_prefix(name)).unwrap_or_default();
            plain.extend(["# HELP ", name, suffix, text, "\n# TYPE ", name, suffix, " ", kind, "\n"]);
        } else if !line.starts_with('#') {
            plain.extend([line, "\n"]);
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prometheus_gets_openmetrics_and_whoever_says_nothing_the_old_format() {
        for (accept, openmetrics) in [
            // Prometheus 3, with and without native histograms, and 2.
            (
                "application/openmetrics-text;version=1.0.0;escaping=underscores;q=0.6,application/openmetrics-text;version=0.0.1;q=0.5,\
                 text/plain;version=1.0.0;escaping=underscores;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
                true,
            ),
            (
                "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited;q=0.6,\
                 application/openmetrics-text;version=1.0.0;escaping=dots;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1",
                true,
            ),
            ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", true),
            // Prometheus configured for the old format, Telegraf, curl, a browser.
            ("text/plain;version=0.0.4;q=0.3,*/*;q=0.2", false),
            ("text/plain, application/openmetrics-text;q=0.5", false),
            ("application/openmetrics-text;q=0", false),
            ("*/*", false),
            ("text/html,application/xhtml+xml,*/*;q=0.8", false),
            ("", false),
        ] {
            assert_eq!(prefers_openmetrics(accept), openmetrics, "{accept}");
        }
    }

    #[test]
    fn the_old_format_describes_what_the_samples_are_called() {
        let openmetrics = "# HELP b_events Events.\n# TYPE b_events counter\nb_events_total{kind=\"a\"} 1\n\
                           # HELP b_build Version.\n# TYPE b_build info\nb_build_info{version=\"1\"} 1\n\
                           # HELP b_up Up.\n# TYPE b_up gauge\nb_up 1\n# EOF\n";
        let plain = "# HELP b_events_total Events.\n# TYPE b_events_total counter\nb_events_total{kind=\"a\"} 1\n\
                     # HELP b_build_info Version.\n# TYPE b_build_info gauge\nb_build_info{version=\"1\"} 1\n\
                     # HELP b_up Up.\n# TYPE b_up gauge\nb_up 1\n";
        assert_eq!(to_plain(openmetrics), plain);
    }
}
