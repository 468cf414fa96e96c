//! The order in which a core runs its ready tasks.
//!
//! With one active tenant, tasks run in FIFO order. With several, each reactor iteration runs the
//! system tasks first, and then the tasks of tenants for one time slice, weighted by CPU time.
//!
//! Invariants:
//! 1. An iteration runs only tasks that were ready at its start, and at least one if there is any. It runs a task
//!    again only after [`RunQueue::resume_last`].
//! 2. System tasks run in FIFO order, and cannot reduce the tenants' part of an iteration below half
//!    unless [`TASKS_PER_ITERATION`] ends it or a tenant with credit was served.
//! 3. Every task has a time slice and every iteration a time limit, even without contention, because
//!    the core notices another tenant only between iterations.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::queue::ACCOUNTS_MAX;
use super::{Contention, FairQueue, QueueUsage, Share};
use crate::ids::TenantId;
use crate::time::Monotonic;

/// Maximum tasks that run from each of the two queues before the reactor checks for completions.
const TASKS_PER_ITERATION: usize = 64;

/// The time slice of tenants under contention, in nanoseconds. A request waits for about one slice
/// per I/O operation, and each slice costs at most one system call.
const SLICE_NS: u64 = 100_000;

/// The time slice of tasks that run in FIFO order, in nanoseconds. It is long enough for many pipelined publishes.
const FIFO_SLICE_NS: u64 = 1_000_000;

/// An iteration starts no task in FIFO order once it has taken this long, in nanoseconds.
const FIFO_ITERATION_NS: u64 = 10_000_000;

/// CPU time that a tenant can save, in nanoseconds. It must cover the share that the tenant
/// misses while all its requests wait for a disk write.
const CREDIT_NS: u64 = 20_000_000;

/// How long a tenant counts as a user of the core, in milliseconds. Time slices make group commits
/// smaller, so an occasional request, such as a metrics scrape, must not enable them for long.
const ACTIVE_MS: u64 = 100;

/// How long a task may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeSlice {
    /// The time at which the task starts, in nanoseconds.
    pub start_ns: u64,
    /// The time at which the task should yield, in nanoseconds.
    pub end_ns: u64,
    /// Whether the task competes with those of other tenants.
    pub is_contended: bool,
}

/// The ready foreground tasks of one core. Times are on the monotonic clock, in nanoseconds.
#[derive(Debug)]
pub struct RunQueue<T> {
    /// Tasks woken since the iteration started.
    woken: VecDeque<T>,
    fifo: VecDeque<T>,
    tenants: FairQueue<T>,
    /// CPU time that quotas have not collected yet.
    uncollected_ns: BTreeMap<TenantId, u64>,
    unbooked: Option<Unbooked>,
    contention: Contention<ACTIVE_MS>,
    now_ns: u64,
    iteration: Iteration,
}

/// The time of consecutive tasks of one tenant that is not in its accounts yet.
#[derive(Debug)]
struct Unbooked {
    share: Share,
    total_ns: u64,
    /// The part that counts for the CPU quota.
    quota_ns: u64,
}

#[derive(Debug, Default)]
struct Iteration {
    is_contended: bool,
    start_ns: u64,
    fifo_tasks: usize,
    tenant_tasks: usize,
    /// Set when the first task is taken from the tenants' queue.
    end_ns: Option<u64>,
    /// A tenant below its share ran. Its I/O is submitted before tenants without credit run.
    has_used_credit: bool,
}

impl<T> Default for RunQueue<T> {
    fn default() -> Self {
        Self {
            woken: VecDeque::new(),
            fifo: VecDeque::new(),
            tenants: FairQueue::new(CREDIT_NS),
            uncollected_ns: BTreeMap::new(),
            unbooked: None,
            contention: Contention::default(),
            now_ns: 0,
            iteration: Iteration::default(),
        }
    }
}

impl<T> RunQueue<T> {
    /// Queues a task for the next iteration.
    pub fn push(&mut self, task: T) {
        self.woken.push_back(task);
    }

    /// Whether more tasks follow the running one in this iteration, in FIFO order.
    pub fn has_followers(&self) -> bool {
        !self.fifo.is_empty() && !self.iteration.is_contended
    }

    /// Moves the task that was queued last to the end of this iteration.
    pub fn resume_last(&mut self) {
        if let Some(task) = self.woken.pop_back() {
            self.fifo.push_back(task);
        }
    }

    /// Whether no task is ready.
    pub fn is_empty(&self) -> bool {
        self.woken.is_empty() && self.fifo.is_empty() && self.tenants.is_empty()
    }

    /// Removes any task, for shutdown.
    pub fn pop_any(&mut self) -> Option<T> {
        let task = self.fifo.pop_front().or_else(|| self.tenants.pop());
        task.or_else(|| self.woken.pop_front())
    }

    /// Starts a reactor iteration.
    pub fn start_iteration(&mut self, now_ns: u64, owner: impl Fn(&T) -> Share) {
        self.book();
        self.now_ns = now_ns;
        let now = self.now();
        for task in &self.woken {
            self.contention.record(owner(task), now);
        }
        let is_contended = self.contention.is_contended(self.now());
        if is_contended && !self.iteration.is_contended {
            // The backlog of the first tenant must not stay ahead of the second.
            self.fifo.append(&mut self.woken);
            core::mem::swap(&mut self.fifo, &mut self.woken);
        }
        self.iteration = Iteration {
            is_contended,
            start_ns: now_ns,
            ..Iteration::default()
        };
        if !is_contended {
            if !self.tenants.is_empty() {
                self.fifo.extend(core::iter::from_fn(|| self.tenants.pop()));
            }
            if self.fifo.is_empty() {
                return core::mem::swap(&mut self.fifo, &mut self.woken);
            }
            return self.fifo.append(&mut self.woken);
        }
        for task in self.woken.drain(..) {
            match owner(&task) {
                Share::SYSTEM => self.fifo.push_back(task),
                share => self.tenants.push_back(share.tenant, task),
            }
        }
    }

    /// The next task of the iteration, and its time slice. The caller runs it and then calls [`Self::finish`].
    pub fn pop(&mut self) -> Option<(T, TimeSlice)> {
        let iteration = &mut self.iteration;
        let now_ns = self.now_ns;
        let elapsed_ns = now_ns - iteration.start_ns;
        if iteration.fifo_tasks < TASKS_PER_ITERATION
            && elapsed_ns < FIFO_ITERATION_NS
            && let Some(task) = self.fifo.pop_front()
        {
            iteration.fifo_tasks += 1;
            let slice = TimeSlice {
                start_ns: now_ns,
                end_ns: now_ns + FIFO_SLICE_NS,
                is_contended: false,
            };
            return Some((task, slice));
        }
        let end_ns = *iteration
            .end_ns
            .get_or_insert(now_ns + elapsed_ns.max(SLICE_NS));
        if now_ns >= end_ns || iteration.tenant_tasks == TASKS_PER_ITERATION {
            return None;
        }
        iteration.tenant_tasks += 1;
        let task = if iteration.has_used_credit {
            self.tenants.pop_with_credit()
        } else {
            self.tenants.pop()
        };
        let slice = TimeSlice {
            start_ns: now_ns,
            end_ns: now_ns + SLICE_NS,
            is_contended: true,
        };
        Some((task?, slice))
    }

    /// Charges the task that just ran to `share` and, if `counts_for_quota`, to its CPU quota.
    pub fn finish(&mut self, share: Share, counts_for_quota: bool, now_ns: u64) {
        let elapsed_ns = now_ns.saturating_sub(self.now_ns);
        self.now_ns += elapsed_ns;
        if share == Share::SYSTEM {
            return;
        }
        let quota_ns = if counts_for_quota { elapsed_ns } else { 0 };
        if let Some(unbooked) = &mut self.unbooked
            && unbooked.share == share
        {
            unbooked.total_ns += elapsed_ns;
            unbooked.quota_ns += quota_ns;
            return;
        }
        self.book();
        self.unbooked = Some(Unbooked {
            share,
            total_ns: elapsed_ns,
            quota_ns,
        });
        // The charge decides which task is next.
        if self.iteration.is_contended {
            self.book();
        }
    }

    fn book(&mut self) {
        let Some(Unbooked {
            share,
            total_ns,
            quota_ns,
        }) = self.unbooked.take()
        else {
            return;
        };
        if self.record_activity(share) {
            self.iteration.has_used_credit |= self.tenants.charge(share, total_ns);
        } else {
            self.tenants.record(share.tenant, total_ns);
        }
        if quota_ns > 0 {
            if self.uncollected_ns.len() >= ACCOUNTS_MAX {
                self.uncollected_ns.clear();
            }
            *self.uncollected_ns.entry(share.tenant).or_default() += quota_ns;
        }
    }

    /// Records that a tenant uses the core. Returns whether this iteration is under contention.
    pub fn record_activity(&mut self, share: Share) -> bool {
        self.contention.record(share, self.now());
        self.iteration.is_contended
    }

    /// The time that counts for a tenant's CPU quota since the previous call.
    pub fn take_cpu_ns(&mut self, tenant: TenantId) -> u64 {
        self.book();
        self.uncollected_ns
            .get_mut(&tenant)
            .map_or(0, core::mem::take)
    }

    /// See [`FairQueue::usage`].
    pub fn usage(&mut self) -> Vec<QueueUsage> {
        self.book();
        self.tenants.usage().collect()
    }

    fn now(&self) -> Monotonic {
        Monotonic(self.now_ns / 1_000)
    }
}
