//! Measures the stalls of one core and the losses of its links ([`corelog_engine::vitals`]).

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::vitals::{SAMPLE_INTERVAL_MS, Sample};
use corelog_runtime::clock::{Stopwatch, thread_cpu_ns};
use corelog_runtime::sleep;

use super::Shard;
use crate::mesh::ToSupport;

const TICK_MS: u32 = 100;

/// A core that is late although it has run for one part in this many is busy, not stalled. Its work would make any
/// other broker just as late.
const BUSY_DIVISOR: u64 = 8;

impl Shard {
    /// Sends samples to the support thread until that exits.
    pub(crate) async fn report_vitals(self: Rc<Self>) {
        loop {
            let interval = Stopwatch::start();
            let mut stall_ms = 0;
            while interval.elapsed_ms() < SAMPLE_INTERVAL_MS {
                let tick = Stopwatch::start();
                let cpu_ns = thread_cpu_ns();
                sleep(Duration::from_millis(TICK_MS.into())).await;
                let busy_ms = thread_cpu_ns().saturating_sub(cpu_ns) * BUSY_DIVISOR / 1_000_000;
                let late_ms = tick.elapsed_ms().saturating_sub(TICK_MS);
                stall_ms = late_ms.saturating_sub(busy_ms as u32).max(stall_ms);
            }
            let links = self.links.take_segments();
            let message = ToSupport::Vitals(self.core(), Sample { stall_ms, links });
            if self.context.support.send(message).await.is_err() {
                return;
            }
        }
    }
}
