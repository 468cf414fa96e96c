//! Shapes of a workload whose cost must not grow faster than the workload: one core, with the default settings.

use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef, headers};

use corelog_engine::controller::{TopicChange, TopicDefaults, add_redrive, change_topic};
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::request::{Request, Response};
use corelog_engine::share::{
    ErrorClass, Failure, Holder, Outcome, Redrive, RedriveId, RedriveState, Settlement, ShareAction,
};
use corelog_engine::tenant::DEFAULT_TENANT;
use corelog_tuning::workload::splitmix64;

use crate::cluster::Cluster;
use crate::{Counts, RECORD_BYTES};

const GROUP: &str = "workers";
const SECOND_US: u64 = 1_000_000;

/// A workload, and one number for its cost.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The workload and the unit of its cost.
    pub name: &'static str,
    /// The usual number of messages.
    pub messages: u64,
    /// The cost of this many messages.
    pub cost: fn(u64) -> f64,
}

/// All shapes.
pub const SHAPES: [Shape; 7] = [
    Shape {
        name: "5 groups on 128 partitions: bytes read for each byte delivered",
        messages: 12_800,
        cost: |messages| backlog(128, 5, 110, messages),
    },
    Shape {
        name: "fetches of a tenth of a batch: bytes read for each byte delivered",
        messages: 1_600,
        cost: |messages| backlog(8, 5, 10, messages),
    },
    Shape {
        name: "delayed messages that come due out of order: bytes read for each message",
        messages: 10_000,
        cost: shuffled_delays,
    },
    Shape {
        name: "repeated failures of 9 KB messages: bytes written for each failure",
        messages: 300,
        cost: repeated_failures,
    },
    Shape {
        name: "a redrive at 10,000 a second: seconds for 10,000",
        messages: 2_000,
        cost: redrive,
    },
    Shape {
        name: "an idle worker after a growth with paused keys: queries a second",
        messages: 2_000,
        cost: idle_after_growth,
    },
    Shape {
        name: "10,000 healthy keys: bytes of the retry log for each message",
        messages: 20_000,
        cost: healthy_keys,
    },
];

fn backlog(partitions: u32, groups: usize, fetch: u32, messages: u64) -> f64 {
    const VALUE_BYTES: u64 = 9_000;
    let mut run = Run::start(partitions, "none");
    let logs = Vec::from_iter(
        (0..groups).map(|group| run.cluster.subscribe(&format!("{GROUP}-{group}")).1),
    );
    for batch in 0..messages / 100 {
        run.publish(
            (batch % u64::from(partitions)) as u32,
            0..100,
            VALUE_BYTES as usize,
            |_| None,
        );
    }
    let before = run.cluster.counts();
    let mut delivered = 0;
    while delivered < groups as u64 * messages {
        delivered += logs
            .iter()
            .map(|log| run.work(*log, fetch, &Outcome::Ack))
            .sum::<u64>();
    }
    run.read_since(before) / (delivered * VALUE_BYTES) as f64
}

fn shuffled_delays(messages: u64) -> f64 {
    let mut run = Run::start(1, "none");
    let (_, log) = run.cluster.subscribe(GROUP);
    let first_ms = run.cluster.now().wall.0 + 30_000;
    run.publish(0, 0..messages, 100, |number| {
        Some(first_ms + splitmix64(number) % 3_000)
    });
    assert_eq!(run.work(log, 500, &Outcome::Ack), 0);
    run.cluster.run_for(40 * SECOND_US);
    let before = run.cluster.counts();
    run.work_off(log, messages, &Outcome::Ack);
    run.read_since(before) / messages as f64
}

fn repeated_failures(messages: u64) -> f64 {
    let mut run = Run::start(1, "key");
    let (_, log) = run.cluster.subscribe(GROUP);
    run.publish(0, 0..messages, 9_000, |_| None);
    run.work_off(log, messages, &nack(ErrorClass::Transient, Some(5_000)));
    run.cluster.run_for(10 * SECOND_US);
    let before = run.cluster.counts().disk_bytes;
    let failures = run.work_off(log, 5 * messages, &nack(ErrorClass::Transient, Some(500)));
    (run.cluster.counts().disk_bytes - before) as f64 / failures as f64
}

fn redrive(messages: u64) -> f64 {
    let mut run = Run::start(1, "none");
    let (_, log) = run.cluster.subscribe(GROUP);
    run.publish(0, 0..messages, RECORD_BYTES, |_| None);
    run.work_off(log, messages, &nack(ErrorClass::Permanent, None));
    run.cluster.run_for(10 * SECOND_US);
    let image = run.cluster.image();
    let name = image.retry_policy(log.topic).unwrap().dead_letter_topic;
    let redrive = Redrive {
        id: RedriveId(1),
        origin: log.topic,
        dead_letter_topic: image.topic_named(DEFAULT_TENANT, &name).unwrap().id,
        ranges: vec![(Offset::ZERO, Offset(messages))],
        filter: Default::default(),
        rate_per_s: 10_000,
        state: RedriveState::Running,
        created_ms: run.cluster.now().wall.0,
    };
    for record in add_redrive(image, log.topic, redrive).unwrap() {
        run.cluster.commit(&record);
    }
    let start = run.cluster.now().monotonic;
    run.work_off(log, messages, &Outcome::Ack);
    run.cluster.now().monotonic.ms_since(start) as f64 * 10.0 / messages as f64
}

fn idle_after_growth(keys: u64) -> f64 {
    const IDLE_S: u64 = 20;
    let mut run = Run::start(1, "key");
    let (source, log) = run.cluster.subscribe(GROUP);
    run.publish(0, 0..keys, 100, |_| None);
    run.work_off(log, keys, &nack(ErrorClass::Permanent, None));
    let settings = vec![("corelog.partitioner".into(), Some("murmur2".into()))];
    let change = TopicChange {
        topic: source.topic,
        settings,
        partitions: Some(2),
        ..TopicChange::default()
    };
    let plan = change_topic(
        run.cluster.image(),
        &change,
        &TopicDefaults::default(),
        &mut run.cluster.new_ids(),
    );
    plan.unwrap()
        .records
        .iter()
        .for_each(|record| run.cluster.commit(record));
    run.cluster.run_for(20 * SECOND_US);
    run.publish(1, 0..keys, 100, |_| None);
    let mut queries = [0; 2];
    for total in &mut queries {
        let end_us = run.cluster.now().monotonic.0 + IDLE_S * SECOND_US;
        while run.cluster.now().monotonic.0 < end_us {
            assert_eq!(run.work(log, 500, &Outcome::Ack), 0);
        }
        *total = run.cluster.counts().share_calls;
    }
    (queries[1] - queries[0]) as f64 / IDLE_S as f64
}

fn healthy_keys(messages: u64) -> f64 {
    let mut run = Run::start(1, "key");
    let (_, log) = run.cluster.subscribe(GROUP);
    run.publish(
        0,
        (0..messages).map(|number| splitmix64(number) % 10_000),
        100,
        |_| None,
    );
    run.work_off(log, messages, &Outcome::Ack);
    let Response::Partition(described) = run.call(Request::DescribePartition(log)) else {
        unreachable!("a description has another response");
    };
    assert_eq!(
        described.log_start_offset,
        Offset::ZERO,
        "a snapshot has truncated the log"
    );
    described.log_bytes as f64 / messages as f64
}

fn nack(class: ErrorClass, delay_ms: Option<u64>) -> Outcome {
    Outcome::Nack(Failure {
        class,
        error: "connection refused".into(),
        delay_ms,
    })
}

struct Run {
    cluster: Cluster,
    fetches: usize,
}

impl Run {
    fn start(partitions: u32, order: &str) -> Self {
        Self {
            cluster: Cluster::for_delivery(partitions, order),
            fetches: 0,
        }
    }

    fn call(&mut self, request: Request) -> Response {
        let id = self.cluster.send(request);
        loop {
            self.cluster.run_for(500);
            if let Some(result) = self.cluster.take_reply(id) {
                return result.unwrap();
            }
        }
    }

    /// Publishes a message for each key, in batches of 100.
    fn publish(
        &mut self,
        partition: u32,
        keys: impl Iterator<Item = u64>,
        value_bytes: usize,
        due_ms: impl Fn(u64) -> Option<u64>,
    ) {
        let value = Vec::from_iter((0..value_bytes as u64).map(|index| splitmix64(index) as u8));
        for keys in Vec::from_iter(keys).chunks(100) {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for key in keys {
                let due = due_ms(*key).map(|due_ms| due_ms.to_string());
                let header = due.as_ref().map(|due| HeaderRef {
                    key: headers::DELIVER_AT.as_bytes(),
                    value: Some(due.as_bytes()),
                });
                let now_ms = self.cluster.now().wall.0 as i64;
                builder
                    .append(
                        now_ms,
                        Some(&key.to_be_bytes()),
                        Some(&value),
                        header.as_slice(),
                    )
                    .unwrap();
            }
            let request = self.cluster.publish_request(partition, builder);
            self.call(request);
        }
    }

    /// Fetches from all partitions of a retry topic, and settles the messages. Returns their number.
    fn work(&mut self, log: PartitionId, messages_max: u32, outcome: &Outcome) -> u64 {
        let topic = self.cluster.image().topic(log.topic).unwrap();
        let mut logs = Vec::from_iter(topic.iter().map(|(log, _)| log));
        self.fetches += 1;
        let first = splitmix64(self.fetches as u64) as usize % logs.len();
        logs.rotate_left(first);
        let fetch = self.cluster.fetch_request(logs, messages_max, 1);
        let Response::ShareFetched(fetched) = self.call(fetch) else {
            unreachable!("a fetch has another response");
        };
        let mut count = 0;
        for (log, leased) in fetched
            .into_iter()
            .filter_map(|part| Some((part.log, part.result.ok()?)))
        {
            let holder = Holder::Receipt(leased.lease);
            let ranges = leased.ranges.iter();
            let settlements = ranges.map(|range| Settlement {
                holder,
                first: range.first,
                count: range.count,
                outcome: outcome.clone(),
            });
            self.call(Request::Share(
                log,
                ShareAction::Settle(settlements.collect()),
            ));
            count += leased
                .ranges
                .iter()
                .map(|range| u64::from(range.count))
                .sum::<u64>();
        }
        count
    }

    /// Settles at least this many deliveries, and returns their number.
    fn work_off(&mut self, log: PartitionId, deliveries: u64, outcome: &Outcome) -> u64 {
        let start = self.cluster.now().monotonic;
        let mut count = 0;
        while count < deliveries {
            count += self.work(log, 500, outcome);
            assert!(
                self.cluster.now().monotonic.ms_since(start) < 600_000,
                "stuck at {count}"
            );
        }
        count
    }

    /// The bytes read from the disk, or from any log if those are more. The caches hide the former in a small run.
    fn read_since(&self, before: Counts) -> f64 {
        let after = self.cluster.counts();
        (after.disk_read_bytes - before.disk_read_bytes)
            .max(after.fetched_bytes - before.fetched_bytes) as f64
    }
}
