//! What is asked of a cluster.

use serde::Serialize;

use super::quantity::{Unit, grouped};

/// The largest record that the capacity model covers.
const RECORD_BYTES_MAX: f64 = 262_144.0;
/// Bounds within which every figure can be counted exactly enough.
const RECORDS_PER_S_MAX: f64 = 1e12;
/// Ten times as much again: whoever asks for more meant a share of a hundred.
const HEADROOM_MAX: f64 = 10.0;
/// Beyond this somebody has left out the unit.
const ACK_P99_S_MAX: f64 = 5.0;
const SECONDS_MAX: f64 = 100.0 * 366.0 * DAY_S;

/// A day in seconds; the peak comes once in each.
pub const DAY_S: f64 = 86_400.0;

/// A workload as a whole: what is published, kept and read. Bytes are those of records' values.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Demand {
    /// Records published per second outside the peak.
    pub steady_records_per_s: f64,
    /// Records published per second during the peak, of which there is one a day.
    pub peak_records_per_s: f64,
    /// How long the peak lasts.
    pub peak_s: f64,
    /// Bytes of a record.
    pub record_bytes: f64,
    /// How long records are kept.
    pub retention_s: f64,
    /// Copies of each record, each in a zone of its own.
    pub replicas: u32,
    /// Groups that read everything, each for itself.
    pub consumer_groups: u32,
    /// Records that each group reads per second during the peak.
    pub peak_consumed_records_per_s: f64,
    /// Records that each group reads per second afterwards, until it has caught up.
    pub catch_up_records_per_s: f64,
    /// Room that is left at the peak, as a share of it.
    pub headroom: f64,
    /// 99 of 100 acknowledgements have to come within this time.
    pub ack_p99_s: f64,
}

impl Default for Demand {
    fn default() -> Self {
        Self {
            steady_records_per_s: 1e6,
            peak_records_per_s: 3e6,
            peak_s: 900.0,
            record_bytes: 1_000.0,
            retention_s: DAY_S,
            replicas: 3,
            consumer_groups: 1,
            peak_consumed_records_per_s: 1e6,
            catch_up_records_per_s: 1.5e6,
            headroom: 0.5,
            ack_p99_s: 0.05,
        }
    }
}

impl Demand {
    /// Whether it makes sense.
    ///
    /// # Errors
    /// What does not, and what to change.
    pub fn check(&self) -> Result<(), String> {
        let rates = [
            ("the steady rate", self.steady_records_per_s, true),
            ("the rate of the peak", self.peak_records_per_s, true),
            (
                "what consumers read",
                self.peak_consumed_records_per_s,
                false,
            ),
            ("what consumers read", self.catch_up_records_per_s, false),
        ];
        for (what, rate, is_needed) in rates {
            if !(0.0..=RECORDS_PER_S_MAX).contains(&rate) || is_needed && rate == 0.0 {
                let above = if is_needed { "above 0 and " } else { "" };
                return Err(format!(
                    "{what}: give {above}at most 10^12 records per second"
                ));
            }
        }
        if self.peak_records_per_s < self.steady_records_per_s {
            return Err(format!(
                "the peak of {} records per second is below the steady rate of {}; without a peak give the same rate \
                 for both",
                grouped(self.peak_records_per_s),
                grouped(self.steady_records_per_s)
            ));
        }
        if !(1.0..=RECORD_BYTES_MAX).contains(&self.record_bytes) {
            return Err(format!(
                "a record of {}: the planner covers records of 1 byte to 256 KiB",
                Unit::Bytes.text(self.record_bytes)
            ));
        }
        if !(1.0..=SECONDS_MAX).contains(&self.retention_s) {
            return Err("the retention: give a second to a hundred years".to_owned());
        }
        if !(0.0..=DAY_S).contains(&self.peak_s) {
            return Err("the peak lasts at most a day: there is one each day".to_owned());
        }
        if !(1..=9).contains(&self.replicas) || self.consumer_groups > 1_000_000 {
            return Err("give 1 to 9 replicas and at most 1,000,000 groups".to_owned());
        }
        if !(0.0..=HEADROOM_MAX).contains(&self.headroom) {
            return Err("the headroom: give 0% to 1000% of the peak, such as 50%".to_owned());
        }
        if !(f64::MIN_POSITIVE..=ACK_P99_S_MAX).contains(&self.ack_p99_s) {
            return Err(
                "the target of acknowledgements: give a time of 5 seconds at most, such as 50ms"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Bytes published per second outside the peak.
    pub fn steady_bytes_per_s(&self) -> f64 {
        self.steady_records_per_s * self.record_bytes
    }

    /// Bytes published per second during the peak.
    pub fn peak_bytes_per_s(&self) -> f64 {
        self.peak_records_per_s * self.record_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonsense_is_refused_with_a_way_out() {
        let refusal = |change: fn(&mut Demand)| {
            let mut demand = Demand::default();
            change(&mut demand);
            demand.check().err().unwrap_or_default()
        };
        assert_eq!(refusal(|_| ()), "");
        assert!(refusal(|demand| demand.peak_records_per_s = 1.0).contains("same rate"));
        assert!(refusal(|demand| demand.record_bytes = 1e6).contains("256 KiB"));
        assert!(refusal(|demand| demand.steady_records_per_s = 0.0).contains("above 0"));
        assert!(refusal(|demand| demand.steady_records_per_s = f64::NAN).contains("above 0"));
        assert!(refusal(|demand| demand.replicas = 0).contains("replicas"));
        assert!(refusal(|demand| demand.peak_s = 1e6).contains("a day"));
        assert!(refusal(|demand| demand.headroom = -1.0).contains("50%"));
        assert!(refusal(|demand| demand.ack_p99_s = 0.0).contains("50ms"));
    }
}
