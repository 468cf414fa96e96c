//! What an ordered share group costs: one partition on one core, with the default settings.
//!
//! Each worker leases up to 500 messages with runs, processes their keys concurrently, and settles them in one request.

use std::collections::{BTreeMap, VecDeque};

use corelog_batch::{BatchBuilder, BatchOptions, Codec};

use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::request::{Request, RequestId, Response};
use corelog_engine::share::{
    ErrorClass, Failure, Holder, Leased, Outcome, Settlement, ShareAction,
};
use corelog_engine::time::Monotonic;
use corelog_tuning::workload::splitmix64;

use crate::cluster::Cluster;

use crate::RECORD_BYTES;

const FETCH_MESSAGES: u32 = 500;
const BATCH_MESSAGES: u64 = 100;

/// The interval at which the clients act, and at which a stream publishes a batch.
const STEP_US: u64 = 2_000;
/// A drain that takes longer is stuck.
const DURATION_US_MAX: u64 = 3_600_000_000;

/// A workload and what goes wrong during it.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// A short description.
    pub name: &'static str,
    keys: u64,
    /// Whether the rank of a key is distributed logarithmically, as under Zipf's law.
    is_skewed: bool,
    /// Whether all messages are published before the workers start.
    is_backlog: bool,
    /// Whether the producer compresses the values, to about a fifth.
    is_compressed: bool,
    workers: usize,
    /// The time that a worker takes for a fetch, in microseconds.
    handler_us: u64,
    fault: Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// The first attempt of 1% of the messages fails.
    Retries,
    /// 1% of the messages are dead-lettered. The operator skips them whenever the workers have nothing else to do.
    Poison,
    /// A worker never settles its third fetch.
    Kill,
}

const BACKLOG: Situation = Situation {
    name: "",
    keys: 1_000,
    is_skewed: false,
    is_backlog: true,
    is_compressed: false,
    workers: 2,
    handler_us: 10_000,
    fault: Fault::None,
};

const fn backlog(name: &'static str, keys: u64, is_skewed: bool, fault: Fault) -> Situation {
    Situation {
        name,
        keys,
        is_skewed,
        fault,
        ..BACKLOG
    }
}

/// All situations.
pub const SITUATIONS: [Situation; 18] = [
    Situation {
        name: "healthy stream",
        is_backlog: false,
        handler_us: 0,
        ..BACKLOG
    },
    backlog("one busy key", 1, false, Fault::None),
    backlog("10 keys", 10, false, Fault::None),
    backlog("10 keys, retries", 10, false, Fault::Retries),
    backlog("10 skewed keys", 10, true, Fault::None),
    backlog("10 skewed keys, retries", 10, true, Fault::Retries),
    backlog("1,000 keys", 1_000, false, Fault::None),
    backlog("1,000 keys, retries", 1_000, false, Fault::Retries),
    backlog("1,000 skewed keys", 1_000, true, Fault::None),
    backlog("1,000 skewed keys, retries", 1_000, true, Fault::Retries),
    backlog("a million keys", 1_000_000, false, Fault::None),
    backlog("a million keys, retries", 1_000_000, false, Fault::Retries),
    backlog("a million skewed keys", 1_000_000, true, Fault::None),
    backlog(
        "a million skewed keys, retries",
        1_000_000,
        true,
        Fault::Retries,
    ),
    backlog("1,000 keys, 1% poison", 1_000, false, Fault::Poison),
    backlog("1,000 keys, a killed worker", 1_000, false, Fault::Kill),
    Situation {
        name: "10 keys, compressed",
        keys: 10,
        is_compressed: true,
        ..BACKLOG
    },
    Situation {
        name: "3,000 slow keys",
        keys: 3_000,
        workers: 20,
        handler_us: 5_000_000,
        ..BACKLOG
    },
];

/// The cost of a [`Situation`], from the start of the workers until all messages are finished.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DeliveryReport {
    /// The bytes read from the disk for each byte of the published batches.
    pub read: f64,
    /// The same for the bytes written. Those of a stream include the topic's own.
    pub written: f64,
    /// The fetches and settlements for each message.
    pub round_trips: f64,
}

enum Worker {
    Idle,
    Fetching(RequestId),
    Processing(Monotonic, Leased),
    Settling(RequestId),
}

struct Run {
    situation: Situation,
    cluster: Cluster,

    log: PartitionId,
    /// By offset.
    keys: Vec<u64>,
    /// The offsets of each key that are not finished.
    unfinished: BTreeMap<u64, VecDeque<u64>>,
    /// The dead letters that pause their keys.
    paused: Vec<Offset>,
    /// The publishes in flight.
    publishes: Vec<RequestId>,
    published_bytes: u64,
    leases: u64,
    round_trips: u64,
}

impl Situation {
    /// Delivers this many messages, and verifies their order.
    pub fn run(self, messages: u64) -> DeliveryReport {
        let mut run = Run::start(self);
        while self.is_backlog && (run.keys.len() as u64) < messages {
            run.publish();
            run.cluster.run_for(STEP_US);
        }
        // The journal writes the end of the backlog to its segment.
        run.cluster.run_for(10_000_000);
        let before = run.cluster.counts();
        let deadline = run.cluster.now().monotonic.0 + DURATION_US_MAX;
        let mut workers = Vec::from_iter((0..self.workers).map(|_| Worker::Idle));
        while (run.keys.len() as u64) < messages || !run.unfinished.is_empty() {
            if (run.keys.len() as u64) < messages {
                run.publish();
            }
            workers = Vec::from_iter(workers.into_iter().map(|worker| run.advance(worker)));
            run.cluster.run_for(STEP_US);
            assert!(
                run.cluster.now().monotonic.0 < deadline,
                "{self:?} is stuck"
            );
        }
        let after = run.cluster.counts();
        let per_byte = |bytes: u64| bytes as f64 / run.published_bytes as f64;
        DeliveryReport {
            read: per_byte(after.disk_read_bytes - before.disk_read_bytes),
            written: per_byte(after.disk_bytes - before.disk_bytes),
            round_trips: run.round_trips as f64 / run.keys.len() as f64,
        }
    }

    fn key_of(self, offset: u64) -> u64 {
        let random = splitmix64(offset);
        if self.is_skewed {
            let limit = self.keys >> (splitmix64(random) % u64::from(self.keys.ilog2() + 1));
            random % limit
        } else {
            random % self.keys
        }
    }

    fn failure_of(self, offset: u64, attempt: u32) -> Option<ErrorClass> {
        let is_chosen = attempt == 1 && splitmix64(!offset).is_multiple_of(100);
        match self.fault {
            Fault::Retries if is_chosen => Some(ErrorClass::Transient),
            Fault::Poison if is_chosen => Some(ErrorClass::Permanent),
            _ => None,
        }
    }
}

impl Run {
    fn start(situation: Situation) -> Self {
        let mut cluster = Cluster::for_delivery(1, "key");
        let (_, log) = cluster.subscribe("workers");
        Self {
            situation,
            cluster,
            log,
            keys: Vec::new(),
            unfinished: BTreeMap::new(),
            paused: Vec::new(),
            publishes: Vec::new(),
            published_bytes: 0,
            leases: 0,
            round_trips: 0,
        }
    }

    fn publish(&mut self) {
        let now = self.cluster.now();
        let is_compressed = self.situation.is_compressed;
        let mut builder = BatchBuilder::new(BatchOptions {
            codec: if is_compressed {
                Codec::Zstd
            } else {
                Codec::None
            },
            ..BatchOptions::default()
        });
        let random_bytes = if is_compressed {
            RECORD_BYTES / 5
        } else {
            RECORD_BYTES
        };
        for _ in 0..BATCH_MESSAGES {
            let offset = self.keys.len() as u64;
            let key = self.situation.key_of(offset);
            let mut value = [0; RECORD_BYTES];
            let (words, _) = value[..random_bytes].as_chunks_mut();
            for (word, index) in words.iter_mut().zip(offset << 16..) {
                *word = splitmix64(index).to_le_bytes();
            }
            builder
                .append(
                    now.wall.0 as i64,
                    Some(&key.to_be_bytes()),
                    Some(&value),
                    &[],
                )
                .unwrap();
            self.keys.push(key);
            self.unfinished.entry(key).or_default().push_back(offset);
        }
        let request = self.cluster.publish_request(0, builder);
        if let Request::Publish(publish) = &request {
            self.published_bytes += publish.batches.bytes().len() as u64;
        }
        let cluster = &mut self.cluster;
        self.publishes
            .retain(|id| cluster.take_reply(*id).map(Result::unwrap).is_none());
        self.publishes.push(cluster.send(request));
    }

    fn advance(&mut self, worker: Worker) -> Worker {
        let now = self.cluster.now().monotonic;
        match worker {
            Worker::Idle => Worker::Fetching(self.fetch()),
            Worker::Fetching(id) => match self.cluster.take_reply(id) {
                Some(Ok(Response::ShareFetched(mut logs))) => {
                    self.on_fetched(logs.pop().map(|log| log.result.unwrap()))
                }
                Some(other) => panic!("a fetch returned {other:?}"),
                None => worker,
            },
            Worker::Processing(until, leased) if until <= now => {
                Worker::Settling(self.settle(&leased))
            }
            Worker::Processing(..) => worker,
            Worker::Settling(id) => match self.cluster.take_reply(id) {
                Some(result) => {
                    result.unwrap();
                    Worker::Fetching(self.fetch())
                }
                None => worker,
            },
        }
    }

    fn fetch(&mut self) -> RequestId {
        self.round_trips += 1;
        let request = self
            .cluster
            .fetch_request(vec![self.log], FETCH_MESSAGES, FETCH_MESSAGES);
        self.cluster.send(request)
    }

    fn on_fetched(&mut self, leased: Option<Leased>) -> Worker {
        let Some(leased) = leased else {
            self.skip_paused();
            return Worker::Idle;
        };
        self.leases += 1;
        if self.situation.fault == Fault::Kill && self.leases == 3 {
            return Worker::Idle;
        }
        let now = self.cluster.now().monotonic;
        Worker::Processing(Monotonic(now.0 + self.situation.handler_us), leased)
    }

    fn skip_paused(&mut self) {
        let offsets = std::mem::take(&mut self.paused);
        if !offsets.is_empty() {
            offsets.iter().for_each(|offset| self.finish(offset.0));
            let action = ShareAction::SkipPaused(offsets);
            self.cluster.send(Request::Share(self.log, action));
        }
    }

    /// Stops each key at its first failure, which returns the rest of its run.
    fn settle(&mut self, leased: &Leased) -> RequestId {
        let mut settlements = Vec::new();
        for range in &leased.ranges {
            for offset in (range.first.0..).take(range.count as usize) {
                if self.next_of(offset) != Some(offset) {
                    let is_stopped =
                        |earlier: &Settlement| Some(earlier.first.0) == self.next_of(offset);
                    assert!(
                        settlements.iter().any(is_stopped),
                        "offset {offset} is out of order"
                    );
                    continue;
                }
                let failure = self.situation.failure_of(offset, range.attempt);
                match failure {
                    None => self.finish(offset),
                    Some(ErrorClass::Permanent) => self.paused.push(Offset(offset)),
                    Some(_) => {}
                }
                let outcome = failure.map_or(Outcome::Ack, |class| {
                    Outcome::Nack(Failure {
                        class,
                        error: String::new(),
                        delay_ms: None,
                    })
                });
                settlements.push(Settlement {
                    holder: Holder::Receipt(leased.lease),
                    first: Offset(offset),
                    count: 1,
                    outcome,
                });
            }
        }
        self.round_trips += 1;
        let action = ShareAction::Settle(settlements);
        self.cluster.send(Request::Share(self.log, action))
    }

    /// The oldest unfinished message with the key of the one at `offset`.
    fn next_of(&self, offset: u64) -> Option<u64> {
        let queue = self.unfinished.get(&self.keys[offset as usize])?;
        queue.front().copied()
    }

    fn finish(&mut self, offset: u64) {
        let key = self.keys[offset as usize];
        let queue = self.unfinished.get_mut(&key).unwrap();
        assert_eq!(queue.pop_front(), Some(offset));
        if queue.is_empty() {
            self.unfinished.remove(&key);
        }
    }
}
