//! The workload requirements of a capacity plan.

use corelog_tuning::bounds::{require, require_range};
use corelog_tuning::quantity::{Unit, format_number};
use serde::Serialize;

/// The largest record that the capacity model covers.
const RECORD_BYTES_MAX: f64 = 262_144.0;
/// Keeps all derived values within sufficient floating-point precision.
const RECORDS_PER_S_MAX: f64 = 1e12;
/// 1000%. A larger value is probably a percentage without the `%` sign.
const HEADROOM_MAX: f64 = 10.0;
/// A larger value probably lacks its unit.
const ACK_P99_S_MAX: f64 = 5.0;
const SECONDS_MAX: f64 = 100.0 * 366.0 * DAY_S;

/// Seconds per day. The model assumes one peak per day.
pub const DAY_S: f64 = 86_400.0;

/// The publish, retention and consumption requirements of a cluster. Byte counts cover record
/// values only.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Demand {
    /// Records published per second outside the peak.
    pub steady_records_per_s: f64,
    /// Records published per second during the daily peak.
    pub peak_records_per_s: f64,
    /// Records per second of the busiest key during the peak, if known.
    pub key_records_per_s: Option<f64>,
    /// Peak duration, in seconds.
    pub peak_s: f64,
    /// Record size, in bytes.
    pub record_bytes: f64,
    /// Retention time, in seconds.
    pub retention_s: f64,
    /// Retention time on local disks in seconds, or `None` without tiered storage.
    pub local_retention_s: Option<f64>,
    /// The longest outage of the object store that the disks must absorb, in seconds.
    pub store_outage_s: f64,
    /// Replication factor. Each replica is in a separate zone.
    pub replicas: u32,
    /// The partition count, if it is already decided.
    pub partitions: Option<u32>,
    /// Number of consumer groups. Each group reads every record.
    pub consumer_groups: u32,
    /// Records that each group reads per second during the peak.
    pub peak_consumed_records_per_s: f64,
    /// Records that each group reads per second after the peak, until it has caught up.
    pub catch_up_records_per_s: f64,
    /// Spare capacity, as a fraction of the peak rate.
    pub headroom: f64,
    /// The p99 ack latency target, in seconds.
    pub ack_p99_s: f64,
}

impl Default for Demand {
    fn default() -> Self {
        Self {
            steady_records_per_s: 1e6,
            peak_records_per_s: 3e6,
            key_records_per_s: None,
            peak_s: 900.0,
            record_bytes: 1_000.0,
            retention_s: DAY_S,
            local_retention_s: None,
            store_outage_s: 6.0 * 3_600.0,
            replicas: 3,
            partitions: None,
            consumer_groups: 1,
            peak_consumed_records_per_s: 1e6,
            catch_up_records_per_s: 1.5e6,
            headroom: 0.5,
            ack_p99_s: 0.05,
        }
    }
}

impl Demand {
    /// Checks that all parameters are in range.
    ///
    /// # Errors
    /// Returns a message that names the invalid parameter and its valid range.
    pub fn validate(&self) -> Result<(), String> {
        let rates = [
            ("steady rate", self.steady_records_per_s, true),
            ("peak rate", self.peak_records_per_s, true),
            (
                "peak consumption rate",
                self.peak_consumed_records_per_s,
                false,
            ),
            ("catch-up rate", self.catch_up_records_per_s, false),
        ];
        for (name, rate, must_be_positive) in rates {
            if !(0.0..=RECORDS_PER_S_MAX).contains(&rate) || must_be_positive && rate == 0.0 {
                let lower_bound = if must_be_positive {
                    "greater than 0 and "
                } else {
                    ""
                };
                return Err(format!(
                    "invalid {name} {rate}: must be {lower_bound}at most 10^12 records per second"
                ));
            }
        }
        if self.peak_records_per_s < self.steady_records_per_s {
            return Err(format!(
                "peak rate of {} records per second is below the steady rate of {}; use the \
                 same rate for both if there is no peak",
                format_number(self.peak_records_per_s),
                format_number(self.steady_records_per_s)
            ));
        }
        let key_rate = self.key_records_per_s.unwrap_or(0.0);
        require(
            (0.0..=self.peak_records_per_s).contains(&key_rate),
            "the rate of one key",
            format_number(key_rate),
            "at most the peak rate",
        )?;
        if !(1.0..=RECORD_BYTES_MAX).contains(&self.record_bytes) {
            return Err(format!(
                "record size {} is outside the supported range of 1 byte to 256 KiB",
                Unit::Bytes.format(self.record_bytes)
            ));
        }
        require(
            (1.0..=SECONDS_MAX).contains(&self.retention_s),
            "retention",
            Unit::Seconds.format(self.retention_s),
            "between 1 second and 100 years",
        )?;
        let local_s = self.local_retention_s.unwrap_or(self.retention_s);
        require(
            (1.0..=self.retention_s).contains(&local_s),
            "local retention",
            Unit::Seconds.format(local_s),
            "between 1 second and the retention of both tiers",
        )?;
        require(
            (0.0..=SECONDS_MAX).contains(&self.store_outage_s),
            "store outage",
            Unit::Seconds.format(self.store_outage_s),
            "at most 100 years",
        )?;
        require(
            (0.0..=DAY_S).contains(&self.peak_s),
            "peak duration",
            Unit::Seconds.format(self.peak_s),
            "at most one day, because the peak recurs daily",
        )?;
        require_range("the number of replicas", self.replicas, 1..=9)?;
        require_range(
            "the number of partitions",
            self.partitions.unwrap_or(1),
            1..=1_000_000,
        )?;
        require_range("the number of groups", self.consumer_groups, 0..=1_000_000)?;
        require(
            (0.0..=HEADROOM_MAX).contains(&self.headroom),
            "headroom",
            format_number(self.headroom * 100.0) + "%",
            "between 0% and 1000% of the peak rate, such as 50%",
        )?;
        require(
            (f64::MIN_POSITIVE..=ACK_P99_S_MAX).contains(&self.ack_p99_s),
            "p99 ack latency target",
            Unit::Seconds.format(self.ack_p99_s),
            "greater than 0 and at most 5 seconds, such as 50ms",
        )
    }

    /// How often each record is uploaded to the object store, and read back for verification: 0 or 1.
    pub fn uploads(&self) -> f64 {
        f64::from(u8::from(self.local_retention_s.is_some()))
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
    fn invalid_demand_is_rejected_with_remedy() {
        let error_for = |change: fn(&mut Demand)| {
            let mut demand = Demand::default();
            change(&mut demand);
            demand.validate().err().unwrap_or_default()
        };
        assert_eq!(error_for(|_| ()), "");
        assert!(error_for(|demand| demand.peak_records_per_s = 1.0).contains("same rate"));
        assert!(error_for(|demand| demand.record_bytes = 1e6).contains("256 KiB"));
        assert!(error_for(|demand| demand.steady_records_per_s = 0.0).contains("greater than 0"));
        assert!(
            error_for(|demand| demand.steady_records_per_s = f64::NAN).contains("greater than 0")
        );
        assert!(error_for(|demand| demand.replicas = 0).contains("replicas"));
        assert!(error_for(|demand| demand.peak_s = 1e6).contains("one day"));
        assert!(error_for(|demand| demand.headroom = -1.0).contains("50%"));
        assert!(error_for(|demand| demand.ack_p99_s = 0.0).contains("50ms"));
    }
}
