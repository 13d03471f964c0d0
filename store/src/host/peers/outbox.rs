//! Collects the parts of a turn into frames, by peer and lane.

use crate::host::frame::{Frame, FrameWriter, Part};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;

#[derive(Default)]
pub(crate) struct Outbox {
    /// In order. The last frame for a peer and lane is open.
    frames: Vec<(NodeId, Lane, FrameWriter)>,
}

impl Outbox {
    pub(crate) fn send(&mut self, to: NodeId, range: RangeId, part: Part) {
        self.send_in(if part.is_urgent() { Lane::Urgent } else { Lane::Control }, to, range, part);
    }

    pub(crate) fn send_in(&mut self, lane: Lane, to: NodeId, range: RangeId, part: Part) {
        match self.frames.iter_mut().rfind(|(peer, of, _)| (*peer, *of) == (to, lane)) {
            Some((.., frame)) if !frame.is_full() => frame.push(range, part),
            _ => self.frames.push_mut((to, lane, FrameWriter::default())).2.push(range, part),
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(crate) fn take(&mut self) -> impl Iterator<Item = (NodeId, Lane, Frame)> {
        self.frames.drain(..).map(|(to, lane, frame)| (to, lane, frame.finish()))
    }
}
