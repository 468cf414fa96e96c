//! One run of a row: the workload, the fault, the recovery and the collection of the observations.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{GroupSpec, LoadSpec, Phase, Scenario, ScenarioResult, TopicSpec};
use corelog_client::api::cluster::ClusterChange;
use corelog_client::api::operations;
use corelog_client::tokio::Client;
use corelog_client::wire::FindCoordinatorRequest;
use corelog_load::generators::Generators;
use corelog_load::scenario::{Runner, new_topic};
use corelog_tools::{Error, StopRequest};
use tokio::sync::Mutex;
use tokio::task::{LocalSet, spawn_local};

use super::api::{Api, wait_until, wait_within};
use super::checks::{Attribution, Observations, Rule};
use super::cluster::{BROKERS, Cluster, move_leader};
use super::features::Features;
use super::groups::{FencedGroup, Jobs, LONG_MS, Member};
use super::rows::{Fault, Row, Target};
use super::{RowResult, TENANTS};

/// The steady rate of the background load.
pub const RECORDS_PER_S: f64 = 400.0;
const PRODUCERS: u32 = 2;
pub const PARTITIONS: u32 = 2;
const GROUP: &str = "billing";
/// How long the metrics may take to agree with the clients. Share groups report them asynchronously.
const METRICS_TIMEOUT: Duration = Duration::from_secs(15);
/// The controller declines a leader for a minute after it has failed to commit to the partition.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(150);
/// Interval between the requests to move the leaders.
const MOVE_INTERVAL: Duration = Duration::from_secs(3);
const ELECTIONS: &str = "corelog_leaderships_acquired_total";
const REBALANCES: &str = "corelog_group_rebalances_started_total";
const RETURNED_LEASES: &str = "corelog_share_returned_leases_total";
pub const DUPLICATES: &str = "corelog_duplicate_publishes_total";

/// What one round does.
#[derive(Clone, Copy)]
pub struct RoundPlan {
    /// Makes the names of the round's topics and groups unique.
    pub number: usize,
    pub row: &'static Row,
    /// The broker that suffers the fault.
    pub victim: u32,
}

/// The result of a round that was exercised to its end.
struct Outcome {
    /// What shows that the fault happened.
    evidence: String,
    observations: Observations,
    load: ScenarioResult,
}

/// The increases of counters that the setup of a round caused.
#[derive(Clone, Copy)]
struct SetupCounts {
    joins: u64,
    elections: u64,
}

/// The clients of a row, and the brokers that they use.
pub struct Round<'a> {
    pub cluster: &'a Cluster,
    /// The broker that suffers the fault.
    pub victim: u32,
    /// The broker that serves the HTTP clients, so that its counters are complete.
    pub observer: u32,
    pub api: Api,
    /// The topic of the background load.
    pub topic: String,
    pub load: Mutex<Runner>,
    /// The error codes of Produce requests that the row sent itself.
    pub produce_errors: RefCell<Vec<&'static str>>,
    pub jobs: Jobs,
    pub fenced: FencedGroup,
    /// The member that owns the partitions of `fenced`.
    pub owner: Member,
    pub observations: RefCell<Observations>,
    /// Events that only this row causes. Their `counted` is filled in at the end.
    events: RefCell<Vec<Attribution>>,
    pub features: Option<&'a Features>,
}

/// Runs a row on a healthy cluster.
pub async fn run(cluster: &Cluster, plan: RoundPlan, features: Option<&Features>) -> RowResult {
    let RoundPlan { row, victim, .. } = plan;
    let started_at = Instant::now();
    let local = LocalSet::new();
    let outcome = Box::pin(execute(cluster, plan, features));
    let outcome = local.run_until(outcome).await;
    let mut result = RowResult {
        row: row.name,
        injection: row.injection,
        broker: (!matches!(row.target, Target::Clients | Target::Membership)).then_some(victim),
        seconds: started_at.elapsed().as_secs_f64(),
        ..RowResult::default()
    };
    match outcome {
        Ok(Outcome {
            evidence,
            observations,
            load,
        }) => {
            result.evidence = Some(evidence);
            result.load = Some(load);
            result.verdicts = observations.judge();
            result.attributions = observations.attributions;
        }
        Err(error) => {
            let mut message = error.to_string();
            for errors in [&cluster.user_errors, &cluster.operator_errors] {
                if let Some(last) = &errors.borrow().last {
                    message += &format!("; last failed request: {last}");
                }
            }
            result.error = Some(message);
        }
    }
    result
}

/// Deletes the topics that a failed row has left, whose files would look like a leak in a soak.
pub async fn delete_topics(cluster: &Cluster, number: usize) {
    for (tenant, prefix) in [(0, "orders"), (0, "jobs"), (1, "tasks")] {
        let api = cluster.user(tenant, 1);
        let topic = format!("{prefix}-{number}");
        api.delete_topic(&topic).await;
        api.delete_topic(&format!("{topic}-payloads")).await;
        api.delete_topic(&format!("{topic}.{topic}-workers.dlq"))
            .await;
    }
}

fn scenario(row: &Row) -> Scenario {
    Scenario {
        description: row.name.to_owned(),
        brokers: BROKERS.len() as u16,
        topic: TopicSpec {
            partitions: PARTITIONS,
            settings: BTreeMap::new(),
        },
        load: LoadSpec {
            records_per_s: Some(RECORDS_PER_S),
            producers: PRODUCERS,
            keys: 100,
            hot_key_share: if row.fault == Fault::HotKey { 0.9 } else { 0.0 },
            record_bytes: 1_000,
            batch_bytes: 64 << 10,
            linger_ms: 25,
            ..LoadSpec::default()
        },
        groups: vec![GroupSpec {
            name: GROUP.to_owned(),
            consumers: 1,
            fetch_bytes_min: None,
        }],
        ..Scenario::default()
    }
}

async fn execute(
    cluster: &Cluster,
    RoundPlan {
        number,
        row,
        victim,
    }: RoundPlan,
    features: Option<&Features>,
) -> Result<Outcome, Error> {
    cluster.reset_counters().await?;
    let observer = victim % BROKERS.len() as u32 + 1;
    let api = cluster.user(0, observer);
    let topic = format!("orders-{number}");
    let scenario = scenario(row);
    let mut client = cluster.connect().await?;
    client.create_topic(&new_topic(&topic, &scenario)).await?;

    // The first job of each key stays leased during the fault, so its successors must wait.
    let jobs = Jobs::create(api.clone(), format!("jobs-{number}")).await?;
    jobs.publish(0, &["a", "b"], 2).await?;
    jobs.publish(1, &["c", "d"], 2).await?;
    let leased = jobs.lease(4, LONG_MS).await?;
    let fenced = FencedGroup::new(api.clone(), &jobs.topic);
    let owner = fenced.change_owner().await?;
    let tasks = match features {
        Some(_) => Some(Features::prepare(cluster.user(1, observer), number).await?),
        None => None,
    };

    let brokers = cluster.running();
    // A signal cancels the whole row instead.
    let stop = StopRequest::default();
    let generators = Generators::default();
    let mut runner = Box::pin(Runner::start(
        scenario,
        &topic,
        &brokers,
        &generators,
        &stop,
    ))
    .await?;
    Box::pin(runner.warm_up(Some(RECORDS_PER_S))).await?;
    let round = Round {
        cluster,
        victim,
        observer,
        api,
        topic,
        load: Mutex::new(runner),
        produce_errors: RefCell::default(),
        jobs,
        fenced,
        owner,
        observations: RefCell::default(),
        events: RefCell::default(),
        features,
    };
    // The joins so far must not explain a redelivery.
    cluster.scrape(&BROKERS).await?;
    let joins = cluster.metrics().increase(REBALANCES);
    round.begin_phase("steady", 1.0).await?;
    if matches!(row.target, Target::KilledLeader | Target::Leader) {
        Box::pin(round.make_victim_lead()).await?;
        cluster.scrape(&BROKERS).await?;
    }
    let elections = cluster.metrics().increase(ELECTIONS);
    round.wait_for_progress().await?;

    let is_recovered = Cell::new(false);
    let fault = async {
        let evidence = Box::pin(round.inject(row.fault)).await?;
        round.fenced.probe(&round.observations).await?;
        cluster.restore().await?;
        is_recovered.set(true);
        Ok::<_, Error>(evidence)
    };
    let traffic = async {
        match features.zip(tasks.as_ref()) {
            Some((features, tasks)) => {
                let api = cluster.user(1, observer);
                Box::pin(features.run(&api, tasks, &round.observations, &is_recovered)).await
            }
            None => Ok(()),
        }
    };
    let (evidence, ()) = tokio::try_join!(fault, traffic)?;

    round.fenced.probe(&round.observations).await?;
    // Only a job that overtakes a leased one can be delivered now.
    let early = round.jobs.fetch(LONG_MS).await?;
    round.jobs.complete(&leased).await?;
    round.jobs.complete(&early).await?;
    round.jobs.drain(LONG_MS, &round.observations).await?;
    round.wait_for_progress().await?;
    let load = {
        let mut runner = round.load.lock().await;
        Box::pin(runner.finish()).await?;
        Box::pin(runner.audit(&brokers.target)).await?;
        runner.report()
    };

    let setup = SetupCounts { joins, elections };
    let started_at = Instant::now();
    let attributions = loop {
        cluster.scrape(&BROKERS).await?;
        let attributions = round.attribute(row, &load, setup, tasks.as_ref());
        if attributions.iter().all(Attribution::holds) || started_at.elapsed() > METRICS_TIMEOUT {
            break attributions;
        }
        tokio::time::sleep(METRICS_TIMEOUT / 50).await;
    };
    round.delete().await;
    if let Some(tasks) = tasks {
        tasks.delete().await;
    }
    let observations = Observations {
        acknowledged: load.acknowledged,
        log: load.audit.clone().unwrap_or_default().log,
        group: load.groups[0].delivery.clone(),
        attributions,
        ..round.observations.take()
    };
    Ok(Outcome {
        evidence,
        observations,
        load,
    })
}

impl Round<'_> {
    /// Injects a fault and returns the evidence that it happened. The caller restores the cluster.
    async fn inject(&self, fault: Fault) -> Result<String, Error> {
        match fault {
            Fault::CrashBeforeReplication => self.crash_before_replication().await,
            Fault::CrashAfterCommit => self.crash_after_commit().await,
            Fault::CrashBeforeResponse => self.crash_before_response().await,
            Fault::ZoneLoss => self.lose_zone().await,
            Fault::NetworkPartition => self.partition_network().await,
            Fault::FullDisk => self.fill_disk().await,
            Fault::StaleLeader => self.suspend_leader().await,
            Fault::SickBroker => self.stall_leader().await,
            Fault::RollingRestart => self.restart_in_turn().await,
            Fault::ScaleOut => self.scale_out().await,
            Fault::HotKey => self.find_hot_key().await,
            Fault::TriplePeak => self.triple_rate().await,
            Fault::ConsumerCrash { has_committed } => self.crash_consumers(has_committed).await,
            Fault::StaleCommit => self.commit_during_rebalance().await,
            Fault::PoisonMessage => self.skip_poison_message().await,
            Fault::FailedPublish => self.fail_publish_of_upload().await,
            Fault::ObjectReadFailure => self.hide_object().await,
            Fault::Redrive => self.redrive_dead_letter().await,
        }
    }

    /// The consumer group of the background load.
    fn group(&self) -> String {
        format!("{}-{GROUP}", self.topic)
    }

    /// Lets the producers publish at this multiple of the steady rate.
    pub async fn begin_phase(&self, name: &str, publish: f64) -> Result<(), Error> {
        let phase = Phase {
            name: name.to_owned(),
            publish,
            ..Phase::default()
        };
        self.load.lock().await.begin_phase(&phase).await
    }

    pub async fn acknowledged(&self) -> Result<u64, Error> {
        let mut runner = self.load.lock().await;
        runner.poll().await?;
        Ok(runner.acknowledged())
    }

    /// Waits until as many records are acknowledged as were due so far, and a hundred more.
    pub async fn wait_for_progress(&self) -> Result<(), Error> {
        let target = self.acknowledged().await? + self.load.lock().await.outstanding() + 100;
        let condition = async || Ok(self.acknowledged().await? >= target);
        wait_until("publishes to be acknowledged", condition).await
    }

    /// Transfers the leadership of the background load's partitions.
    pub async fn move_leaders(&self, to: u32) -> Result<(), Error> {
        let topic = format!("{}/{}", TENANTS[0], self.topic);
        for partition in 0..PARTITIONS {
            let operator = self.cluster.operator(self.observer);
            // For a minute, the controller declines a broker that failed to commit to the partition.
            let started_at = Instant::now();
            while let Err(error) = operator.call(&move_leader(&topic, partition, to)).await {
                if started_at.elapsed() > LEADERSHIP_TIMEOUT {
                    return Err(error);
                }
                tokio::time::sleep(MOVE_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Makes the victim the leader of the background load, of the jobs and of all groups.
    async fn make_victim_lead(&self) -> Result<(), Error> {
        let operator = self.cluster.operator(self.observer);
        // The controller would otherwise spread the leaders again.
        for broker in BROKERS.into_iter().filter(|id| *id != self.victim) {
            let cordon = operations::change_cluster(&ClusterChange::Cordon { broker });
            operator.call(&cordon).await?;
        }
        self.request_leadership().await;
        self.wait_until_victim_leads().await
    }

    /// Waits until the victim leads the row's topics and coordinates its groups, and repeats the
    /// requests for that.
    pub async fn wait_until_victim_leads(&self) -> Result<(), Error> {
        let mut client = self.cluster.connect().await?;
        let mut requested_at = Instant::now();
        let subject = "the victim to lead the row's topics and groups";
        wait_within(LEADERSHIP_TIMEOUT, subject, async || {
            let is_leading = self.is_victim_leading(&mut client).await;
            if !is_leading && requested_at.elapsed() > MOVE_INTERVAL {
                self.request_leadership().await;
                requested_at = Instant::now();
            }
            Ok(is_leading.then_some(()))
        })
        .await
    }

    async fn is_victim_leading(&self, client: &mut Client) -> bool {
        for topic in [&self.topic, &self.jobs.topic] {
            let partitions = self.describe(topic, self.victim).await;
            if partitions
                .is_none_or(|partitions| partitions.leaders != [self.victim; PARTITIONS as usize])
            {
                return false;
            }
        }
        for group in [&self.group(), &self.fenced.name] {
            let request = FindCoordinatorRequest {
                key: group.as_str().into(),
                ..FindCoordinatorRequest::default()
            };
            let found = client.call(&request).await;
            if !found.is_ok_and(|coordinator| coordinator.node_id == self.victim.cast_signed()) {
                return false;
            }
        }
        true
    }

    async fn request_leadership(&self) {
        let operator = self.cluster.operator(self.observer);
        let mut moves = Vec::new();
        for (topic, partitions) in [
            (
                "__consumer_offsets".to_owned(),
                crate::cluster::COORDINATOR_PARTITIONS,
            ),
            (format!("{}/{}", TENANTS[0], self.jobs.topic), PARTITIONS),
            (format!("{}/{}", TENANTS[0], self.topic), PARTITIONS),
        ] {
            for partition in 0..partitions {
                let change = move_leader(&topic, partition, self.victim);
                let operator = operator.clone();
                moves.push(spawn_local(async move { operator.send(&change).await }));
            }
        }
        for request in moves {
            // The caller repeats a request that the controller declines.
            let _ = request.await;
        }
    }

    /// Declares something that only the clients of this row see, and its counter.
    pub fn record_event(&self, event: &str, seen: u64, metric: &str, rule: Rule) {
        self.events.borrow_mut().push(Attribution {
            event: event.to_owned(),
            seen,
            metric: Some(metric.to_owned()),
            counted: 0,
            rule,
        });
    }

    /// Matches what the clients saw with the latest scrapes.
    fn attribute(
        &self,
        row: &Row,
        load: &ScenarioResult,
        setup: SetupCounts,
        tasks: Option<&Jobs>,
    ) -> Vec<Attribution> {
        let metrics = self.cluster.metrics();
        let mut produce_errors = load.produce_errors.clone();
        for code in self.produce_errors.borrow().iter() {
            *produce_errors.entry(code).or_default() += 1;
        }
        let mut all = self.events.borrow().clone();
        for event in &mut all {
            event.counted = event
                .metric
                .as_ref()
                .map_or(0, |metric| metrics.increase(metric));
        }
        let mut add = |event: &str, seen, metric: Option<&str>, counted, rule| {
            all.push(Attribution {
                event: event.to_owned(),
                seen,
                metric: metric.map(str::to_owned),
                counted,
                rule,
            });
        };

        // An error that only the brokers counted must be explained too. In a soak, it may be one of
        // the canary or the mirror.
        let equal = |unseen_max| {
            self.features
                .map_or(Rule::Equal { unseen_max }, |_| Rule::AtLeast)
        };
        let users = self.cluster.user_errors.borrow();
        let operator = self.cluster.operator_errors.borrow();
        let mut types = metrics.label_values("corelog_http_errors_total", "type");
        types.extend(users.by_type.keys().cloned());
        for name in types {
            let count = |errors: &BTreeMap<String, u64>| errors.get(&name).copied().unwrap_or(0);
            let metric = format!("corelog_http_errors_total{{type=\"{name}\"}}");
            let seen = count(&users.by_type);
            let counted = metrics.increase(&metric);
            let unseen_max = count(&operator.by_type) + operator.unanswered + users.unanswered;
            add(
                "HTTP error",
                seen,
                Some(&metric),
                counted,
                equal(unseen_max),
            );
        }
        let mut codes = metrics.label_values("corelog_produce_errors_total", "code");
        codes.extend(produce_errors.keys().map(|code| (*code).to_owned()));
        let at_most = |unseen_max| {
            self.features
                .map_or(Rule::AtMost { unseen_max }, |_| Rule::Client)
        };
        let rule = match row.target {
            // The errors of the leader since its last scrape are missing.
            Target::KilledLeader => at_most(load.lost_responses),
            _ => equal(load.lost_responses),
        };
        for code in codes {
            let metric = format!("corelog_produce_errors_total{{code=\"{code}\"}}");
            let seen = produce_errors.get(code.as_str()).copied().unwrap_or(0);
            let counted = metrics.increase(&metric);
            add("Produce error", seen, Some(&metric), counted, rule);
        }
        let resent = load.lost_responses + produce_errors.values().sum::<u64>();
        let counted = metrics.increase(DUPLICATES);
        add(
            "batch sent again",
            resent,
            Some(DUPLICATES),
            counted,
            at_most(0),
        );

        let rebalances = metrics.increase(REBALANCES).saturating_sub(setup.joins);
        let mut add_rebalance = |event: &str, seen| {
            add(event, seen, Some(REBALANCES), rebalances, Rule::Cause);
        };
        add_rebalance("record consumed again", load.groups[0].delivery.redelivered);
        add_rebalance("stale commit of the consumer", load.groups[0].stale_commits);

        // An error without records is one of the consumer. Only the failure of a broker explains it.
        let failover = (row.target != Target::Clients).then_some(ELECTIONS);
        let elections = metrics.increase(ELECTIONS).saturating_sub(setup.elections);
        for (message, _) in load.errors.iter().filter(|(_, records)| **records == 0) {
            add(message, 1, failover, elections, Rule::Cause);
        }
        for (message, records) in load.errors.iter().filter(|(_, records)| **records > 0) {
            add(message, *records, None, 0, Rule::Cause);
        }

        let exact = Rule::Equal { unseen_max: 0 };
        for jobs in [Some(&self.jobs), tasks].into_iter().flatten() {
            let ledger = jobs.ledger.borrow();
            for (event, seen, label, rule) in [
                (
                    "job delivered again",
                    ledger.redeliveries,
                    "redelivered",
                    ledger.redelivery_rule(metrics.increase(RETURNED_LEASES)),
                ),
                (
                    "job dead-lettered",
                    jobs.dead_letters.get(),
                    "dead_lettered",
                    exact,
                ),
                ("job given up", jobs.skipped.get(), "skipped", exact),
                ("job expired", 0, "expired", exact),
            ] {
                let selector =
                    |group: &str| format!("corelog_share_events_total{{{group}event=\"{label}\"}}");
                let counted = metrics.maximum(&selector(&format!("group=\"{}\",", jobs.group)));
                add(event, seen, Some(&selector("")), counted, rule);
            }
        }
        all.retain(|attribution| {
            let has_unseen =
                matches!(attribution.rule, Rule::Equal { .. }) && attribution.counted > 0;
            attribution.seen > 0 || has_unseen || !attribution.holds()
        });
        all
    }

    async fn delete(&self) {
        self.fenced.leave(&self.owner).await;
        self.api.delete_group(&self.fenced.name).await;
        self.api.delete_group(&self.group()).await;
        self.api.delete_topic(&self.topic).await;
        self.jobs.delete().await;
    }
}
