//! Measures the figures of docs/performance.md, and prints them as a Markdown table. `scripts/figures.sh` builds and
//! runs this program.
//!
//! The arguments name groups of figures; the default is all groups. `BIFRO_FIGURES_SHORT=1` uses fewer and shorter
//! runs.

mod absent;
mod api;
mod cluster;
mod columns;
mod connectors;
mod cpus;
mod delayed;
mod durable;
mod failures;
mod features;
mod flashmq;
mod logins;
mod memory;
mod requests;
mod rolling;
mod users;
mod workers;

/// One line of the table.
struct Row {
    what: String,
    figure: String,
}

impl Row {
    fn new(what: impl Into<String>, figure: impl Into<String>) -> Self {
        let row = Self { what: what.into(), figure: figure.into() };
        // The table comes at the end, which may be an hour later.
        eprintln!("{}: {}", row.what, row.figure);
        row
    }
}

/// Measures one group of figures.
type Measure = fn() -> Vec<Row>;

/// Measure in seconds, not in minutes.
fn is_short() -> bool {
    std::env::var_os("BIFRO_FIGURES_SHORT").is_some_and(|value| value != "0")
}

/// `full`, or the short form.
fn choose<T>(full: T, short: T) -> T {
    if is_short() { short } else { full }
}

fn main() {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    let all: [(&str, Measure); _] = [
        ("memory", memory::measure),
        ("features", features::measure),
        ("publishes", api::publishes),
        ("lists", api::lists),
        ("retained", durable::retained),
        ("absent", absent::run),
        ("connectors", connectors::measure),
        ("columns", columns::measure),
        ("sparkplug", columns::sparkplug),
        ("backlog", connectors::backlog),
        ("workers", workers::measure),
        ("keys", workers::compare),
        ("delayed", delayed::waiting),
        ("due", delayed::due),
        ("requests", requests::measure),
        ("users", users::measure),
        ("logins", logins::measure),
        ("cluster", cluster::measure),
        ("rolling", rolling::measure),
        ("upgrade", rolling::upgrade),
    ];
    let mut rows = Vec::new();
    for (name, measure) in all {
        if wanted.is_empty() || wanted.iter().any(|one| one == name) {
            eprintln!("measuring: {name}");
            rows.extend(measure());
        }
    }
    let mut table = String::from("| what | figure |\n|---|---|\n");
    for Row { what, figure } in rows {
        table.push_str(&format!("| {what} | {figure} |\n"));
    }
    std::io::Write::write_all(&mut std::io::stdout(), table.as_bytes()).expect("somebody reads the table");
}
