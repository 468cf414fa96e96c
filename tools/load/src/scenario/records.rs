//! The partition, key and value of a scenario's records.

use std::num::NonZeroU32;

use corelog_analysis::scenario::{Scenario, Style};
use corelog_client::batch::partition_for_key;
use corelog_client::core::ConsumedRecords;
use corelog_tuning::workload::{
    KeyOf, Ledger, Mark, ReadRecorder, RecordGenerator, RecordId, Stream, splitmix64,
};

/// A [`Style::Varied`] producer keeps a partition for this many consecutive records.
const RECORDS_PER_RUN: u64 = 20;
const KEYS_PER_STREAM: u64 = 5;
/// A stream replaces its oldest key after this many records, so that old segments keep some latest values.
const RECORDS_PER_KEY: u64 = 50;

fn changing_key(stream: Stream, number: u64) -> u64 {
    let key = number / RECORDS_PER_KEY + splitmix64(number) % KEYS_PER_STREAM;
    (u64::from(stream.producer) << 40) ^ key
}

/// How the ledger finds the keys of a compacted topic. Only the keys of [`Style::Varied`] follow from its entries.
pub fn compaction_keys(scenario: &Scenario) -> Option<KeyOf> {
    let policy = scenario.topic.settings.get("cleanup.policy");
    let is_compacted = policy.is_some_and(|policy| policy.contains("compact"));
    (is_compacted && scenario.load.style == Style::Varied).then_some(changing_key)
}

/// The destination of a record.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub stream: Stream,
    /// The key, if it determines the partition.
    key: Option<[u8; 8]>,
}

/// Self-identifying records, whose value ends with their number in the stream.
#[derive(Debug)]
pub struct RecordFormat {
    generator: RecordGenerator,
    style: Style,
    partitions: NonZeroU32,
    /// Records without a key go to one partition until they fill a batch.
    records_per_batch: u64,
}

impl RecordFormat {
    pub fn new(scenario: &Scenario) -> Self {
        let load = &scenario.load;
        let value_bytes = load.record_bytes as usize - size_of::<u64>();
        let generator = RecordGenerator::new(value_bytes, load.keys, load.hot_key_share);
        Self {
            generator: match load.style {
                Style::Varied => generator.with_varying_sizes(),
                Style::Application | Style::Probe => generator,
            },
            style: load.style,
            partitions: NonZeroU32::new(scenario.topic.partitions).unwrap_or(NonZeroU32::MIN),
            records_per_batch: (load.batch_bytes / load.record_bytes).max(1),
        }
    }

    pub fn route(&self, RecordId { producer, sequence }: RecordId) -> Route {
        let key = self.generator.key(producer, sequence);
        let choice = match (self.style, &key) {
            (_, Some(key)) => partition_for_key(key, self.partitions).into(),
            (Style::Application, None) => {
                (sequence / self.records_per_batch).wrapping_add(producer.into())
            }
            (Style::Probe, None) => producer.into(),
            (Style::Varied, None) => splitmix64((sequence / RECORDS_PER_RUN) ^ u64::from(producer)),
        };
        let stream = Stream {
            partition: (choice % u64::from(self.partitions.get())) as i32,
            producer,
        };
        Route { stream, key }
    }

    pub fn key(&self, route: Route, number: u64) -> Option<[u8; 8]> {
        match self.style {
            Style::Varied => Some(changing_key(route.stream, number).to_be_bytes()),
            Style::Application | Style::Probe => route.key,
        }
    }

    pub fn write(&self, id: RecordId, number: u64, value: &mut Vec<u8>) {
        self.generator.write(id.producer, id.sequence, value);
        value.extend(number.to_le_bytes());
    }

    /// Returns the identity and the number of a record, unless it is corrupt or in the wrong partition.
    fn read(&self, partition: i32, key: Option<&[u8]>, value: &[u8]) -> Option<(RecordId, u64)> {
        let (value, number) = value.split_last_chunk()?;
        let number = u64::from_le_bytes(*number);
        let id = self.generator.read(value)?;
        let route = self.route(id);
        let expected_key = self.key(route, number);
        let has_key = key == expected_key.as_ref().map(<[u8; 8]>::as_slice);
        (has_key && partition == route.stream.partition).then_some((id, number))
    }

    /// Notes every record of a batch in the ledger, and passes the intact ones to `on_record`.
    pub fn check(
        &self,
        batch: &ConsumedRecords,
        recorder: &mut ReadRecorder,
        ledger: &mut Ledger,
        mut on_record: impl FnMut(RecordId),
    ) {
        let partition = batch.partition;
        for record in &batch.records {
            let offset = record.offset(&batch.header);
            let value = record.value.as_deref().unwrap_or_default();
            let Some((id, number)) = self.read(partition, record.key.as_deref(), value) else {
                recorder.read_corrupt(partition, offset, ledger);
                continue;
            };
            let stream = Stream {
                partition,
                producer: id.producer,
            };
            recorder.read(stream, Mark { number, offset }, ledger);
            on_record(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use corelog_analysis::scenario::TopicSpec;

    use super::*;

    #[test]
    fn any_change_of_a_record_is_noticed() {
        let mut keyed = Scenario::probes(8);
        keyed.load.style = Style::Application;
        keyed.load.keys = 100;
        let varied = Scenario::crashes(TopicSpec {
            partitions: 4,
            ..TopicSpec::default()
        });
        for scenario in [keyed, varied, Scenario::probes(8)] {
            let format = RecordFormat::new(&scenario);
            let id = RecordId {
                producer: 5,
                sequence: 9,
            };
            let route = format.route(id);
            let partition = route.stream.partition;
            let key = format.key(route, 2);
            let key = key.as_ref().map(<[u8; 8]>::as_slice);
            let mut value = Vec::new();
            format.write(id, 2, &mut value);
            assert_eq!(format.read(partition, key, &value), Some((id, 2)));
            assert_eq!(format.read(partition + 1, key, &value), None);
            assert_eq!(format.read(partition, Some(b"other"), &value), None);
            for index in 0..value.len() {
                let mut changed = value.clone();
                changed[index] ^= 1;
                assert_ne!(format.read(partition, key, &changed), Some((id, 2)));
            }
        }
    }
}
