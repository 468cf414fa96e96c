//! The slot table and the cutovers in the description of a topic.

use corelog_api::topics as api;
use corelog_engine::ids::Offset;
use corelog_engine::metadata::slots::SlotMap;

pub use corelog_api::topics::Slots as SlotsView;

/// Describes `map`.
pub fn slots_view(map: &SlotMap) -> SlotsView {
    let range = |range: &corelog_batch::SlotRange| api::SlotRange {
        first_slot: range.first_slot,
        partition: range.partition,
    };
    let cutovers = (0..map.table().partitions().get()).flat_map(|partition| {
        (map.sources(partition)).map(move |(source, offset)| api::Cutover {
            epoch: map.epoch_of(partition),
            partition,
            source,
            offset: offset.map(Offset::get),
        })
    });
    SlotsView {
        epoch: map.epoch(),
        hash_seed: map.table().seed(),
        ranges: map.table().ranges().iter().map(range).collect(),
        cutovers: cutovers.collect(),
    }
}
