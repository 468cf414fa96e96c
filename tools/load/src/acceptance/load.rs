//! The work of one generator thread in an acceptance run: a producer and a member of the group.

use std::num::NonZeroU32;

use corelog_analysis::acceptance::{KEYS, PARTITIONS, Phase, PhaseKind, Plan, RECORD_BYTES};
use corelog_client::batch::partition_for_key;
use corelog_tools::Error;
use corelog_tuning::workload::{RecordGenerator, RecordId};
use serde::{Deserialize, Serialize};

use super::consumer::Member;
use super::producer::Publisher;
use crate::generators::workers::{Load, Worker};
use crate::schedule::Schedule;

const PARTITION_COUNT: NonZeroU32 = NonZeroU32::new(PARTITIONS).expect("the topic has partitions");

/// The job of the generators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VerifiedLoad {
    /// The name of the topic and of the group.
    pub topic: String,
    pub plan: Plan,
}

impl Load for VerifiedLoad {
    const NAME: &'static str = "acceptance";

    fn validate(&self) -> Result<f64, String> {
        self.plan.validate().map(|()| self.plan.seconds())
    }

    async fn run(&self, worker: &Worker) -> Result<(), Error> {
        let publisher = Publisher::connect(self, worker).await?;
        // A group has no use for more members than partitions.
        if !worker
            .index
            .is_multiple_of(worker.share.total_threads.div_ceil(PARTITIONS))
        {
            return publisher.run().await;
        }
        let member = Box::pin(Member::join(self, worker)).await?;
        tokio::try_join!(Box::pin(publisher.run()), Box::pin(member.run()))?;
        Ok(())
    }
}

/// The send times of one producer.
pub struct Timetable {
    phases: Vec<Phase>,
    schedule: Schedule,
}

impl Timetable {
    /// Schedules the records of the first `end_s` seconds.
    pub fn new(plan: &Plan, producer: u32, producers: u32, end_s: f64) -> Self {
        let mut phases = plan.phases();
        phases.retain(|phase| phase.start_s < end_s);
        let mut schedule = Schedule::new(producer, producers);
        for (index, phase) in phases.iter().enumerate() {
            schedule.set_rate(
                index,
                phase.start_s,
                Some(phase.records_per_s / f64::from(producers)),
                0,
            );
        }
        schedule.set_rate(phases.len(), end_s.min(plan.seconds()), Some(0.0), 0);
        Self { phases, schedule }
    }

    /// The number of records.
    pub fn records(&self) -> u64 {
        self.schedule.due_by(f64::MAX)
    }

    /// The phase of a record and the microseconds since its send time, if it is due by `now_s`.
    pub fn age(&self, sequence: u64, now_s: f64) -> Option<(PhaseKind, u64)> {
        let due = self
            .schedule
            .send_time(sequence)
            .filter(|due| due.at_s <= now_s)?;
        Some((
            self.phases.get(due.phase)?.kind,
            ((now_s - due.at_s) * 1e6) as u64,
        ))
    }
}

/// Self-identifying records that end with their number in the stream.
pub struct RecordFormat(RecordGenerator);

impl RecordFormat {
    pub fn new() -> Self {
        Self(RecordGenerator::new(
            RECORD_BYTES - size_of::<u64>(),
            KEYS,
            0.0,
        ))
    }

    /// The key of a record, and the partition of that key.
    pub fn route(&self, id: RecordId) -> ([u8; 8], i32) {
        let key = self.0.key(id.producer, id.sequence).unwrap_or_default();
        (key, partition_for_key(&key, PARTITION_COUNT).cast_signed())
    }

    pub fn write(&self, id: RecordId, number: u64, value: &mut Vec<u8>) {
        self.0.write(id.producer, id.sequence, value);
        value.extend(number.to_le_bytes());
    }

    /// Returns the identity and the number of a record, unless it is corrupt or in the wrong partition.
    pub fn read(&self, partition: i32, key: &[u8], value: &[u8]) -> Option<(RecordId, u64)> {
        let (value, number) = value.split_last_chunk()?;
        let id = self.0.read(value)?;
        let (expected_key, expected_partition) = self.route(id);
        (key == expected_key && partition == expected_partition)
            .then_some((id, u64::from_le_bytes(*number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_of_a_record_is_noticed() {
        let format = RecordFormat::new();
        let mut value = Vec::new();
        let id = RecordId {
            producer: 5,
            sequence: 9,
        };
        let (key, partition) = format.route(id);
        format.write(id, 2, &mut value);
        assert_eq!(format.read(partition, &key, &value), Some((id, 2)));
        assert_eq!(format.read(partition + 1, &key, &value), None);
        assert_eq!(format.read(partition, b"other", &value), None);
        for index in 0..RECORD_BYTES {
            let mut changed = value.clone();
            changed[index] ^= 1;
            assert_ne!(format.read(partition, &key, &changed), Some((id, 2)));
        }
    }

    #[test]
    fn late_record_keeps_its_phase_and_send_time() {
        let plan = Plan {
            rate_scale: 1.0,
            time_scale: 1.0,
            stops_zone: false,
        };
        let timetable = Timetable::new(&plan, 9, 10, 331.0);
        assert_eq!(timetable.records(), 33_300_000);
        assert_eq!(timetable.age(32_999_999, 329.0), None);
        assert_eq!(
            timetable.age(32_999_999, 340.0),
            Some((PhaseKind::Steady, 10_000_000))
        );
        assert_eq!(timetable.age(timetable.records(), 340.0), None);
    }
}
