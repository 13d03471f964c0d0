//! Collects the parts of a turn into frames, by peer and lane.

use crate::host::frame::{Frame, FrameWriter, Part};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;
use litemap::LiteMap;

#[derive(Default)]
pub(crate) struct Outbox {
    frames: LiteMap<(NodeId, Lane), FrameWriter>,
}

impl Outbox {
    pub(crate) fn send(&mut self, to: NodeId, range: RangeId, part: Part) {
        self.send_in(if part.is_urgent() { Lane::Urgent } else { Lane::Control }, to, range, part);
    }

    pub(crate) fn send_in(&mut self, lane: Lane, to: NodeId, range: RangeId, part: Part) {
        self.frames.entry((to, lane)).or_default().push(range, part);
    }

    pub(crate) fn take(&mut self) -> impl Iterator<Item = (NodeId, Lane, Frame)> + use<> {
        let frames = std::mem::take(&mut self.frames);
        frames.into_iter().flat_map(|((to, lane), frames)| frames.finish().map(move |frame| (to, lane, frame)))
    }
}
