//! The slot table and the cutovers in the description of a topic.

use corelog_engine::ids::Offset;
use corelog_engine::metadata::slots::SlotMap;
use serde::Serialize;

/// Present if the topic has the `routed` partitioner or has had a cutover.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Slots))]
pub struct SlotsView {
    /// The number of cutovers so far.
    epoch: u32,
    /// The seed of the `routed` hash.
    hash_seed: u32,
    /// The slots of a `routed` topic. Each range ends where the next one starts.
    #[cfg_attr(test, schema(inline))]
    ranges: Vec<SlotRange>,
    /// One entry for each added partition and each partition from which it took slots.
    #[cfg_attr(test, schema(inline))]
    cutovers: Vec<CutoverView>,
}

#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct SlotRange {
    first_slot: u32,
    partition: u32,
}

#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct CutoverView {
    epoch: u32,
    partition: u32,
    source: u32,
    /// A group reads `partition` after it has finished `source` below this offset. Null while the slots are paused.
    #[cfg_attr(test, schema(required))]
    offset: Option<u64>,
}

impl SlotsView {
    /// Describes `map`.
    pub fn new(map: &SlotMap) -> Self {
        let range = |&(first_slot, partition): &(u32, u32)| SlotRange {
            first_slot,
            partition,
        };
        let cutovers = (0..map.table().partitions().get()).flat_map(|partition| {
            (map.sources(partition)).map(move |(source, offset)| CutoverView {
                epoch: map.epoch_of(partition),
                partition,
                source,
                offset: offset.map(Offset::get),
            })
        });
        Self {
            epoch: map.epoch(),
            hash_seed: map.table().seed(),
            ranges: map.table().ranges().iter().map(range).collect(),
            cutovers: cutovers.collect(),
        }
    }
}
