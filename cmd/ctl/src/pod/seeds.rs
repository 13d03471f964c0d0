//! The seeds of a pod.
//!
//! Only a node that is among its own seeds proposes a new cluster. That is left to pod 0, so added pods can only join.
//! The other seeds still vote, so pod 0 does not found a second cluster when it has lost its volume.

/// `kubectl scale` may have added pods that the chart has not counted. So many of the first are looked for.
const SOUGHT: u32 = 3;

/// The ordinals of the seeds of pod `own`, if the chart has counted `count`.
pub(super) fn of(own: u32, count: u32, exists: impl Fn(u32) -> bool) -> impl Iterator<Item = u32> {
    (0..count.max(SOUGHT)).filter(move |&seed| seed == 0 || seed != own && (seed < count || exists(seed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_pod_is_its_own_seed() {
        let seeds = |own, count, pods| Vec::from_iter(of(own, count, |other| other < pods));
        assert_eq!([0, 1, 4].map(|own| seeds(own, 3, 0)), [vec![0, 1, 2], vec![0, 2], vec![0, 1, 2]]);
        assert_eq!([seeds(0, 1, 1), seeds(0, 0, 0), seeds(0, 1, 5)], [vec![0], vec![0], vec![0, 1, 2]]);
    }
}
