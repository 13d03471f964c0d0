//! Nodes of two releases.

use super::*;

/// What an end speaks that has only these.
fn speaking(node: u64, versions: &'static [LinkVersion]) -> LinksConfig {
    LinksConfig { versions, ..config(node, "secret") }
}

fn agreed(end: &End) -> Vec<LinkVersion> {
    let version = |event: &LinkEvent| if let LinkEvent::Up { version, .. } = event { Some(*version) } else { None };
    end.events.iter().filter_map(version).collect()
}

#[test]
fn a_link_runs_on_the_newest_version_that_both_ends_speak_whoever_calls() {
    const OLD: &[LinkVersion] = &[LinkVersion::V0_5];
    let new = LinkVersion::SPOKEN;
    for (one, two, expected) in [(new, new, new[0]), (new, OLD, OLD[0]), (OLD, new, OLD[0]), (OLD, OLD, OLD[0])] {
        let (mut pair, at_one, _) = Pair::linked(speaking(1, one), speaking(2, two));
        assert_eq!((agreed(&pair.one), agreed(&pair.two)), (vec![expected], vec![expected]), "{one:?} calls {two:?}");
        pair.one.links.send(at_one, Lane::Control, b"whatever is spoken").expect("up");
        pair.until("heard", |pair| !pair.two.received(Lane::Control).is_empty());
    }
}

#[test]
fn only_the_versions_of_this_release_and_the_previous_one_are_offered() {
    let offered = Vec::from_iter(LinkVersion::SPOKEN.iter().copied().map(version::alpn));
    assert_eq!(offered, [b"bifro-links/17", b"bifro-links/16"]);
}

#[test]
fn ends_without_a_version_in_common_part() {
    let mut pair = Pair::new(speaking(1, LinkVersion::SPOKEN), speaking(2, &[LinkVersion(15)]));
    pair.one.dial(pair.two.links.local_addr());
    pair.until("refused", |pair| !pair.one.downs().is_empty());
    assert!(pair.one.ups().is_empty() && pair.two.events.is_empty());
}

#[test]
fn lanes_have_the_streams_that_the_previous_release_expects() {
    assert_eq!([Lane::Control, Lane::Bulk, Lane::Urgent].map(Lane::index), [0, 1, 2]);
}
