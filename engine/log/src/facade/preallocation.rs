//! Applies the grants of a [`PreallocationBudget`] to a log.

use super::Log;
use crate::{DiskQueue, PreallocationBudget};

impl PreallocationBudget {
    /// Recomputes the grant of `log`. Call it after each of the log's disk completions.
    pub fn update(&mut self, log: &mut Log) {
        log.writer.renew_grant(self, &log.store);
    }

    /// Makes `log` release its excess space, unless it is being written.
    pub fn reclaim(&mut self, log: &mut Log, queue: &mut dyn DiskQueue) {
        let has_excess = log.writer.renew_grant(self, &log.store);
        if has_excess
            && self.may_release()
            && log.writer.release_preallocation(&mut log.store, queue)
        {
            self.on_released();
        }
    }
}
