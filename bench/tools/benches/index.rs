//! The index of filters with a million of them: ordinary topics hot and cold, and the worst a tenant may do to it.

use bifro_core::ids::TenantIdx;
use bifro_mqtt::topic::{FilterIndex, Root, Search};
use criterion::{BatchSize, Criterion, Throughput};
use std::hint::black_box;

const FILTERS: u32 = 1_000_000;

/// A building's devices: mostly exact filters, one in ten with a wildcard.
fn filter(n: u32) -> String {
    let (building, floor, room) = (n / 1000, n / 50 % 20, n % 50);
    match n % 10 {
        0 => format!("building/{building}/+/{room}/temperature"),
        1 => format!("building/{building}/{floor}/#"),
        _ => format!("building/{building}/{floor}/{room}/temperature"),
    }
}

fn topic(n: u32) -> String {
    format!("building/{}/{}/{}/temperature", n / 1000, n / 50 % 20, n % 50)
}

fn set(index: &mut FilterIndex<u32>, filter: &str, is_there: bool) {
    index.update(Root::new(1, TenantIdx(0)), filter, |_| is_there);
}

fn matches(index: &FilterIndex<u32>, topic: &str) -> usize {
    let mut count = 0;
    Search::new(Root::new(1, TenantIdx(0)), topic, index.shapes()).run(std::iter::repeat(index), |_, _| count += 1);
    count
}

fn matching(criterion: &mut Criterion) {
    let mut index = FilterIndex::default();
    for n in 0..FILTERS {
        set(&mut index, &filter(n), true);
    }
    let mut group = criterion.benchmark_group("index/1M filters");
    group.throughput(Throughput::Elements(1));
    let hot = topic(123_456);
    group.bench_function("match, one topic again and again", |b| {
        b.iter(|| black_box(matches(&index, black_box(&hot))));
    });
    let topics: Vec<String> = (0..FILTERS).map(|n| topic(n.wrapping_mul(7919) % FILTERS)).collect();
    let mut next = 0;
    group.bench_function("match, a new topic each time", |b| {
        b.iter(|| {
            next = (next + 1) % topics.len();
            black_box(matches(&index, &topics[next]))
        });
    });
    let mut n = FILTERS;
    group.bench_function("insert and remove a wildcard filter beside a snapshot", |b| {
        b.iter(|| {
            n += 1;
            let filter = format!("building/{}/+/{n}/temperature", n % 1000);
            let _snapshot = index.clone();
            set(&mut index, &filter, true);
            set(&mut index, &filter, false);
        });
    });
    group.finish();
}

/// Filters `+/a/+/a/…` and `a/+/a/+/…` in all mixtures: every level of `a/a/a/…` branches.
fn adversarial(criterion: &mut Criterion) {
    const LEVELS: u32 = 12;
    let mut index = FilterIndex::default();
    for mixture in 0..1_u32 << LEVELS {
        let levels: Vec<&str> = (0..LEVELS).map(|level| if mixture >> level & 1 == 1 { "+" } else { "a" }).collect();
        set(&mut index, &levels.join("/"), true);
    }
    let topic = vec!["a"; LEVELS as usize].join("/");
    let mut group = criterion.benchmark_group("index/4096 filters that all match");
    group.bench_function("match", |b| b.iter(|| black_box(matches(&index, black_box(&topic)))));
    group.finish();
}

fn building(criterion: &mut Criterion) {
    const SOME: u32 = 10_000;
    let filters: Vec<String> = (0..SOME).map(filter).collect();
    let mut group = criterion.benchmark_group("index/build");
    group.throughput(Throughput::Elements(SOME.into()));
    group.bench_function("10,000 filters", |b| {
        b.iter_batched_ref(
            FilterIndex::default,
            |index| filters.iter().for_each(|filter| set(index, filter, true)),
            BatchSize::LargeInput,
        );
    });
    group.finish();
}

fn main() {
    bifro_tools::run(&[matching, adversarial, building]);
}
