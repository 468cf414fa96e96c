//! Checks the invariants of a core's subsystems between steps ([`crate::invariants`]).
//!
//! Invariants:
//! 1. The memory budget covers the caches, the queued appends and the reads in flight. The shard reserves the rest.

use super::CoreState;
use crate::invariants::{CheckSchedule, Checker, invariant};

/// When a core checks its invariants.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checks {
    subsystems: CheckSchedule,
    /// Counts only the steps that change the image.
    image: CheckSchedule,
}

impl CoreState {
    /// Changes after which steps the core checks its invariants.
    pub fn set_check_schedule(&mut self, schedule: CheckSchedule) {
        self.checks = Checks {
            subsystems: schedule,
            image: schedule,
        };
    }

    /// Runs the checks that are due at the end of a step.
    pub(super) fn run_checks(&mut self, has_image_changed: bool) {
        let Checks { subsystems, image } = self.checks;
        if has_image_changed {
            self.checks.image =
                image.after_step(|checker| self.env.image.check_invariants(checker));
        }
        self.checks.subsystems = subsystems.after_step(|checker| self.check_invariants(checker));
    }

    fn check_invariants(&self, checker: &mut Checker) {
        let env = &self.env;
        let resources = &self.resources;
        let subsystems = &self.subsystems;
        let partitions = &subsystems.partitions;
        resources.scheduler.check_invariants();
        partitions.check_invariants(env, resources, checker);
        subsystems.journal.check_invariants(checker);
        subsystems.producers.check_invariants(checker);
        subsystems
            .cache
            .check_invariants(env.settings.tail_cache_bytes, checker);
        subsystems.fetches.check_invariants(partitions, checker);
        subsystems
            .coordinators
            .check_invariants(partitions, checker);
        subsystems.shares.check_invariants(partitions, checker);
        subsystems.catalogs.check_invariants(partitions, checker);
        subsystems
            .transactions
            .check_invariants(partitions, checker);
        subsystems.tier.check_invariants(checker);

        let holdings = [
            self.tail_cache_bytes(),
            self.readahead_bytes(),
            partitions.reserved_bytes(),
            subsystems.fetches.reserved_bytes(),
            resources
                .peer_reads
                .charged_bytes(&env.settings.replication),
        ];
        let used_bytes = resources.memory.budget.used_bytes();
        invariant!(
            1,
            holdings.iter().sum::<usize>() <= used_bytes,
            "{used_bytes} bytes are reserved for {holdings:?}"
        );
    }
}
