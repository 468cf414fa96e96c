//! Keeps each retry log on the brokers, cores and leader of its source partition, so that delivery
//! reads the source locally. Correctness does not depend on this placement.
//!
//! Invariants:
//! 1. A retry log follows only a source that needs no change itself, and leader balancing ignores
//!    retry logs, so the moves terminate.
//! 2. A retry log follows the source's replication factor even if colocation is disabled.

use alloc::vec::Vec;

use super::decisions::Decisions;
use super::placement::BrokerLoads;
use super::reassignment;
use super::replica_sets::movable_to_pool;
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{CoreIndex, PartitionId, RandomId};
use crate::metadata::{Image, Partition, PartitionAssignment};
use crate::rejection::DetailedRejection;

/// Maximum moves of retry logs that one step of the partition scan starts.
const MOVES_PER_STEP_MAX: usize = 64;

/// The source partition of a retry log, or `None` for any other partition.
pub(super) fn source_of(image: &Image, id: PartitionId) -> Option<PartitionId> {
    let topic = image.subscription(id.topic)?.source;
    Some(PartitionId { topic, ..id })
}

/// Places a new retry log on the brokers of `source`, or on others of their zones if they are short of disk space.
/// Without colocation, it gets the next leader and the next core.
pub(super) fn place_retry_log(
    image: &Image,
    source: &Partition,
    is_colocated: bool,
    loads: &mut BrokerLoads<'_>,
    random_id: RandomId<'_>,
) -> Result<PartitionAssignment, DetailedRejection> {
    // While the source's replicas change, a zone may have two of them.
    let mut brokers = source.target_brokers();
    brokers.extend(source.replicas.iter().map(|replica| replica.broker));
    image.retain_distinct(source, &mut brokers, |broker| *broker);
    brokers.truncate(source.replication_factor().max(1));
    loads.avoid_short_disks(&mut brokers);
    let shift = u16::from(!is_colocated);
    let mut replicas = Vec::new();
    for &broker in &brokers {
        let cores = image
            .broker(broker)
            .map_or(1, |broker| broker.cores().max(1));
        let core = source
            .replica_on(broker)
            .map(|replica| CoreIndex((replica.core.0 + shift) % cores));
        replicas.push(loads.assign(broker, core, random_id)?);
    }
    let position = brokers
        .iter()
        .position(|broker| *broker == source.leader)
        .unwrap_or(0);
    let mut leaders = brokers.iter().cycle().skip(position + usize::from(shift));
    let leader = (leaders.clone().take(brokers.len()))
        .find(|broker| loads.has_disk_space(**broker))
        .or(leaders.next());
    Ok(PartitionAssignment {
        leader: leader.copied().unwrap_or(source.leader),
        replicas,
    })
}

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
            && lacking.all(|broker| out.has_spare_room(view, id, broker));
    if must_move
        && out.learners_left > 0
        && movable_to_pool(source_id, source, view).next().is_none()
        // If a broker is unavailable or full, the next scan tries again.
        && let Ok(records) = reassignment::plan(id, &source.target_brokers(), view, out)
        && !records.is_empty()
    {
        out.learners_left -= 1;
        out.propose(records);
        return Some(());
    }
    let target = log.replica_on(source.leader)?;
    (is_colocated && log.leader != source.leader && view.can_take_leaders(source.leader))
        .then(|| queue.enqueue(id, log, view.now).handover_target = Some(target.log_id))
}
