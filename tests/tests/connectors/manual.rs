//! The recipes in the manual, so that tests run exactly what users copy.

const PAGES: &str = concat!(include_str!("../../../docs/connectors.md"), include_str!("../../../docs/payloads.md"));

/// The code blocks under a heading. Together they may have ten lines.
pub(crate) fn recipe(heading: &str) -> Vec<&'static str> {
    let section =
        PAGES.split("\n#").find(|it| it.trim_start_matches('#').starts_with(&format!(" {heading}\n"))).expect(heading);
    let blocks = Vec::from_iter(section.split("```").skip(1).step_by(2).map(|it| it.split_once('\n').unwrap().1));
    assert!((1..=10).contains(&blocks.concat().lines().count()), "{heading}: {blocks:?}");
    blocks
}

/// The configuration under a heading, with a test's own server in place of the example's.
pub(crate) fn configuration(heading: &str, example: &str, own: &str) -> String {
    let toml = recipe(heading)[0];
    assert!(toml.contains(example), "{toml}");
    toml.replace(example, own)
}
