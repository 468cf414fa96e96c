//! The search for the highest rate that meets the latency target.
//!
//! The search raises the rate until a run misses the target, or lowers it until a run meets the
//! target, and then bisects. A disk stall in a single run lowers the result by only a few percent.

use corelog_tuning::calibration::{Calibration, Run};

/// The search ends when the ratio of the failing rate to the passing rate is at most this.
const RESOLUTION: f64 = 1.06;
/// The initial step factor. It is squared for each further step in the same direction.
const STEP: f64 = 1.1;
/// The maximum step factor.
const STEP_MAX: f64 = 2.0;
/// The starting rate, as a fraction of the closed-loop throughput.
const SATURATION_FRACTION: f64 = 0.95;
/// Maximum number of runs per search.
const RUNS_MAX: usize = 14;
/// A run is disturbed if other processes use more than this fraction of total CPU time.
const FOREIGN_CPU_MAX: f64 = 0.1;
/// The fraction of disturbed runs above which a warning is reported.
const DISTURBED_FRACTION_MAX: f64 = 0.25;
/// Maximum number of disturbed runs to retry. After that, the interference is assumed to persist
/// and disturbed runs count.
const RETRIES_MAX: usize = 2;

/// The next step of a rate search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum NextRun {
    /// A closed-loop run, bounded only by the in-flight limit.
    Saturated,
    /// An open-loop run at the given number of records per second.
    Scheduled(f64),
    /// The search is complete.
    Done,
}

/// Selects the next step from the runs of the current search. `start` is the result of an earlier
/// search, in records per second.
pub fn next_run(start: Option<f64>, runs: &[Run], target_ack_p99_us: u64) -> NextRun {
    if runs.len() >= RUNS_MAX {
        return NextRun::Done;
    }
    let mut counted = counted_runs(runs);
    let saturated = counted.next_if(|run| run.scheduled_records_per_s <= 0.0);
    let start = start.or(saturated.map(|run| run.records_per_s * SATURATION_FRACTION));
    let Some(start) = start.filter(|start| *start >= 1.0) else {
        return NextRun::Saturated;
    };
    let mut passed: Option<f64> = None;
    let mut failed: Option<&Run> = None;
    let mut step = 1.0;
    for run in counted {
        if meets_target(run, target_ack_p99_us) {
            passed = Some(run.scheduled_records_per_s)
        } else {
            failed = Some(run)
        }
        step = if step == 1.0 { STEP } else { step * step };
        step = step.min(STEP_MAX);
    }
    match (passed, failed.map(|run| run.scheduled_records_per_s)) {
        (None, None) => NextRun::Scheduled(start),
        (Some(passed), None) => NextRun::Scheduled(passed * step),
        (None, Some(rate)) => {
            // The throughput achieved under overload approximates the sustainable rate.
            let achieved = failed.map_or(0.0, |run| run.records_per_s) * SATURATION_FRACTION;
            NextRun::Scheduled(achieved.clamp(rate / STEP_MAX, rate / step))
        }
        (Some(passed), Some(failed)) if failed <= passed * RESOLUTION => NextRun::Done,
        (Some(passed), Some(failed)) => NextRun::Scheduled((passed * failed).sqrt()),
    }
}

/// Returns the run with the highest offered rate that met the target, if any.
pub fn best_run(runs: &[Run], target_ack_p99_us: u64) -> Option<&Run> {
    counted_runs(runs)
        .filter(|run| run.scheduled_records_per_s > 0.0 && meets_target(run, target_ack_p99_us))
        .max_by(|left, right| {
            let rate = |run: &Run| run.scheduled_records_per_s;
            rate(left).total_cmp(&rate(right))
        })
}

/// Whether the offered rate was sustained. Unsent records count as errors and send delays as
/// latency, so throughput needs no separate check.
fn meets_target(run: &Run, target_ack_p99_us: u64) -> bool {
    run.errors == 0 && run.ack_p99_us <= target_ack_p99_us
}

/// Whether other processes used enough CPU time to make the run unreliable.
pub fn is_disturbed(run: &Run) -> bool {
    run.utilization.others > FOREIGN_CPU_MAX
}

/// Returns a warning that the results understate capacity if many runs were disturbed.
pub fn disturbance_warning(calibration: &Calibration) -> Option<String> {
    let runs = || calibration.cells.iter().flat_map(|cell| &cell.runs);
    let total = runs().count();
    let disturbed = runs().filter(|run| is_disturbed(run)).count();
    let fraction = disturbed as f64 / total.max(1) as f64;
    (fraction > DISTURBED_FRACTION_MAX).then(|| {
        format!(
            "other processes disturbed {disturbed} of {total} runs, so the results \
             understate this machine's capacity; recalibrate when it is idle"
        )
    })
}

/// Iterates over the runs, skipping disturbed runs that were retried.
fn counted_runs(runs: &[Run]) -> std::iter::Peekable<impl Iterator<Item = &Run>> {
    let mut retries = 0;
    let counts = move |run: &&Run| {
        let is_discarded = is_disturbed(run) && retries < RETRIES_MAX;
        retries += usize::from(is_discarded);
        !is_discarded
    };
    runs.iter().filter(counts).peekable()
}
