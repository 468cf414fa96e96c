//! Asks the source which of its deleted offsets had no message, so that those are neither counted as lost nor a gap.
//!
//! Invariant 1: no deleted offset is given up before the source has responded for it.

use super::cache::SourceCache;
use crate::ids::{Offset, PartitionId};
use crate::metadata::FeatureLevel;
use crate::share::state::State;
use crate::share::{CallResponse, CallResult, CallToken, ShareCall, ShareContext, ShareEffect};
use crate::time::Monotonic;

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// For the voids below this offset.
    Asking(u64),
    /// The source was unavailable, and is asked again at this time.
    Failed(Monotonic),
}

#[derive(Debug, Default)]
pub struct VoidLookup {
    /// [`SourceCache::voids`] covers the offsets below this one.
    known_end: u64,
    stage: Stage,
}

impl VoidLookup {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 4);

    /// Whether the source has deleted offsets that the group needs, and has yet to describe them.
    pub fn is_needed(&self, state: &State, source: &SourceCache, cx: &ShareContext) -> bool {
        let oldest = state.window.unparked().next().map(|(first, _)| first);
        oldest.unwrap_or(state.progress.frontier) < source.log_start
            && self.known_end < source.log_start
            // A broker of an earlier version cannot decode the request.
            && cx.image.feature_level() >= FeatureLevel::V0_2
    }

    pub fn is_failing(&self) -> bool {
        matches!(self.stage, Stage::Failed(_))
    }

    /// Asks the source, unless a request is in flight or has just failed.
    pub fn ask(&mut self, id: PartitionId, source: &SourceCache, cx: &mut ShareContext) {
        match self.stage {
            Stage::Asking(_) => return,
            Stage::Failed(retry_at) if cx.now.monotonic < retry_at => return,
            Stage::Idle | Stage::Failed(_) => {}
        }
        self.stage = Stage::Asking(source.log_start);
        let request = ShareCall::FindVoids(Offset(source.log_start));
        cx.effects.push(ShareEffect::Call(Self::TOKEN, id, request));
    }

    pub fn on_response(&mut self, result: CallResult, source: &mut SourceCache, cx: &ShareContext) {
        self.stage = match (self.stage, result) {
            (Stage::Asking(end), Ok(CallResponse::Voids(voids))) => {
                self.known_end = end;
                source.voids = voids;
                Stage::Idle
            }
            _ => Stage::Failed(cx.now.monotonic.plus_ms(cx.settings.read_backoff_ms)),
        };
    }
}
