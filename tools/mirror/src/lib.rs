//! An asynchronous copy of topics in a second cluster (`docs/mirror.md`).
//!
//! The mirror reads the source like a `read_committed` consumer, so no acknowledgment in the source waits for it. All of its
//! state is in the two clusters.
//!
//! Invariants:
//! 1. A record has the same offset, timestamp and message id in both clusters.
//! 2. The mirror changes only topics whose `corelog.mirror.source` is the id of the source topic.
//! 3. A mirrored group offset is never ahead of the source's offset or of the mirrored records.
//! 4. A record is copied only once the mirror has no more candidate partitioners than the source had after it stored the record.
// The futures of the mirror wrap the deeply nested ones of the client.
#![recursion_limit = "256"]

mod cluster;
mod comparison;
mod conversion;
mod error;
mod groups;
mod metrics;
pub mod promotion;
mod readahead;
mod records;
pub mod status;
pub mod stranded;
mod topics;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, LocalSet};
use tokio::time::sleep;

pub use self::cluster::{Cluster, PROMOTIONS_TOPIC, Selection};
use self::cluster::{Role, Topic};
pub use self::error::{MirrorError, SameCluster};
use self::metrics::Metrics;

/// A partition, by the name that its topic has in both clusters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PartitionKey {
    topic: String,
    partition: i32,
}

impl PartitionKey {
    fn new(topic: &str, partition: i32) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
        }
    }
}

/// What a mirror copies.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The topics.
    pub topics: Selection,
    /// The groups whose offsets and settings are copied.
    pub groups: Selection,
    /// The topic settings that are copied.
    pub settings: Selection,
}

/// The differences between the clusters that do not prevent a switchover.
#[derive(Clone, Copy, Debug)]
pub struct Accepted {
    /// The target has deleted records that the source retains.
    pub deleted: bool,
    /// A share group may receive a message again that it has skipped.
    pub repeats: bool,
    /// Groups have the work that [`stranded::describe`] reports.
    pub stranded: bool,
}

/// A source topic and its mirror.
#[derive(Debug)]
struct Pair {
    source: Topic,
    target: Topic,
}

/// The mirrored topics, as described in one round.
#[derive(Debug, Default)]
struct Plan {
    round: u64,
    pairs: BTreeMap<String, Pair>,
}

/// The copy from one cluster to another.
pub struct Mirror {
    source: Cluster,
    target: Cluster,
    scope: Scope,
    plan: RefCell<Rc<Plan>>,
    metrics: Metrics,
    /// The current error of each topic, partition or group, so that it is reported once.
    problems: RefCell<BTreeMap<String, String>>,
    on_note: Box<dyn Fn(&str)>,
}

impl Mirror {
    /// Creates a mirror. It calls `on_note` with a line of text for each new or resolved problem, and each created topic.
    ///
    /// # Errors
    /// If both are the same cluster.
    pub fn new(
        source: Cluster,
        target: Cluster,
        scope: Scope,
        on_note: impl Fn(&str) + 'static,
    ) -> Result<Self, SameCluster> {
        if source.id() == target.id() {
            return Err(SameCluster);
        }
        Ok(Self {
            source,
            target,
            scope,
            plan: RefCell::default(),
            metrics: Metrics::default(),
            problems: RefCell::default(),
            on_note: Box::new(on_note),
        })
    }

    /// The metrics, which [`Self::run`] updates.
    pub fn registry(&self) -> prometheus_client::registry::Registry {
        self.metrics.registry()
    }

    /// Copies until the future is dropped. Topics, settings and groups are compared every `interval`.
    pub async fn run(self, interval: Duration) {
        let mirror = Rc::new(self);
        let topics = async {
            let mut copiers = BTreeMap::new();
            loop {
                // Created first, so that the mirrors cannot use up the quota that a promotion needs.
                let created = promotion::create_history(&mirror.target).await;
                mirror.track("promotions", created);
                let refreshed = mirror.refresh().await;
                mirror.track("topics", refreshed);
                mirror.start_copiers(&mut copiers);
                sleep(interval).await;
            }
        };
        let groups = async {
            let mut copied = groups::Copied::default();
            loop {
                sleep(interval).await;
                let synced = groups::sync(&mirror, &mut copied).await;
                mirror.track("groups", synced);
            }
        };
        let both = async {
            tokio::select! {
                () = topics => {}
                () = groups => {}
            }
        };
        LocalSet::new().run_until(both).await;
    }

    /// Starts a task for each source broker that leads a mirrored partition.
    fn start_copiers(self: &Rc<Self>, copiers: &mut BTreeMap<String, JoinHandle<()>>) {
        copiers.retain(|_, task| !task.is_finished());
        let plan = self.plan();
        let partitions = plan.pairs.values().flat_map(|pair| &pair.source.partitions);
        for leader in partitions.flatten().map(|partition| &partition.leader) {
            if !copiers.contains_key(leader) {
                let copier = records::Copier::new(self.clone(), leader.clone());
                copiers.insert(leader.clone(), tokio::task::spawn_local(copier.run()));
            }
        }
    }

    fn plan(&self) -> Rc<Plan> {
        self.plan.borrow().clone()
    }

    /// Describes the selected topics of the target and then of the source. In this order, a mirror is never ahead.
    async fn describe(&self) -> Result<(cluster::Topics, cluster::Topics), MirrorError> {
        let targets = self.target.describe(&self.scope.topics).await?;
        Ok((self.source.describe(&self.scope.topics).await?, targets))
    }

    /// Creates and updates the mirrored topics, and replaces the plan.
    async fn refresh(&self) -> Result<(), MirrorError> {
        let (sources, mut targets) = self.describe().await?;
        let mut pairs = BTreeMap::new();
        let names = BTreeSet::from_iter(sources.keys().cloned());
        for (name, source) in sources {
            let target = targets.remove(&name).transpose();
            let synced = async {
                let source = source?;
                let target = target?;
                let Some(target) = target else {
                    return topics::create(self, &name, &source).await;
                };
                let pair = Pair { source, target };
                match pair.target.role {
                    Role::Mirror(id) if id == pair.source.id => {}
                    // A mirror in the other direction handles the topic.
                    _ if pair.source.role == Role::Mirror(pair.target.id) => return Ok(()),
                    _ => return Err(MirrorError::new(status::explain(&pair))),
                }
                let synced = topics::sync(self, &name, &pair).await;
                pairs.insert(name.clone(), pair);
                synced
            };
            let synced = synced.await;
            self.track(&format!("topic {name}"), synced);
        }
        // The errors of topics that are deleted or no longer mirrored would otherwise stay forever.
        self.problems.borrow_mut().retain(|subject, _| {
            subject
                .strip_prefix("topic ")
                .is_none_or(|name| match name.split_once(',') {
                    Some((topic, _partition)) => pairs.contains_key(topic),
                    None => names.contains(name),
                })
        });
        let round = self.plan().round + 1;
        let plan = Plan { round, pairs };
        self.metrics.observe(&plan);
        self.plan.replace(Rc::new(plan));
        Ok(())
    }

    fn note(&self, text: &str) {
        (self.on_note)(text);
    }

    /// Reports an error unless it is the same as the previous one of `subject`, and returns the value.
    fn track<T>(&self, subject: &str, result: Result<T, MirrorError>) -> Option<T> {
        let mut problems = self.problems.borrow_mut();
        let message = result.as_ref().err().map(|failure| failure.message.clone());
        let previous = match message.clone() {
            Some(message) => problems.insert(subject.to_owned(), message),
            None => problems.remove(subject),
        };
        self.metrics.problems.set(problems.len() as i64);
        if previous != message {
            let text = message.as_deref().unwrap_or("resolved");
            self.note(&format!("{subject}: {text}"));
        }
        result.ok()
    }
}
