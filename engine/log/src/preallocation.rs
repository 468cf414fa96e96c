//! The budget for disk space that the logs of one core allocate ahead of their data.
//!
//! A log's demand follows its recent write rate. If total demand exceeds the limit, each log is granted a
//! proportional share. A log that holds more than twice its grant truncates its active segment. This one
//! rule covers idle logs, a limit lowered by disk pressure, and space left by an earlier process.
//!
//! Every log may keep its smallest extension ([`LogSettings::extend_bytes`](super::LogSettings)) outside
//! the budget, so that occasional small writes do not alternate between extending and truncating.
//!
//! Invariants:
//! 1. A log is charged the larger of its grant and the space it holds. No grant raises the sum of the
//!    charges above the limit.
//! 2. A release removes only bytes past the log end. Recovery treats zeros and missing bytes alike, so it
//!    does not matter whether the truncation survives a crash.
//! 3. `total_demand` and `total_charge` are the sums over all accounts.

use alloc::vec::Vec;

use corelog_base::ids::PartitionId;
use corelog_base::invariants::{Checker, invariant, invariant_eq};
use corelog_base::partition_map::PartitionMap;
use corelog_base::time::Monotonic;

/// A log's demand is this multiple of the bytes it appended in the current and previous window.
const DEMAND_FACTOR: u64 = 4;

/// Maximum releases per maintenance round. Each one syncs a file and competes with publishes.
const RELEASES_PER_ROUND_MAX: usize = 64;

/// Settings of a [`PreallocationBudget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreallocationSettings {
    /// Bytes that all logs of the core may preallocate together.
    pub limit_bytes: u64,
    /// Window over which write rates are measured, in milliseconds. A log is idle after a whole window
    /// without appends.
    pub window_ms: u64,
}

impl Default for PreallocationSettings {
    fn default() -> Self {
        Self {
            limit_bytes: 2 << 30,
            window_ms: 5_000,
        }
    }
}

/// The inputs to the grant of one log, in bytes.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Appended since the previous grant.
    pub appended: u64,
    /// The most that the log would hold without a limit.
    pub useful: u64,
    /// Preallocated space, or zero if it is within the minimum that every log may keep.
    pub held: u64,
}

/// Per-log accounting, in bytes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Account {
    /// Appended in the current and the previous window.
    appended: [u64; 2],
    demand: u64,
    charge: u64,
    held: u64,
}

/// Divides a limit on preallocated disk space among the logs of one core.
#[derive(Debug)]
pub struct PreallocationBudget {
    settings: PreallocationSettings,
    /// Only logs that hold space or appended recently.
    accounts: PartitionMap<Account>,
    total_demand: u64,
    total_charge: u64,
    window_end: Monotonic,
    releases_left: usize,
}

impl PreallocationBudget {
    /// Creates an unused budget.
    pub fn new(settings: PreallocationSettings) -> Self {
        Self {
            settings,
            accounts: PartitionMap::default(),
            total_demand: 0,
            total_charge: 0,
            window_end: Monotonic::default(),
            releases_left: 0,
        }
    }

    /// Changes the limit. Later maintenance rounds release any excess.
    pub fn set_limit(&mut self, limit_bytes: u64) {
        self.settings.limit_bytes = limit_bytes;
    }

    /// Preallocated bytes that count against the budget.
    pub fn held_bytes(&self) -> u64 {
        self.accounts.iter().map(|(_, account)| account.held).sum()
    }

    /// Updates the account of a log and returns its grant in bytes.
    pub(super) fn grant(&mut self, partition: PartitionId, usage: &Usage) -> u64 {
        let account = self.accounts.get_or_default(partition);
        let other_demand = self.total_demand - account.demand;
        let other_charge = self.total_charge - account.charge;
        account.appended[0] += usage.appended;
        let appended: u64 = account.appended.iter().sum();
        account.demand = (DEMAND_FACTOR * appended).min(usage.useful);
        self.total_demand = other_demand + account.demand;

        let limit = self.settings.limit_bytes;
        let share = match self.total_demand {
            total if total <= limit => account.demand,
            total => (u128::from(limit) * u128::from(account.demand) / u128::from(total)) as u64,
        };
        let grant = share.min(limit.saturating_sub(other_charge));
        account.held = usage.held;
        account.charge = account.held.max(grant);
        self.total_charge = other_charge + account.charge;
        assert!(
            account.charge == account.held || self.total_charge <= limit,
            "invariant 1: grant exceeds the preallocation limit"
        );
        grant
    }

    /// Removes the account of a log that is closed or deleted.
    pub fn remove(&mut self, partition: PartitionId) {
        if let Some(account) = self.accounts.remove(&partition) {
            self.total_demand -= account.demand;
            self.total_charge -= account.charge;
        }
    }

    /// Starts a maintenance round and returns the logs to pass to [`PreallocationBudget::reclaim`].
    pub fn start_round(&mut self, now: Monotonic) -> Vec<PartitionId> {
        self.releases_left = RELEASES_PER_ROUND_MAX;
        self.accounts
            .retain(|_, account| *account != Account::default());
        if now >= self.window_end {
            self.window_end = now.plus_ms(self.settings.window_ms);
            self.accounts
                .update(.., |_, account| account.appended = [0, account.appended[0]]);
        }
        self.accounts.iter().map(|(id, _)| id).collect()
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.accounts.check_invariants();
        let mut demand = 0;
        let mut charge = 0;
        for (partition, account) in checker.walk(self.accounts.iter()) {
            invariant!(
                1,
                account.held <= account.charge,
                "partition {partition} has {account:?}"
            );
            demand += account.demand;
            charge += account.charge;
        }
        invariant_eq!(3, self.total_demand, demand);
        invariant_eq!(3, self.total_charge, charge);
    }

    /// Whether the current round permits another release.
    pub(super) fn may_release(&self) -> bool {
        self.releases_left > 0
    }

    pub(super) fn on_released(&mut self) {
        self.releases_left -= 1;
    }
}
