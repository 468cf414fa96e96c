//! Tests of a standalone control plane on real files, including durability across shutdown, drop
//! and SIGKILL.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use corelog_control::{AppliedIndex, Control, ControlError, ControlOptions, METADATA_FILE_NAME};
use corelog_engine::controller::{
    BrokerStart, TopicDefaults, TopicRequest, create_topic, grant_producer_ids, start_broker,
};
use corelog_engine::ids::{BrokerId, IncarnationId, PartitionId, PartitionIndex};
use corelog_engine::metadata::{FeatureLevel, FeatureRange, Image, MetadataRecord};
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::DEFAULT_TENANT;

const BROKER: BrokerId = BrokerId(1);

struct Directory(PathBuf);

impl Directory {
    fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("corelog-control-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&path);
        Self(path)
    }

    fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn on_support_thread<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(work)
}

async fn open(directory: &Path) -> Control {
    Control::open(ControlOptions::new(directory, BROKER))
        .await
        .unwrap()
}

fn random_id() -> [u8; 16] {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let mut id = [0; 16];
    id[..4].copy_from_slice(&NEXT.fetch_add(1, Ordering::Relaxed).to_le_bytes());
    id
}

fn start(incarnation: u8) -> BrokerStart {
    BrokerStart {
        broker: BROKER,
        incarnation: IncarnationId([incarnation; 16]),
        zone: "a".into(),
        cores: 2,
        addresses: Vec::new(),
    }
}

fn topic(name: &str, partitions: i32) -> TopicRequest {
    TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: name.into(),
        partitions,
        replication_factor: -1,
        ..TopicRequest::default()
    }
}

async fn register_broker(control: &Control, incarnation: u8) {
    let start = start(incarnation);
    control
        .decide(move |image| Ok((start_broker(image, &start)?, ())))
        .await
        .unwrap();
}

async fn create(
    control: &Control,
    name: &str,
    partitions: i32,
) -> Result<AppliedIndex, ControlError> {
    let request = topic(name, partitions);
    let decided = control.decide(move |image| {
        let defaults = TopicDefaults::default();
        let plan = create_topic(image, &request, &defaults, &mut random_id)?;
        Ok((plan.records, ()))
    });
    decided.await.map(|(index, ())| index)
}

fn leader_epoch(image: &Image, name: &str) -> u32 {
    let topic = image.topic_named(DEFAULT_TENANT, name).unwrap();
    topic.partitions[0].leader_epoch.0
}

#[test]
fn restart_preserves_the_image() {
    let directory = Directory::new();
    let before = on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        create(&control, "orders", 3).await.unwrap();
        let image = control.read(Image::clone);
        control.shutdown().await.unwrap();
        image
    });
    assert!(before.topic_named(DEFAULT_TENANT, "orders").is_some());
    let after = on_support_thread(async { open(directory.path()).await.read(Image::clone) });
    assert_eq!(before, after);
}

#[test]
fn leader_epoch_increases_at_each_start() {
    let directory = Directory::new();
    let mut epochs = Vec::new();
    for incarnation in 1..=3 {
        on_support_thread(async {
            let control = open(directory.path()).await;
            register_broker(&control, incarnation).await;
            if incarnation == 1 {
                create(&control, "orders", 1).await.unwrap();
            }
            epochs.push(control.read(|image| leader_epoch(image, "orders")));
        });
    }
    assert_eq!(epochs, [0, 1, 2]);
}

#[test]
fn acknowledged_records_survive_drop_without_shutdown() {
    let directory = Directory::new();
    for round in 0..3 {
        on_support_thread(async {
            let control = open(directory.path()).await;
            register_broker(&control, round).await;
            for number in 0..round {
                let known = |image: &Image| {
                    image
                        .topic_named(DEFAULT_TENANT, &format!("topic-{number}"))
                        .is_some()
                };
                assert!(control.read(known), "topic-{number} in round {round}");
            }
            create(&control, &format!("topic-{round}"), 1)
                .await
                .unwrap();
        });
    }
}

#[test]
fn subscriber_receives_each_later_record_once_in_order() {
    let directory = Directory::new();
    on_support_thread(async {
        let mut options = ControlOptions::new(directory.path(), BROKER);
        options.pending_records_max = 2;
        let control = Control::open(options).await.unwrap();
        register_broker(&control, 1).await;
        create(&control, "before", 1).await.unwrap();
        let mut subscription = control.subscribe();
        let proposer = control.clone();
        let proposals = tokio::spawn(async move {
            for number in 0..50 {
                create(&proposer, &format!("topic-{number}"), 1)
                    .await
                    .unwrap();
            }
        });
        let mut image = subscription.image;
        let mut index = subscription.index;
        for number in 0..50 {
            let applied = subscription.records.recv().await.unwrap();
            assert!(applied.index > index);
            index = applied.index;
            match &applied.record {
                MetadataRecord::TopicCreated(created) => {
                    assert_eq!(created.name, format!("topic-{number}"));
                }
                other => panic!("{other:?}"),
            }
            image.apply(&applied.record).unwrap();
        }
        proposals.await.unwrap();
        assert!(subscription.records.try_recv().is_err());
        assert_eq!(image, control.read(Image::clone));
    });
}

#[test]
fn dropped_subscriber_does_not_block_proposals() {
    let directory = Directory::new();
    on_support_thread(async {
        let mut options = ControlOptions::new(directory.path(), BROKER);
        options.pending_records_max = 1;
        let control = Control::open(options).await.unwrap();
        register_broker(&control, 1).await;
        drop(control.subscribe());
        for number in 0..5 {
            create(&control, &format!("topic-{number}"), 1)
                .await
                .unwrap();
        }
    });
}

#[test]
fn concurrent_proposals_are_batched() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        let before = *control.applied().borrow();
        let started_at = std::time::Instant::now();
        let mut proposals = tokio::task::JoinSet::new();
        for _ in 0..1_000 {
            let control = control.clone();
            proposals.spawn(async move {
                let decided =
                    control.decide(|image| Ok((grant_producer_ids(image, BROKER, 10)?, ())));
                decided.await.unwrap().0
            });
        }
        let indexes = proposals.join_all().await;
        println!("1,000 proposals at once took {:?}", started_at.elapsed());
        let last = indexes.iter().max().unwrap();
        assert!(last.0 - before.0 <= 10, "{} entries", last.0 - before.0);
        assert_eq!(control.read(|image| image.next_producer_id().0), 10_000);
    });
}

#[test]
fn snapshot_purges_the_log_and_is_loaded_on_restart() {
    check_snapshots(|options| options.snapshot_entries = 10);
}

#[test]
fn log_size_triggers_a_snapshot() {
    check_snapshots(|options| options.snapshot_bytes = 256);
}

fn check_snapshots(configure: fn(&mut ControlOptions)) {
    let directory = Directory::new();
    let options = || {
        let mut options = ControlOptions::new(directory.path(), BROKER);
        configure(&mut options);
        options
    };
    let mut before = on_support_thread(async {
        let control = Control::open(options()).await.unwrap();
        register_broker(&control, 1).await;
        for number in 0..45 {
            create(&control, &format!("topic-{number}"), 2)
                .await
                .unwrap();
        }
        for attempt in 1..9_000 {
            if control.retained_log_entries() <= 20 {
                break;
            }
            // A purge stops at the last complete snapshot, so a slow snapshot needs another trigger.
            if attempt % 100 == 0 {
                create(&control, &format!("extra-{attempt}"), 2)
                    .await
                    .unwrap();
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        assert!(control.retained_log_entries() <= 20);
        let image = control.read(Image::clone);
        control.shutdown().await.unwrap();
        image
    });
    for incarnation in 2..5 {
        on_support_thread(async {
            let control = Control::open(options()).await.unwrap();
            assert_eq!(before, control.read(Image::clone));
            register_broker(&control, incarnation).await;
            create(&control, &format!("later-{incarnation}"), 1)
                .await
                .unwrap();
            before = control.read(Image::clone);
        });
    }
}

#[test]
fn decisions_see_earlier_proposals() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        let both = tokio::join!(create(&control, "orders", 1), create(&control, "orders", 1));
        assert!(both.0.is_ok());
        match both.1 {
            Err(ControlError::Rejected(rejection)) => {
                assert_eq!(rejection.rejection, Rejection::TopicAlreadyExists);
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn invalid_record_is_rejected_and_earlier_records_are_kept() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        let grant = |first| MetadataRecord::ProducerIdBlockGranted {
            broker: BROKER,
            first: corelog_engine::ids::ProducerId(first),
            count: 10,
        };
        let result = control.propose(vec![grant(0), grant(0), grant(10)]).await;
        assert!(matches!(result, Err(ControlError::NotApplied(_))));
        assert_eq!(control.read(|image| image.next_producer_id().0), 10);
        control.propose(vec![grant(10)]).await.unwrap();
    });
}

#[test]
fn appended_records_are_checked_when_applied_and_visible_to_decisions() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        let level = FeatureLevel::TEST;
        let topic = corelog_engine::ids::TopicId(random_id());
        let invalid = MetadataRecord::TopicDeleted {
            topic,
            expected: None,
            retry_topics: Vec::new(),
        };
        let (rejected, raised, seen) = tokio::join!(
            control.append(invalid),
            control.append(MetadataRecord::FeatureLevel { level }),
            control.decide(|image| Ok((Vec::new(), image.feature_level()))),
        );
        assert!(matches!(rejected, Err(ControlError::Conflict(_))));
        raised.unwrap();
        assert_eq!(seen.unwrap().1, level);
    });
}

#[test]
fn full_queue_returns_overloaded_and_counts_it() {
    let directory = Directory::new();
    on_support_thread(async {
        let mut options = ControlOptions::new(directory.path(), BROKER);
        options.pending_proposals_max = 1;
        let control = Control::open(options).await.unwrap();
        let (first, second) = tokio::join!(control.propose(vec![]), control.propose(vec![]));
        assert!(first.is_ok());
        assert!(matches!(
            second,
            Err(ControlError::Overloaded { pending_max: 1 })
        ));
        assert_eq!(control.overloads(), 1);
    });
}

#[test]
fn open_rejects_locked_store_and_wrong_broker_id() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        let second = Control::open(ControlOptions::new(directory.path(), BROKER)).await;
        assert!(matches!(second, Err(ControlError::InUse(_))));
        control.shutdown().await.unwrap();
        let other = Control::open(ControlOptions::new(directory.path(), BrokerId(2))).await;
        assert!(matches!(other, Err(ControlError::BrokerIdMismatch { .. })));
    });
}

#[test]
fn shutdown_rejects_proposals_and_closes_subscriptions() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        let mut subscription = control.subscribe();
        let handle = control.clone();
        tokio::spawn(async move { drop(handle) });
        control.clone().shutdown().await.unwrap();
        assert!(subscription.records.recv().await.is_none());
        let result = control.propose(vec![]).await;
        assert!(matches!(result, Err(ControlError::Stopped(_))));
    });
}

#[test]
fn corrupt_last_transaction_is_not_dropped_after_a_crash() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        let path = directory.path().join(METADATA_FILE_NAME);
        let mut crashed = std::fs::read(&path).unwrap();
        control.shutdown().await.unwrap();
        // In redb's header, bit 0 of byte 9 selects the current one of two 128-byte commit slots.
        let slot = 64 + 128 * usize::from(crashed[9] & 1);
        crashed[slot + 20] ^= 1;
        std::fs::write(&path, crashed).unwrap();
        let opened = Control::open(ControlOptions::new(directory.path(), BROKER)).await;
        assert!(matches!(opened, Err(ControlError::Corrupt(_))));
    });
}

#[test]
fn corrupt_file_is_not_opened_as_empty() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        control.shutdown().await.unwrap();
        let path = directory.path().join(METADATA_FILE_NAME);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[..16].fill(0);
        std::fs::write(&path, bytes).unwrap();
        let opened = Control::open(ControlOptions::new(directory.path(), BROKER)).await;
        assert!(opened.is_err());
    });
}

#[test]
fn idle_standalone_broker_keeps_leadership() {
    let directory = Directory::new();
    on_support_thread(async {
        let control = open(directory.path()).await;
        let before = *control.applied().borrow();
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert_eq!(*control.applied().borrow(), before);
        let after = control
            .propose(vec![MetadataRecord::FeatureLevel {
                level: FeatureRange::SUPPORTED.max,
            }])
            .await
            .unwrap();
        assert_eq!(after.0, before.0 + 1);
    });
}

#[test]
fn newer_records_are_not_proposed_and_a_newer_level_stops_the_member() {
    let directory = Directory::new();
    let level = FeatureLevel(FeatureLevel::TEST.0 + 1);
    on_support_thread(async {
        let options = || ControlOptions::new(directory.path(), BROKER);
        let control = Control::open(options()).await.unwrap();
        let before = *control.applied().borrow();
        let early = control.propose(vec![MetadataRecord::Unsupported { level }]);
        let error = early.await.unwrap_err();
        assert!(matches!(error, ControlError::Rejected(_)), "{error}");
        assert_eq!(*control.applied().borrow(), before);

        // No broker is registered, so the level is free to rise.
        let raised = control.propose(vec![MetadataRecord::FeatureLevel { level }]);
        raised.await.unwrap_err();
        let _ = control.shutdown().await;
        let error = Control::open(options()).await.err().unwrap();
        assert!(error.to_string().contains("use a newer corelog"), "{error}");
    });
}

/// The child process of `acknowledged_records_survive_sigkill`.
#[test]
#[ignore = "the child of the kill test"]
fn child_that_is_killed() {
    let Ok(directory) = std::env::var("CORELOG_CONTROL_KILL_TEST") else {
        return;
    };
    on_support_thread(async {
        let mut options = ControlOptions::new(directory, BROKER);
        options.snapshot_entries = 20;
        let control = Control::open(options).await.unwrap();
        register_broker(&control, 1).await;
        for _ in 0..100_000 {
            let decided = control.decide(|image| Ok((grant_producer_ids(image, BROKER, 1)?, ())));
            decided.await.unwrap();
            println!("granted {}", control.read(|image| image.next_producer_id()));
        }
    });
}

#[test]
fn acknowledged_records_survive_sigkill() {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    let directory = Directory::new();
    let mut acknowledged = 0_u64;
    for round in 1..=5 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "child_that_is_killed",
                "--ignored",
                "--nocapture",
            ])
            .env("CORELOG_CONTROL_KILL_TEST", directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut seen = 0;
        for client in lines.by_ref() {
            let client = client.unwrap();
            if let Some((_, number)) = client.split_once("granted ") {
                acknowledged = number.parse().unwrap();
                seen += 1;
            }
            if seen == 15 * round {
                break;
            }
        }
        assert!(seen > 0, "the child acknowledged no proposal");
        child.kill().unwrap();
        child.wait().unwrap();
        for client in lines.map_while(Result::ok) {
            if let Some((_, number)) = client.split_once("granted ") {
                acknowledged = number.parse().unwrap_or(acknowledged);
            }
        }
        let stored = on_support_thread(async {
            let control = open(directory.path()).await;
            let stored = control.read(|image| image.next_producer_id().0);
            control.shutdown().await.unwrap();
            stored
        });
        assert!(
            stored >= acknowledged,
            "{acknowledged} acknowledged, but only {stored} stored"
        );
    }
}

#[test]
fn ten_thousand_partitions_survive_a_restart() {
    let directory = Directory::new();
    let count = |control: &Control| control.read(|image| image.partitions().count());
    on_support_thread(async {
        let control = open(directory.path()).await;
        register_broker(&control, 1).await;
        create(&control, "wide", 10_000).await.unwrap();
        let topic = control.read(|image| image.topics().next().unwrap().clone());
        let records = topic.iter().map(|(partition, state)| {
            let log_id = state.replicas[0].log_id;
            MetadataRecord::LogInitialized {
                partition,
                log_id,
                creator: IncarnationId::ZERO,
                proposer: start(1).incarnation,
            }
        });
        control.propose(records.collect()).await.unwrap();
        control.shutdown().await.unwrap();
    });
    on_support_thread(async {
        let control = open(directory.path()).await;
        assert_eq!(count(&control), 10_000);
        let last = PartitionId {
            topic: control.read(|image| image.topics().next().unwrap().id),
            partition: PartitionIndex(9_999),
        };
        assert!(control.read(|image| image.replica(last, BROKER).unwrap().initialized));
    });
}
