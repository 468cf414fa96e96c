//! Subscriptions, group settings, redrives and default dead-letter topics.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::tenants::{SHOP, create_tenant, set_quota};
use super::{apply_all, config, create, image_with_broker, request, sequential_ids, start};
use crate::catalog::Catalog;
use crate::controller::*;
use crate::ids::{BrokerId, Offset, TopicId};
use crate::metadata::subscriptions::{TENANT_GROUP_CONFIGS_MAX, TOPIC_SUBSCRIPTIONS_MAX};
use crate::metadata::*;
use crate::rejection::{DetailedRejection, Rejection};
use crate::share::{
    Contract, DeadLetterFilter, ErrorClass, REDRIVES_MAX, Redrive, RedriveId, RedriveState,
    SubscriptionKind,
};
use crate::tenant::{Quota, RegistryChange};

type Plan = Result<Vec<MetadataRecord>, DetailedRejection>;

/// The tenant `shop` on one broker.
struct Shop {
    image: Image,
    ids: Box<dyn FnMut() -> [u8; 16]>,
}

impl Shop {
    /// Also returns the topic `orders`, which has three partitions.
    fn new() -> (Self, TopicId) {
        let mut shop = Self {
            image: image_with_broker(2),
            ids: Box::new(sequential_ids()),
        };
        shop.image.apply(&create_tenant("shop").into()).unwrap();
        let orders = shop.topic("orders", 3);
        (shop, orders)
    }

    fn topic(&mut self, name: &str, partitions: i32) -> TopicId {
        let request = TopicRequest {
            tenant: "shop".into(),
            ..request(name, partitions)
        };
        create(&mut self.image, &request, &mut self.ids);
        self.image.topic_named("shop", name).unwrap().id
    }

    fn commit(&mut self, plan: Plan) -> Result<(), Rejection> {
        apply_all(&mut self.image, &plan.map_err(|error| error.rejection)?);
        Ok(())
    }

    fn plan_subscription(&mut self, group: &str, source: TopicId) -> Plan {
        self.plan_subscription_as(SubscriptionKind::Share, group, source)
    }

    fn plan_subscription_as(
        &mut self,
        kind: SubscriptionKind,
        group: &str,
        source: TopicId,
    ) -> Plan {
        let request = SubscriptionRequest {
            group: group.into(),
            source,
            kind,
            start_offsets: Vec::new(),
            default_order: Default::default(),
        };
        subscribe(
            &self.image,
            &request,
            &TopicDefaults::default(),
            &mut self.ids,
        )
    }

    fn subscribe(&mut self, group: &str, source: TopicId) -> Result<TopicId, Rejection> {
        let plan = self.plan_subscription(group, source);
        self.commit(plan)?;
        Ok(self.image.retry_topic(group, source).unwrap().id)
    }

    fn plan_change(&mut self, topic: TopicId, settings: &str, partitions: Option<u32>) -> Plan {
        let change = TopicChange {
            topic,
            settings: values(settings),
            partitions,
            ..TopicChange::default()
        };
        change_topic(
            &self.image,
            &change,
            &TopicDefaults::default(),
            &mut self.ids,
        )
        .map(|plan| plan.records)
    }

    fn change(
        &mut self,
        topic: TopicId,
        settings: &str,
        partitions: Option<u32>,
    ) -> Result<(), Rejection> {
        let plan = self.plan_change(topic, settings, partitions);
        self.commit(plan)
    }

    fn configure(&mut self, group: &str, settings: &str) -> Result<(), Rejection> {
        let change = GroupConfigChange {
            tenant: SHOP,
            group: group.into(),
            replaces: false,
            values: values(settings),
        };
        self.commit(change_group_config(&self.image, change))
    }

    fn dead_letter_topic(&mut self, group: &str, source: TopicId) -> Topic {
        let retry = self.subscribe(group, source).unwrap();
        let plan =
            create_dead_letter_topic(&self.image, retry, &TopicDefaults::default(), &mut self.ids);
        self.commit(plan).unwrap();
        let name = self.image.retry_policy(retry).unwrap().dead_letter_topic;
        self.image.topic_named("shop", &name).unwrap().clone()
    }

    /// Decoding rebuilds all indexes and counts.
    fn assert_consistent(&self) {
        assert_eq!(
            Image::decode_snapshot(&self.image.encode_snapshot()).unwrap(),
            self.image
        );
    }
}

/// Parses `name=value` pairs. A name alone resets its setting.
fn values(settings: &str) -> Vec<(String, Option<String>)> {
    let parse = |setting: &str| {
        setting
            .split_once('=')
            .map_or((setting.into(), None), |(name, value)| config(name, value))
    };
    settings.split_whitespace().map(parse).collect()
}

pub(super) fn redrive(id: u64, rate_per_s: u32) -> Redrive {
    Redrive {
        id: RedriveId(id),
        origin: TopicId([1; 16]),
        dead_letter_topic: TopicId([2; 16]),
        ranges: vec![(Offset(3), Offset(4))],
        filter: DeadLetterFilter {
            from_ms: Some(5),
            to_ms: Some(6),
            error_class: Some(ErrorClass::Permanent),
            key: Some(vec![7].into()),
            partition: Some(8),
            from_offset: Some(Offset(9)),
            to_offset: Some(Offset(10)),
        },
        rate_per_s,
        state: RedriveState::Running,
        created_ms: 11,
    }
}

#[test]
fn retry_topics_follow_their_source_in_one_record() {
    let (mut shop, orders) = Shop::new();
    let retries = ["a.b", "a_b", "a-b"].map(|group| shop.subscribe(group, orders).unwrap());
    shop.change(
        orders,
        "min.insync.replicas=2 retention.ms=1 compression.type=zstd",
        Some(5),
    )
    .unwrap();
    for cores in [2, 3] {
        shop.commit(start_broker(
            &shop.image,
            &start(super::BROKER, cores as u8, cores),
        ))
        .unwrap();
        let cores = |id| {
            Vec::from_iter(
                shop.image
                    .topic(id)
                    .unwrap()
                    .partitions
                    .iter()
                    .map(|partition| partition.replicas[0].core),
            )
        };
        assert!(retries.iter().all(|retry| cores(*retry) == cores(orders)));
    }
    let settings = &shop.image.topic(retries[0]).unwrap().settings;
    assert_eq!(settings.min_insync_replicas(), 2);
    assert!(settings.retention_ms.is_none() && settings.compression().is_none());
    let logs = BTreeSet::from_iter(
        shop.image
            .partitions()
            .map(|(_, partition)| partition.replicas[0].log_id),
    );
    assert_eq!(
        (
            logs.len(),
            shop.image.tenant_partition_count("shop"),
            shop.image.user_topic_count()
        ),
        (20, 5, 1)
    );
    assert_eq!(shop.image.share_of_topic(retries[0]).tenant, SHOP);
    let catalog = Catalog::new(&shop.image, "default", &|_, _| Ok(())).with_other_tenants(true);
    assert_eq!(catalog.topic(retries[0]), Err(Rejection::UnknownTopicId));
    assert_eq!(catalog.administered_topics().count(), 1);
    assert!(!format!("{:?}", shop.image.topic(retries[0])).contains("secret"));
    shop.assert_consistent();

    let deletion = delete_topic(&shop.image, orders, None).unwrap().remove(0);
    assert_eq!(deletion.deleted_topics().len(), 4);
    assert_eq!(shop.image.apply(&deletion).unwrap().parts().len(), 4);
    assert_eq!(shop.image.topics().count(), 0);
    shop.assert_consistent();
}

#[test]
fn records_that_lose_a_race_change_nothing() {
    let (mut shop, orders) = Shop::new();
    let mut stale = vec![shop.plan_subscription("late", orders)];
    shop.change(orders, "", Some(4)).unwrap();
    stale.push(shop.plan_subscription("workers", orders));
    stale.push(delete_topic(&shop.image, orders, None));
    shop.subscribe("workers", orders).unwrap();
    stale.push(delete_topic(&shop.image, orders, None));
    shop.subscribe("others", orders).unwrap();
    let before = shop.image.clone();
    for plan in stale {
        shop.image.apply(&plan.unwrap()[0]).unwrap_err();
        assert_eq!(shop.image, before);
    }
    assert_eq!(shop.plan_subscription("workers", orders), Ok(Vec::new()));
    let shadow = find_subscription(&shop.image, "workers", orders, SubscriptionKind::Shadow);
    assert_eq!(
        shadow.unwrap_err().rejection,
        Rejection::WrongGroupType(None)
    );
}

#[test]
fn order_of_subscriptions_changes_only_before_a_cutover() {
    let (mut shop, orders) = Shop::new();
    let invalid = Err(Rejection::InvalidConfig);
    shop.change(orders, "corelog.order=key", None).unwrap();
    assert_eq!(
        shop.image.topic(orders).unwrap().settings.contract(),
        Contract::PauseKey
    );
    shop.change(orders, "corelog.order=partition", None)
        .unwrap();
    assert_eq!(
        shop.change(orders, "cleanup.policy=compact", Some(4)),
        Err(Rejection::InvalidPartitions)
    );
    let retries = shop.subscribe("workers", orders).unwrap();
    let policy = shop.image.retry_policy(retries).unwrap();
    assert!(policy.pauses_after_last_attempt && policy.waits_at_gap);
    let continues = "corelog.after_last_attempt=continue corelog.on_gap=continue";
    shop.change(orders, continues, None).unwrap();
    let policy = shop.image.retry_policy(retries).unwrap();
    assert!(!policy.pauses_after_last_attempt && !policy.waits_at_gap);
    shop.change(orders, "corelog.order", None).unwrap();
    shop.change(orders, "corelog.order=key", Some(6)).unwrap();
    assert_eq!(shop.change(orders, "corelog.order", None), invalid);
    shop.commit(Ok(unsubscribe(&shop.image, "workers", orders)))
        .unwrap();
    shop.change(orders, "corelog.order", None).unwrap();
    let racing = shop.plan_change(orders, "corelog.order=key", None);
    shop.subscribe("workers", orders).unwrap();
    shop.image.apply(&racing.unwrap()[0]).unwrap_err();
    assert_eq!(shop.change(orders, "corelog.order=key", None), invalid);
    shop.change(orders, "corelog.order=version", None).unwrap();
}

#[test]
fn group_settings_override_the_topic_and_are_validated() {
    let (mut shop, orders) = Shop::new();
    shop.change(
        orders,
        "corelog.retry.max.attempts=2 corelog.retry.deadline.ms=9",
        None,
    )
    .unwrap();
    let retry = shop.subscribe("workers", orders).unwrap();
    for (settings, expected) in [
        ("", (2, Some(9))),
        (
            "share.delivery.count.limit=3 corelog.retry.deadline.ms=-1",
            (3, None),
        ),
        (
            "corelog.retry.max.attempts=4 corelog.retry.deadline.ms",
            (4, Some(9)),
        ),
    ] {
        shop.configure("workers", settings).unwrap();
        let policy = shop.image.retry_policy(retry).unwrap();
        assert_eq!((policy.attempts_max, policy.deadline_ms), expected);
    }
    for settings in [
        "corelog.order=keys",
        "corelog.retry.max.attempts=0",
        "corelog.lease.max.ms corelog.lease.max.ms",
        "share.session.timeout.ms=5000",
        "corelog.dead_letter.topic=orders",
        "corelog.dead_letter.topic=__consumer_offsets",
        "corelog.dead_letter.topic=orders~workers.retry",
        "corelog.dead_letter.topic=other/orders",
        "share.auto.offset.reset=by_duration:PT",
        "share.auto.offset.reset=by_duration:PT-1S",
        "share.auto.offset.reset=by_duration:P1M",
    ] {
        assert_eq!(
            shop.configure("workers", settings),
            Err(Rejection::InvalidConfig),
            "{settings}"
        );
    }
    shop.configure(
        "new",
        "share.auto.offset.reset=by_duration:P1DT1M0.5S corelog.dead_letter.topic=orders",
    )
    .unwrap();
    assert_eq!(
        shop.image.group_config(SHOP, "new").start(86_460_507),
        OffsetQuery::AtOrAfterMs(7)
    );
    assert_eq!(shop.subscribe("new", orders), Err(Rejection::InvalidConfig));
    shop.assert_consistent();

    shop.commit(delete_topic(&shop.image, orders, None))
        .unwrap();
    shop.image
        .apply(&RegistryChange::DeleteTenant { tenant: SHOP }.into())
        .unwrap();
    assert_eq!(shop.image.configured_groups(SHOP).count(), 0);
}

#[test]
fn default_dead_letter_topics_are_legal_distinct_and_stable() {
    let (mut shop, orders) = Shop::new();
    let dotted = shop.topic("orders.eu", 9);
    let long = shop.topic(&"t".repeat(249), 1);
    let plain = shop.dead_letter_topic("billing", dotted);
    assert_eq!(
        (plain.name.as_str(), plain.partition_count()),
        ("orders.eu.billing.dlq", 8)
    );
    assert_eq!(plain.settings.retention_ms, Some(14 * 86_400_000));
    let colliding = shop.dead_letter_topic("eu_billing", orders);
    let mut names = BTreeSet::from([plain.name, colliding.name.clone()]);
    for (group, source) in [
        ("eu.billing", orders),
        ("eu/billing", orders),
        ("g", long),
        (&"é".repeat(512), long),
    ] {
        assert!(
            names.insert(shop.dead_letter_topic(group, source).name),
            "{group}"
        );
    }
    shop.commit(delete_topic(&shop.image, plain.id, None))
        .unwrap();
    assert_eq!(shop.dead_letter_topic("eu_billing", orders), colliding);
    shop.assert_consistent();
}

#[test]
fn subscriptions_and_group_settings_are_limited() {
    let (mut shop, orders) = Shop::new();
    let fill = |shop: &mut Shop| {
        (0..1_000).position(|index| {
            shop.subscribe(&format!("{index}"), orders) == Err(Rejection::MetadataLimitReached)
        })
    };
    shop.image
        .apply(&set_quota(SHOP, Quota::Partitions, Some(6)).into())
        .unwrap();
    assert_eq!(fill(&mut shop), Some(16));
    assert_eq!(
        shop.change(orders, "", Some(4)),
        Err(Rejection::MetadataLimitReached)
    );
    shop.image
        .apply(&set_quota(SHOP, Quota::Partitions, None).into())
        .unwrap();
    assert_eq!(fill(&mut shop), Some(TOPIC_SUBSCRIPTIONS_MAX));
    let rejected = (0..10_000).position(|index| {
        shop.configure(&format!("{index}"), "corelog.retry.backoff.ms=1")
            .is_err()
    });
    assert_eq!(rejected, Some(TENANT_GROUP_CONFIGS_MAX));
    shop.commit(Ok(remove_group(&shop.image, SHOP, "0")))
        .unwrap();
    shop.configure("new", "corelog.retry.backoff.ms=1").unwrap();
    shop.subscribe("new", orders).unwrap();
}

#[test]
fn redrives_have_bounded_history_and_rate() {
    let (mut shop, orders) = Shop::new();
    let [retry, other] = ["a", "b"].map(|group| shop.subscribe(group, orders).unwrap());
    let add = |shop: &mut Shop, retry, id, rate| {
        shop.commit(add_redrive(&shop.image, retry, redrive(id, rate)))
    };
    let set = |shop: &mut Shop, id, state| {
        shop.commit(set_redrive_state(&shop.image, retry, RedriveId(id), state))
    };
    let full = Err(Rejection::MetadataLimitReached);
    for id in (0..REDRIVES_MAX as u64).chain([0]) {
        add(&mut shop, retry, id, 100).unwrap();
    }
    assert_eq!(add(&mut shop, retry, 99, 100), full);
    set(&mut shop, 3, RedriveState::Canceled).unwrap();
    assert_eq!(
        set(&mut shop, 3, RedriveState::Running),
        Err(Rejection::InvalidRequest)
    );
    add(&mut shop, retry, 99, 100).unwrap();
    assert!(
        shop.image
            .subscription(retry)
            .unwrap()
            .redrives
            .iter()
            .all(|redrive| redrive.id.0 != 3)
    );
    assert_eq!(add(&mut shop, other, 1, 0), Err(Rejection::InvalidRequest));
    assert_eq!(add(&mut shop, other, 1, 8_500), full);
    set(&mut shop, 0, RedriveState::Paused).unwrap();
    add(&mut shop, other, 1, 8_500).unwrap();
    assert_eq!(set(&mut shop, 0, RedriveState::Running), full);
    shop.assert_consistent();
}

#[test]
fn dead_letter_topic_obeys_a_lowered_partition_limit() {
    let (mut shop, _) = Shop::new();
    let source = shop.topic("wide", 6);
    let retry = shop.subscribe("billing", source).unwrap();
    let mut defaults = TopicDefaults::default();
    defaults.config.partitions_per_topic_max = 4;
    let plan = create_dead_letter_topic(&shop.image, retry, &defaults, &mut shop.ids);
    shop.commit(plan).unwrap();
    let topic = shop.image.topic_named("shop", "wide.billing.dlq").unwrap();
    assert_eq!(topic.partition_count(), 4);
}

#[test]
fn dead_letter_topic_cannot_be_compacted() {
    let (mut shop, orders) = Shop::new();
    let compact = |shop: &mut Shop, topic| shop.change(topic, "cleanup.policy=compact", None);
    let dead_letters = shop.dead_letter_topic("billing", orders).id;
    let table = shop.topic("table", 1);
    assert_eq!(
        compact(&mut shop, dead_letters),
        Err(Rejection::InvalidConfig)
    );
    compact(&mut shop, table).unwrap();
    let configured = shop.configure("billing", "corelog.dead_letter.topic=table");
    assert_eq!(configured, Err(Rejection::InvalidConfig));

    let failures = shop.topic("failures", 1);
    shop.configure("unsubscribed", "corelog.dead_letter.topic=failures")
        .unwrap();
    assert_eq!(compact(&mut shop, failures), Err(Rejection::InvalidConfig));
}

#[test]
fn keys_are_checked_from_the_contract() {
    use crate::metadata::placement::KeyPlacement;
    use crate::partitioner::KeyHashes;

    let (mut shop, orders) = Shop::new();
    let placement = |shop: &Shop, id| shop.image.topic(id).unwrap().settings.placement;

    shop.change(orders, "corelog.order=version", None).unwrap();
    assert_eq!(
        placement(&shop, orders),
        Some(KeyPlacement::Auto(KeyHashes::ALL))
    );
    shop.change(orders, "corelog.partitioner=crc32", None)
        .unwrap();
    shop.change(orders, "corelog.partitioner", None).unwrap();
    let crc32 = KeyPlacement::Auto(KeyHashes::only(corelog_batch::KeyHash::Crc32));
    assert_eq!(placement(&shop, orders), Some(crc32));
    assert_eq!(KeyPlacement::from_code(crc32.code()), Some(crc32));
    let other = shop.change(orders, "corelog.partitioner=fnv1a", None);
    assert_eq!(other, Err(Rejection::InvalidConfig));
    shop.assert_consistent();
}

#[test]
fn kafka_name_of_the_dead_letter_topic_follows_the_same_rules() {
    let (mut shop, orders) = Shop::new();
    let retry = shop.subscribe("workers", orders).unwrap();
    let setting = "errors.deadletterqueue.topic.name=failed";
    shop.configure("workers", setting).unwrap();
    assert_eq!(
        shop.image.retry_policy(retry).unwrap().dead_letter_topic,
        "failed"
    );
    for conflict in [
        "corelog.dead_letter.topic=other",
        "errors.deadletterqueue.topic.name=orders",
    ] {
        assert_eq!(
            shop.configure("workers", conflict),
            Err(Rejection::InvalidConfig)
        );
    }
}

#[test]
fn broker_with_the_fewest_cores_limits_replicated_partitions() {
    let (mut shop, _) = Shop::new();
    for (broker, cores) in [(2, 1), (3, 2)] {
        let records = start_broker(&shop.image, &start(BrokerId(broker), 1, cores));
        shop.commit(records).unwrap();
    }
    let large = shop.topic("large", 10_000);
    let jobs = shop.topic("jobs", 999);
    shop.subscribe("first", jobs).unwrap();

    // Each added partition also has a retry log.
    let is_full = Some(Rejection::MetadataLimitReached);
    assert_eq!(shop.change(jobs, "", Some(1_001)).err(), is_full);
    shop.change(jobs, "", Some(1_000)).unwrap();
    assert_eq!(shop.subscribe("second", jobs).err(), is_full);
    let error = super::plan(&shop.image, &request("more", 1), &mut shop.ids).unwrap_err();
    let expected = "broker 2 would hold 12001 replicas, but its limit is 12000";
    assert!(error.to_string().contains(expected), "{error}");
    // Share consumers would retry indefinitely, and get no assignment for their other topics.
    assert!(!error.rejection.is_retriable());

    // Dead letters and their redrives have a bounded reserve.
    for kind in [SubscriptionKind::Consumer, SubscriptionKind::Shadow] {
        shop.plan_subscription_as(kind, "readers", jobs).unwrap();
        let plan = shop.plan_subscription_as(kind, "readers", large);
        assert_eq!(shop.commit(plan).err(), is_full);
    }

    // Placement avoids the full broker, although no other has fewer replicas.
    let pairs = TopicRequest {
        replication_factor: 2,
        ..request("pairs", 30)
    };
    create(&mut shop.image, &pairs, &mut shop.ids);
    assert_eq!(shop.dead_letter_topic("first", jobs).partition_count(), 8);
}

#[test]
fn dead_letters_have_a_reserve_at_the_limit_of_a_broker() {
    let (mut shop, orders) = Shop::new();
    let large = shop.topic("large", 10_000);
    for partitions in [10_000, 1_000, 100, 10, 1] {
        for index in 0.. {
            let filler = request(&format!("filler-{partitions}-{index}"), partitions);
            let plan = super::plan(&shop.image, &filler, &mut shop.ids);
            if shop.commit(plan.map(|plan| plan.records)).is_err() {
                break;
            }
        }
    }
    let is_full = Some(Rejection::MetadataLimitReached);
    assert_eq!(shop.subscribe("workers", orders).err(), is_full);

    for (kind, group) in [
        (SubscriptionKind::Consumer, "readers"),
        (SubscriptionKind::Shadow, "shadow"),
    ] {
        let plan = shop.plan_subscription_as(kind, group, orders);
        shop.commit(plan).unwrap();
    }
    let retry = shop.image.retry_topic("readers", orders).unwrap().id;
    let plan =
        create_dead_letter_topic(&shop.image, retry, &TopicDefaults::default(), &mut shop.ids);
    shop.commit(plan).unwrap();
    let dead_letters = shop.image.topic_named("shop", "orders.readers.dlq");
    assert!(dead_letters.is_some());

    // The reserve is part of the setting, so a replacement for the broker has room for all its replicas.
    let plan = shop.plan_subscription_as(SubscriptionKind::Consumer, "readers", large);
    let error = plan.unwrap_err().to_string();
    let expected = "would hold 100009 replicas, but its limit is 100000";
    assert!(error.contains(expected), "{error}");
}

#[test]
fn unreplicated_partitions_have_no_limit_per_core() {
    let (mut shop, _) = Shop::new();
    let large = shop.topic("large", 10_000);
    shop.subscribe("first", large).unwrap();
    shop.topic("more", 10_000);
}

#[test]
fn error_at_the_limit_of_a_broker_counts_all_new_replicas() {
    let (mut shop, orders) = Shop::new();
    shop.subscribe("workers", orders).unwrap();
    let mut defaults = TopicDefaults::default();
    defaults.config.partitions_per_broker_max = 11;
    let mut grow = |partitions| {
        let change = TopicChange {
            topic: orders,
            partitions: Some(partitions),
            ..TopicChange::default()
        };
        change_topic(&shop.image, &change, &defaults, &mut shop.ids)
    };
    grow(5).unwrap();
    let error = grow(7).unwrap_err().to_string();
    let expected =
        "would hold 14 replicas, but its limit is 10 (it keeps 1 more for dead letters); it has 6";
    assert!(error.contains(expected), "{error}");
}

#[test]
fn upgrade_changes_the_defaults_only_for_new_share_groups() {
    let (mut shop, _) = Shop::new();
    shop.image = Image::new();
    let former = FeatureRange {
        max: FeatureLevel::INITIAL,
        ..FeatureRange::SUPPORTED
    };
    let records = start_broker_with_levels(&shop.image, &start(super::BROKER, 1, 2), former);
    apply_all(&mut shop.image, &records.unwrap());
    shop.image.apply(&create_tenant("shop").into()).unwrap();
    let [orders, refunds] = ["orders", "refunds"].map(|name| shop.topic(name, 1));
    shop.configure("careful", "share.isolation.level=read_committed")
        .unwrap();
    for group in ["careful", "existing"] {
        shop.subscribe(group, orders).unwrap();
    }

    let records = start_broker(&shop.image, &start(super::BROKER, 2, 2)).unwrap();
    apply_all(&mut shop.image, &records);
    let level = FeatureLevel::V0_2;
    apply_all(&mut shop.image, &[MetadataRecord::FeatureLevel { level }]);
    shop.assert_consistent();
    shop.subscribe("existing", refunds).unwrap();
    shop.subscribe("new", orders).unwrap();
    for (group, topic, isolation) in [
        ("careful", orders, Isolation::ReadCommitted),
        ("existing", orders, Isolation::ReadUncommitted),
        ("existing", refunds, Isolation::ReadUncommitted),
        ("new", orders, Isolation::ReadCommitted),
    ] {
        let retry_topic = shop.image.retry_topic(group, topic).unwrap().id;
        let policy = shop.image.retry_policy(retry_topic).unwrap();
        assert_eq!(policy.isolation, isolation, "{group}");
    }
}

#[test]
fn groups_from_before_the_upgrade_stay_unordered() {
    use crate::share::{Contract, DefaultOrder};

    let (mut shop, _) = Shop::new();
    shop.image = Image::new();
    let former = FeatureRange {
        max: FeatureLevel::V0_2_USERS,
        ..FeatureRange::SUPPORTED
    };
    let records = start_broker_with_levels(&shop.image, &start(super::BROKER, 1, 2), former);
    apply_all(&mut shop.image, &records.unwrap());
    shop.image.apply(&create_tenant("shop").into()).unwrap();
    let orders = shop.topic("orders", 1);
    let existing = shop.subscribe("existing", orders).unwrap();
    let default_of = |image: &Image, group| image.default_order("shop", group, DefaultOrder::Key);
    assert_eq!(default_of(&shop.image, "new"), DefaultOrder::Unordered);

    let records = start_broker(&shop.image, &start(super::BROKER, 2, 2)).unwrap();
    apply_all(&mut shop.image, &records);
    let level = FeatureLevel::V0_3;
    apply_all(&mut shop.image, &[MetadataRecord::FeatureLevel { level }]);
    assert_eq!(default_of(&shop.image, "new"), DefaultOrder::Key);
    assert_eq!(default_of(&shop.image, "existing"), DefaultOrder::Unordered);
    let order = shop.image.group_order(existing).unwrap();
    assert_eq!(order.contract, Contract::DeadLetter);
}
