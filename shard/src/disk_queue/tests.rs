use corelog_engine::disk::{FileId, LogFile};
use corelog_engine::ids::{PartitionId, PartitionIndex, Position, TopicId};

use super::*;

const WINDOW: usize = 256 << 10;
const NOW: Monotonic = Monotonic(0);

fn chunk(class: IoClass) -> Chunk {
    Chunk {
        class,
        bytes: 0,
        tenant: Share::SYSTEM.tenant,
        window_bytes: 0,
    }
}

fn work(operation: u64, background: bool) -> DiskOperation {
    let partition = PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(0),
    };
    DiskOperation {
        operation: OperationId(operation),
        request: DiskRequest::Yield { partition },
        background,
        share: Share::SYSTEM,
        read_buffer: None,
    }
}

fn started(queue: &mut DiskQueue) -> Vec<u64> {
    std::iter::from_fn(|| queue.start_next())
        .map(|(work, _)| work.operation.0)
        .collect()
}

#[test]
fn in_flight_limit_holds_and_queued_operations_start_in_order() {
    let mut queue = DiskQueue::new(WINDOW);
    let max = IN_FLIGHT_MAX as u64;
    for operation in 0..max + 3 {
        queue.push(work(operation, false), NOW);
    }
    assert_eq!(started(&mut queue), (0..max).collect::<Vec<_>>());
    assert_eq!(
        queue.depths(),
        QueueDepths {
            in_flight: IN_FLIGHT_MAX,
            waiting: 3
        }
    );
    queue.finish(chunk(IoClass::Foreground), None);
    queue.finish(chunk(IoClass::Foreground), None);
    assert_eq!(started(&mut queue), [max, max + 1]);
}

#[test]
fn background_work_gets_half_the_slots_and_lowest_priority() {
    let mut queue = DiskQueue::new(WINDOW);
    for operation in 0..IN_FLIGHT_MAX as u64 {
        queue.push(work(operation, true), NOW);
    }
    assert_eq!(started(&mut queue).len(), BACKGROUND_IN_FLIGHT_MAX);
    queue.push(work(1_000, true), NOW);
    queue.push(work(1_001, false), NOW);
    assert_eq!(started(&mut queue), [1_001]);
    queue.finish(chunk(IoClass::Background), None);
    queue.push(work(1_002, false), NOW);
    // A background slot is free again, but the foreground operation still starts first.
    assert_eq!(
        started(&mut queue),
        [1_002, BACKGROUND_IN_FLIGHT_MAX as u64]
    );
}

#[test]
fn large_reads_alternate_with_foreground_operations() {
    let mut queue = DiskQueue::new(WINDOW);
    let read = |operation: u64, length_bytes: usize| {
        let mut work = work(operation, false);
        let file = FileId {
            partition: work.request.partition(),
            file: LogFile::State,
        };
        work.request = DiskRequest::Read {
            file,
            position: Position(0),
            length_bytes,
        };
        work
    };
    for operation in 0..4 {
        queue.push(read(operation, 1 << 20), NOW);
    }
    queue.push(read(4, 4_096), NOW);
    queue.push(work(5, false), NOW);
    assert_eq!(started(&mut queue), [4, 5, 0]);
    queue.finish(chunk(IoClass::LargeRead), None);
    assert!(
        started(&mut queue).is_empty(),
        "two foreground operations are still in flight"
    );
    queue.finish(chunk(IoClass::Foreground), None);
    assert!(
        started(&mut queue).is_empty(),
        "one foreground operation is still in flight"
    );
    queue.finish(chunk(IoClass::Foreground), None);
    assert_eq!(started(&mut queue), [1]);
    queue.finish(chunk(IoClass::LargeRead), None);
    assert_eq!(
        started(&mut queue),
        [2],
        "no foreground operation is in flight"
    );
}

#[test]
fn topic_deletion_does_not_block_preallocation() {
    let mut queue = DiskQueue::new(WINDOW);
    let partition = work(0, true).request.partition();
    for operation in 0..100 {
        let mut removal = work(operation, true);
        removal.request = DiskRequest::RemoveDirectory {
            partition,
            keeps_files: false,
        };
        queue.push(removal, NOW);
    }
    assert_eq!(started(&mut queue).len(), REMOVALS_IN_FLIGHT_MAX);
    let mut growth = work(1_000, true);
    growth.request = DiskRequest::Extend {
        file: FileId {
            partition,
            file: LogFile::State,
        },
        from: Position(0),
        to: Position(4_096),
        mode: Preallocation::Reserved,
    };
    queue.push(growth, NOW);
    queue.push(work(1_001, true), NOW);
    assert_eq!(started(&mut queue), [1_000, 1_001]);
}

#[test]
fn new_logs_take_turns_and_do_not_block_writes() {
    let mut queue = DiskQueue::new(WINDOW);
    for operation in 0..1_000 {
        let mut creation = work(operation, false);
        creation.request = DiskRequest::Create {
            file: FileId {
                partition: creation.request.partition(),
                file: LogFile::State,
            },
            zeroed_bytes: 0,
        };
        queue.push(creation, NOW);
    }
    assert_eq!(started(&mut queue).len(), CREATIONS_IN_FLIGHT_MAX);
    queue.push(work(1_000, false), NOW);
    assert_eq!(started(&mut queue), [1_000]);
    queue.finish(chunk(IoClass::Creation), None);
    assert_eq!(started(&mut queue), [CREATIONS_IN_FLIGHT_MAX as u64]);
}

#[test]
#[should_panic(expected = "invariant 1")]
fn finish_without_start_panics() {
    DiskQueue::new(WINDOW).finish(chunk(IoClass::Foreground), None);
}

fn zero_fill(tenant: u32, weight: u32, bytes: usize) -> DiskOperation {
    let mut work = work(u64::from(tenant), false);
    work.share = Share {
        tenant: TenantId(tenant),
        weight,
    };
    work.request = DiskRequest::Extend {
        file: FileId {
            partition: work.request.partition(),
            file: LogFile::State,
        },
        from: Position(0),
        to: Position(bytes as u64),
        mode: Preallocation::ZeroFilled,
    };
    work
}

#[test]
fn operations_are_split_only_while_another_tenant_is_active_on_any_core() {
    let mut queue = DiskQueue::new(WINDOW);
    assert!(queue.push(zero_fill(0, 1, 8 << 20), NOW));
    assert!(!queue.push(zero_fill(0, 1, 8 << 20), NOW));
    let (_, whole) = queue.start_next().unwrap();
    assert_eq!(whole.bytes, 8 << 20);
    queue.record_activity(zero_fill(1, 1, 0).share, NOW);
    assert!(queue.start_next().is_none());
    queue.finish(whole, None);
    assert_eq!(queue.start_next().unwrap().1.bytes, WINDOW);
}

#[test]
fn one_partition_gets_its_weight_against_many_and_a_quiet_tenant_does_not_wait() {
    let mut queue = DiskQueue::new(WINDOW);
    queue.push(zero_fill(0, 3, 1 << 20), NOW);
    for _ in 0..200 {
        queue.push(zero_fill(1, 1, 100 << 10), NOW);
    }
    // The device completes chunks in order, and the operations never end.
    let mut device = std::collections::VecDeque::new();
    let mut bytes = [0; 2];
    for _ in 0..10_000 {
        device.extend(std::iter::from_fn(|| queue.start_next()));
        let (work, chunk) = device.pop_front().unwrap();
        bytes[work.operation.0 as usize] += chunk.bytes;
        queue.finish(chunk, Some(work));
    }
    assert!(bytes[0].abs_diff(3 * bytes[1]) < bytes[0] / 20, "{bytes:?}");
    started(&mut queue);
    assert!(queue.in_flight_bytes < 2 * WINDOW);
    queue.push(zero_fill(2, 1, 4_096), NOW);
    assert_eq!(started(&mut queue), [2]);
}
