//! The native client against a secured broker, on both of its runtimes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::core::{
    ConsumerSettings, Credentials, GroupSettings, Mechanism, Message, ProducerRecord,
    ProducerSettings, PublishError, PublishFailure, ShareCounts, ShareSettings, StartAt,
};
use corelog_client::transport::{
    Acl, AclFilter, AclOperation, CertificateFiles, Client, ClientError, ClientSettings, Consumer,
    NewTopic, PatternType, Producer, ResourceType, Runtime, ShareConsumer, Tls, TlsSettings,
    Worker,
};
use corelog_fixture::Cluster;
use corelog_harness::certificates::{Authority, Identity};
use corelog_harness::wait;
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::native_client::{TOPIC, publish, results, sorted};
use corelog_steps::security::shop::{TENANT, token};
use corelog_steps::security::{OPERATOR, password};
use corelog_wire::ErrorCode;
use serde_json::json;

use super::Setup;
use crate::runtimes::on_both_runtimes;

type Shop = corelog_steps::security::shop::Shop<Cluster>;

const MECHANISMS: [Mechanism; 3] = [
    Mechanism::Plain,
    Mechanism::ScramSha256,
    Mechanism::ScramSha512,
];

fn start() -> Shop {
    let shop = Shop::start(Setup::standalone());
    shop.create_topic_and_group(TOPIC);
    shop
}

fn tls(authority: &Authority, identity: Option<Identity>) -> ClientSettings {
    let settings = TlsSettings {
        ca_file: Some(authority.ca_file()),
        certificate: identity.map(|identity| CertificateFiles {
            chain_file: identity.certificate_file,
            key_file: identity.key_file,
        }),
    };
    ClientSettings {
        tls: Some(Tls::new(&settings).unwrap()),
        connect_timeout_ms: 60_000,
        ..ClientSettings::default()
    }
}

fn sasl(shop: &Shop, credentials: Credentials) -> ClientSettings {
    ClientSettings {
        credentials: Some(credentials),
        ..tls(&shop.secured.authority, None)
    }
}

fn user(shop: &Shop, name: &str) -> ClientSettings {
    sasl(
        shop,
        Credentials::new(Mechanism::Plain, name, &password(name)),
    )
}

async fn connect<R: Runtime>(shop: &Shop, settings: &ClientSettings) -> Client<R> {
    Client::connect(&shop.secured.bootstrap(), settings.clone())
        .await
        .unwrap()
}

/// A producer, and a consumer in the group that is named after the topic.
async fn pair<R: Runtime>(shop: &Shop, settings: &ClientSettings) -> (Producer<R>, Consumer<R>) {
    // Small batches keep several requests in flight.
    let batching = ProducerSettings {
        batch_bytes_max: 1_000,
        ..ProducerSettings::default()
    };
    let mut consumer = Consumer::new(connect(shop, settings).await, ConsumerSettings::default());
    consumer.join(GroupSettings::new(TOPIC, &[TOPIC]), StartAt::Earliest);
    (
        Producer::start(connect(shop, settings).await, batching),
        consumer,
    )
}

/// Publishes, consumes and commits 200 records, which must arrive once and in order.
async fn exchange<R: Runtime>((producer, consumer): &mut (Producer<R>, Consumer<R>), round: u32) {
    let numbers = round * 200..(round + 1) * 200;
    publish(producer, numbers.clone()).await;
    let consumed = results(consumer, numbers.len()).await;
    assert!(consumed.values().all(|numbers| numbers.is_sorted()));
    assert_eq!(sorted(consumed), Vec::from_iter(numbers));
    consumer.commit().await.unwrap();
}

/// Publishes until a revocation or a quota takes effect.
async fn publish_error<R: Runtime>(producer: &Producer<R>, topic: &str) -> PublishError {
    let start = Instant::now();
    while start.elapsed() < wait::TIMEOUT {
        if let Err(error) = producer.publish(&ProducerRecord::to(topic)).await {
            return error;
        }
    }
    panic!("every record was stored");
}

async fn consume_error<R: Runtime>(consumer: &mut Consumer<R>) -> ClientError {
    loop {
        match consumer.next(60_000).await {
            Ok(records) => assert!(records.is_some(), "{:?}", consumer.stall_reason()),
            Err(error) => return error,
        }
    }
}

on_both_runtimes!(valid_credentials_work_and_invalid_ones_report_the_cause(
    super::start()
));
async fn valid_credentials_work_and_invalid_ones_report_the_cause<R: Runtime>(shop: Shop) {
    let authority = &shop.secured.authority;
    let other = Authority::new().unwrap();
    let with_password = |password: &str| {
        MECHANISMS.map(|mechanism| sasl(&shop, Credentials::new(mechanism, "bob", password)))
    };
    let mut valid = with_password(&password("bob")).to_vec();
    valid.push(sasl(&shop, Credentials::token(&token("bob", 3_600))));
    valid.push(tls(authority, authority.issue("bob").ok()));
    for (round, settings) in (0..).zip(valid) {
        let mut pair = pair::<R>(&shop, &settings).await;
        exchange(&mut pair, round).await;
        pair.1.leave().await.unwrap();
    }

    let mut invalid = with_password("guessed")
        .map(|settings| (settings, "SASL_AUTHENTICATION_FAILED"))
        .to_vec();
    invalid.push((
        sasl(&shop, Credentials::token("a.b.c")),
        "SASL_AUTHENTICATION_FAILED",
    ));
    invalid.push((tls(&other, None), "TLS"));
    invalid.push((tls(authority, other.issue("bob").ok()), "TLS"));
    invalid.push((tls(authority, None), "credentials"));
    invalid.push((ClientSettings::default(), "TLS"));
    for (settings, cause) in invalid {
        let error = Client::<R>::connect(&shop.secured.bootstrap(), settings)
            .await
            .unwrap_err();
        assert!(error.to_string().contains(cause), "{cause}: {error}");
    }
    let missing = TlsSettings {
        ca_file: Some(shop.secured.file("missing.pem")),
        certificate: None,
    };
    assert!(
        Tls::new(&missing)
            .unwrap_err()
            .to_string()
            .contains("missing.pem")
    );
}

on_both_runtimes!(both_passwords_of_a_rotation_log_in_with_every_mechanism(
    super::start()
));
async fn both_passwords_of_a_rotation_log_in_with_every_mechanism<R: Runtime>(shop: Shop) {
    let change = json!({ "password": "new", "old_password": "keep" });
    shop.secured.change("PATCH", "/v1/users/bob", &change);
    let mut round = 0;
    for password in [password("bob").as_str(), "new"] {
        for mechanism in MECHANISMS {
            let settings = sasl(&shop, Credentials::new(mechanism, "bob", password));
            let mut pair = pair::<R>(&shop, &settings).await;
            exchange(&mut pair, round).await;
            pair.1.leave().await.unwrap();
            round += 1;
        }
    }
}

on_both_runtimes!(sessions_are_renewed_without_losing_or_reordering_records(
    super::start()
));
async fn sessions_are_renewed_without_losing_or_reordering_records<R: Runtime>(shop: Shop) {
    let is_down = Arc::new(AtomicBool::new(false));
    let fails = is_down.clone();
    let provider = Credentials::token_provider(move || {
        std::future::ready(if fails.load(Ordering::Relaxed) {
            Err(io::Error::other("the issuer is down"))
        } else {
            Ok(token("bob", 4))
        })
    });
    let mut pair = pair::<R>(&shop, &sasl(&shop, provider)).await;
    // The connections for producing, fetching and committing each renew their session.
    for round in (0..).take_while(|_| shop.reauthentications() < 3) {
        assert!(round < 2_000, "no session was renewed");
        exchange(&mut pair, round).await;
    }
    is_down.store(true, Ordering::Relaxed);
    let error = publish_error(&pair.0, TOPIC).await;
    assert!(error.to_string().contains("the issuer is down"), "{error}");
}

on_both_runtimes!(throttled_worker_loses_no_lease_or_attempt(super::start()));
async fn throttled_worker_loses_no_lease_or_attempt<R: Runtime>(shop: Shop) {
    let bob = user(&shop, "bob");
    let producer = Producer::start(connect::<R>(&shop, &bob).await, ProducerSettings::default());
    for number in 0..100 {
        publish(&producer, number..number + 1).await;
    }
    let set_rate = |rate: Option<u64>| {
        shop.secured
            .set_quotas(TENANT, &json!({ "egress_bytes_per_s": rate }))
    };
    let throttled_ms = || {
        let tenant = shop.secured.get(OPERATOR, "/v1/tenants/shop");
        tenant["usage"]["egress_bytes_per_s"]["throttled_ms"].as_u64()
    };
    set_rate(Some(200));
    let handled = &Cell::new(0);
    let handler = |message: Message| async move {
        assert_eq!(message.attempt, 1);
        handled.set(handled.get() + 1);
        Ok(())
    };
    // Removes the quota once the worker has made progress under it. Completes only if the worker hangs.
    let shutdown = async {
        let deadline = Instant::now() + wait::TIMEOUT;
        while (handled.get() < 5 || throttled_ms() == Some(0)) && Instant::now() < deadline {
            R::sleep_until(Instant::now() + Duration::from_millis(50)).await;
        }
        set_rate(None);
        R::sleep_until(deadline).await;
    };
    let settings = ShareSettings {
        start: Some(StartAt::Earliest),
        lease_ms: Some(LONG_LEASE_MS as u32),
        ..ShareSettings::new(TOPIC, &[TOPIC])
    };
    let consumer = ShareConsumer::new(connect::<R>(&shop, &bob).await, settings);
    let counts = Worker::new(consumer, 8)
        .messages_max(100)
        .run(handler, shutdown)
        .await;
    assert_eq!(
        counts.unwrap(),
        ShareCounts {
            acked: 100,
            nacked: 0,
            lost: 0
        }
    );
    assert!(throttled_ms() > Some(0));
}

on_both_runtimes!(denials_are_reported_instead_of_retried(super::start()));
async fn denials_are_reported_instead_of_retried<R: Runtime>(shop: Shop) {
    let denied = Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    let bob = user(&shop, "bob");
    let mut alice = connect::<R>(&shop, &user(&shop, "alice")).await;
    let mut clients = pair::<R>(&shop, &bob).await;
    exchange(&mut clients, 0).await;
    assert_eq!(
        ClientError::from(publish_error(&clients.0, "other").await).code(),
        denied
    );
    shop.secured
        .allow(TENANT, "bob", "read", "group", "allowed");
    for (group, topic, code) in [
        ("other", TOPIC, Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)),
        ("allowed", "other", denied),
    ] {
        let mut consumer =
            Consumer::new(connect::<R>(&shop, &bob).await, ConsumerSettings::default());
        consumer.join(GroupSettings::new(group, &[topic]), StartAt::Earliest);
        assert_eq!(consume_error(&mut consumer).await.code(), code);
    }

    let on_topics = AclFilter {
        resource_type: Some(ResourceType::Topic),
        ..AclFilter::default()
    };
    let acls = alice.delete_acls(&on_topics).await.unwrap();
    // The lookup of the other topic also removes the leaders of the first from the metadata.
    for topic in [TOPIC, "other", TOPIC] {
        assert_eq!(
            ClientError::from(publish_error(&clients.0, topic).await).code(),
            denied
        );
    }
    assert_eq!(consume_error(&mut clients.1).await.code(), denied);
    alice.create_acls(&acls).await.unwrap();
    publish(&clients.0, 0..10).await;

    let mut consumer = Consumer::new(connect::<R>(&shop, &bob).await, ConsumerSettings::default());
    consumer.assign_topic(TOPIC, StartAt::Latest).await.unwrap();
    for mechanism in [Mechanism::ScramSha256, Mechanism::ScramSha512] {
        alice
            .set_scram_credential("bob", mechanism, "replaced")
            .await
            .unwrap();
    }
    assert!(consume_error(&mut consumer).await.is_access_denied());
    for topic in [TOPIC, "new"] {
        // Requests are denied until the broker closes the connection.
        loop {
            match publish_error(&clients.0, topic).await.failure() {
                PublishFailure::Authentication(_) => break,
                other => assert!(matches!(other, PublishFailure::Rejected { .. }), "{other}"),
            }
        }
    }
}

on_both_runtimes!(admin_calls_manage_users_acls_and_quotas(super::start()));
async fn admin_calls_manage_users_acls_and_quotas<R: Runtime>(shop: Shop) {
    let mut operator = connect::<R>(&shop, &user(&shop, OPERATOR)).await;
    let mut alice = connect::<R>(&shop, &user(&shop, "alice")).await;
    let mechanism = Mechanism::ScramSha512;
    alice
        .set_scram_credential("carol", mechanism, &password("carol"))
        .await
        .unwrap();
    let identity = shop.secured.get("carol", "/v1/whoami");
    assert!(identity["tenant"] == TENANT && identity["role"] == "user");
    let credentials = alice.scram_credentials().await.unwrap();
    let users = Vec::from_iter(credentials.iter().map(|credential| &credential.user));
    assert_eq!(users, ["alice", "alice", "bob", "bob", "carol"]);
    shop.secured.create_user("default", "dave", "user");
    let takeover = alice
        .set_scram_credential("dave", mechanism, "guessed")
        .await;
    assert_eq!(
        takeover.unwrap_err().code(),
        Some(ErrorCode::DUPLICATE_RESOURCE)
    );

    let acls = [Acl {
        pattern_type: PatternType::Prefixed,
        ..Acl::allow("carol", AclOperation::Write, ResourceType::Topic, "ord")
    }];
    alice.create_acls(&acls).await.unwrap();
    let filter = AclFilter {
        principal: Some("User:carol".into()),
        pattern_type: Some(PatternType::Match),
        resource: Some(TOPIC.into()),
        ..AclFilter::default()
    };
    assert_eq!(alice.acls(&filter).await.unwrap(), acls);
    assert_eq!(operator.acls(&filter).await.unwrap(), []);
    let mut carol = connect::<R>(&shop, &user(&shop, "carol")).await;
    assert!(carol.acls(&filter).await.unwrap_err().is_access_denied());
    let producer = Producer::start(carol, ProducerSettings::default());

    let rate = [("producer_byte_rate", Some(20_000.0))];
    assert!(
        alice
            .alter_quotas(TENANT, &rate)
            .await
            .unwrap_err()
            .is_access_denied()
    );
    operator.alter_quotas(TENANT, &rate).await.unwrap();
    let expected = BTreeMap::from([("producer_byte_rate".to_owned(), 20_000.0)]);
    assert_eq!(alice.quotas(TENANT).await.unwrap(), expected);
    assert_eq!(
        shop.secured.get("alice", "/v1/tenants/shop/quotas")["ingress_bytes_per_s"],
        20_000
    );
    // These records exceed the burst allowance.
    publish(&producer, 0..700).await;

    let amounts = [
        ("producer_byte_rate", None),
        ("partitions", Some(3.0)),
        ("stored_bytes", Some(1.0)),
    ];
    operator.alter_quotas(TENANT, &amounts).await.unwrap();
    for (quota, error) in [
        (
            "partitions",
            alice
                .create_topic(&NewTopic::new("more", 1))
                .await
                .unwrap_err(),
        ),
        ("stored_bytes", publish_error(&producer, TOPIC).await.into()),
    ] {
        assert_eq!(error.code(), Some(ErrorCode::POLICY_VIOLATION), "{error}");
        assert!(error.to_string().contains(quota), "{error}");
    }
    alice
        .delete_scram_credential("carol", mechanism)
        .await
        .unwrap();
    assert_eq!(alice.scram_credentials().await.unwrap(), credentials[..4]);
}
