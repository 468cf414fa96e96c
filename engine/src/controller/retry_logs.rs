//! Keeps each retry log on the brokers, cores and leader of its source partition, so that delivery
//! reads the source locally. Correctness does not depend on this placement.
//!
//! Invariants:
//! 1. A retry log follows only a source that needs no change itself, and leader balancing ignores
//!    retry logs, so the moves terminate.
//! 2. A retry log follows the source's replication factor even if colocation is disabled.

use super::decisions::Decisions;
use super::placement::{Need, source_of};
use super::reassignment;
use super::relocation::{self, Cause};
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::PartitionId;

/// Maximum moves of retry logs that one step of the partition scan starts.
const MOVES_PER_STEP_MAX: usize = 64;

/// Moves the replicas or the leadership of settled retry logs toward their sources.
pub(super) fn follow_sources<'a>(
    logs: &[PartitionId],
    view: &View<'a>,
    queue: &mut WorkQueue,
    out: &mut Decisions<'a>,
) {
    let started = logs
        .iter()
        .filter_map(|id| follow_source(*id, view, queue, out));
    started.take(MOVES_PER_STEP_MAX).for_each(drop);
}

/// Returns `Some` if a move was started.
fn follow_source<'a>(
    id: PartitionId,
    view: &View<'a>,
    queue: &mut WorkQueue,
    out: &mut Decisions<'a>,
) -> Option<()> {
    let source_id = source_of(view.image, id)?;
    let log = view.image.partition(id)?;
    let source = view.image.partition(source_id)?;
    if queue.contains(id) || !view.is_settled(source) {
        return None;
    }
    let is_colocated = view.settings.config.colocate_retry_logs;
    let brokers = source.replicas.iter().map(|replica| replica.broker);
    let mut lacking = brokers
        .filter(|broker| log.replica_on(*broker).is_none())
        .peekable();
    // Colocation is optional, so it leaves the reserves for dead letters.
    let must_move = log.replicas.len() != source.replicas.len()
        || is_colocated
            && lacking.peek().is_some()
            && lacking.all(|broker| {
                out.occupancy
                    .check_broker(id, broker, Need::Optional)
                    .is_ok()
            });
    let changes_pool = || {
        let moves = relocation::wanted(source_id, source, view, &out.occupancy);
        moves.iter().any(|planned| planned.cause == Cause::Pool)
    };
    if must_move
        && out.learners_left > 0
        && !changes_pool()
        // If a broker is unavailable or full, the next scan tries again.
        && let Ok(records) = reassignment::plan(id, &source.target_brokers(), false, view, out)
        && !records.is_empty()
    {
        out.propose(records);
        return Some(());
    }
    let target = log.replica_on(source.leader)?;
    (is_colocated && log.leader != source.leader && view.can_take_leaders(source.leader))
        .then(|| queue.enqueue(id, log, view.now).handover_target = Some(target.log_id))
}
