//! Tests of a multi-broker Raft group: joining, leaving, restarting and message delivery.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use corelog_control::handshake::Secret;
use corelog_control::{
    Control, ControlError, ControlOptions, Inbound, PeerOptions, discover_cluster_id,
};
use corelog_engine::controller::{BrokerStart, start_broker};
use corelog_engine::ids::{BrokerId, ClusterId, IncarnationId};
use corelog_engine::metadata::{
    Address, BROKER_ADDRESSES_MAX, BrokerMode, BrokerRegistered, ClusterConfigChange, FeatureLevel,
    FeatureRange, Image, MetadataRecord, STRING_BYTES_MAX,
};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const CLUSTER: ClusterId = ClusterId([5; 16]);
const TIMEOUT: Duration = Duration::from_secs(90);

fn random_id() -> [u8; 16] {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let mut id = [0; 16];
    id[..4].copy_from_slice(&NEXT.fetch_add(1, Ordering::Relaxed).to_le_bytes());
    id
}

/// The id, metadata directory and address of one broker.
struct Node {
    broker: BrokerId,
    directory: PathBuf,
    address: SocketAddr,
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

fn nodes(count: u32) -> Vec<Node> {
    // An ephemeral port could be taken by another test while its node is down.
    static PORT: AtomicU32 = AtomicU32::new(10_000);
    let host = Ipv4Addr::from(0x7f80_0000 | std::process::id());
    let node = |number| {
        let id = u128::from_le_bytes(random_id());
        let name = format!("corelog-group-{}-{id}", std::process::id());
        Node {
            broker: BrokerId(number),
            directory: std::env::temp_dir().join(name),
            address: (host, PORT.fetch_add(1, Ordering::Relaxed) as u16).into(),
        }
    };
    (1..=count).map(node).collect()
}

fn options(node: &Node, join: Option<&Node>) -> (ControlOptions, mpsc::Receiver<Inbound>) {
    let (inbound, inbound_rx) = mpsc::channel(100);
    let mut options = ControlOptions::new(&node.directory, node.broker);
    options.peers = Some(PeerOptions {
        tls: None,
        listen: node.address,
        advertised: node.address.to_string(),
        secrets: tokio::sync::watch::channel(Secret::new(b"secret").into()).1,
        cluster: CLUSTER,
        incarnation: IncarnationId(random_id()),
        seeds: join.iter().map(|first| first.address.to_string()).collect(),
        random_id,
        inbound,
    });
    (options, inbound_rx)
}

async fn open(node: &Node, join: Option<&Node>) -> (Control, mpsc::Receiver<Inbound>) {
    let (options, inbound_rx) = options(node, join);
    let opened = timeout(TIMEOUT, Control::open(options)).await.unwrap();
    (opened.unwrap(), inbound_rx)
}

/// Retries until the registration is committed.
async fn register_broker(control: &Control, broker: BrokerId) {
    register_in_zone(control, broker, &format!("zone-{broker}")).await;
}

async fn register_in_zone(control: &Control, broker: BrokerId, zone: &str) {
    let start = BrokerStart {
        broker,
        incarnation: IncarnationId(random_id()),
        zone: zone.into(),
        cores: 1,
        addresses: Vec::new(),
    };
    let attempts = async {
        loop {
            let start = start.clone();
            let decision = move |image: &Image| Ok((start_broker(image, &start)?, ()));
            match control.decide(decision).await {
                Ok(_) => return,
                Err(ControlError::Rejected(rejection)) => panic!("{rejection}"),
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(TIMEOUT, attempts).await.unwrap();
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, waiting).await.expect(description);
}

/// Starts all nodes, with the first as the seed of the others. The first three become voters.
async fn open_all(nodes: &[Node]) -> Vec<Control> {
    open_all_with_round_trip(nodes, 0).await
}

async fn open_all_with_round_trip(nodes: &[Node], round_trip_ms: u64) -> Vec<Control> {
    let mut controls = Vec::new();
    for node in nodes {
        let first = (node.broker != BrokerId(1)).then_some(&nodes[0]);
        let (mut options, _) = options(node, first);
        options.round_trip_ms = round_trip_ms;
        let opened = timeout(TIMEOUT, Control::open(options)).await.unwrap();
        let control = opened.unwrap();
        register_broker(&control, node.broker).await;
        controls.push(control);
        if controls.len() >= 3 {
            wait_for_voters(&controls).await;
        }
    }
    controls
}

/// A broker that catches up slowly joins as a learner, and is promoted by the periodic rebalancing.
async fn wait_for_voters(controls: &[Control]) {
    rebalance_until(controls, &HashMap::new(), || {
        let voters = |control: &Control| control.members().iter().filter(|member| member.2).count();
        controls.iter().all(|control| voters(control) == 3)
    })
    .await;
}

async fn rebalance_until(
    controls: &[Control],
    exited: &HashMap<BrokerId, IncarnationId>,
    is_done: impl Fn() -> bool,
) {
    let rebalancing = async {
        while !is_done() {
            for control in controls {
                control.rebalance_voters(exited).await;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, rebalancing).await.unwrap();
}

fn brokers(control: &Control) -> usize {
    control.read(|image| image.brokers().count())
}

#[tokio::test]
async fn three_voters_survive_the_loss_of_the_leader() {
    let nodes = nodes(3);
    let mut controls = open_all(&nodes).await;
    for control in &controls {
        wait_until("all brokers are registered", || brokers(control) == 3).await;
    }
    wait_until("a leader", || controls[0].leader().borrow().is_some()).await;
    let leader = controls[0].leader().borrow().unwrap();
    let index = nodes
        .iter()
        .position(|member| member.broker == leader)
        .unwrap();
    controls.remove(index).shutdown().await.unwrap();
    // The remaining voters elect a new leader, and the old leader rejoins.
    register_broker(&controls[0], nodes[(index + 1) % 3].broker).await;
    let (restarted, _) = open(&nodes[index], None).await;
    let incarnation = |control: &Control, index: usize| {
        control.read(|image| {
            image
                .broker(nodes[index].broker)
                .and_then(|member| member.incarnation)
        })
    };
    register_broker(&restarted, nodes[index].broker).await;
    let newest = incarnation(&restarted, index);
    wait_until("the new incarnation is replicated", || {
        controls
            .iter()
            .all(|control| incarnation(control, index) == newest)
    })
    .await;
    for control in controls {
        control.shutdown().await.unwrap();
    }
    restarted.shutdown().await.unwrap();
}

/// A wiped broker must not vote twice in a term, so the group removes it before it rejoins.
#[tokio::test]
async fn wiped_broker_rejoins() {
    let nodes = nodes(3);
    let mut controls = open_all(&nodes).await;
    for round in 0..3 {
        let wiped = &nodes[round];
        controls.remove(0).shutdown().await.unwrap();
        std::fs::remove_dir_all(&wiped.directory).unwrap();
        let (restarted, _) = open(wiped, Some(&nodes[(round + 1) % 3])).await;
        wait_until("the wiped broker has caught up", || {
            brokers(&restarted) == 3
        })
        .await;
        register_broker(&restarted, wiped.broker).await;
        controls.push(restarted);
        wait_for_voters(&controls).await;
    }
    for control in controls {
        control.shutdown().await.unwrap();
    }
}

/// Commits records that the controller would normally produce.
async fn commit(controls: &[Control], records: Vec<MetadataRecord>) {
    let attempts = async {
        loop {
            for control in controls {
                let records = records.clone();
                if control.decide(move |_| Ok((records, ()))).await.is_ok() {
                    return;
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, attempts).await.unwrap();
}

#[tokio::test]
async fn member_catches_up_on_more_entries_than_one_message_holds() {
    let nodes = nodes(3);
    // The members share one thread. On a busy machine, the large entries could keep it from renewing the default lease.
    let round_trip_ms = 1_000;
    let mut controls = open_all_with_round_trip(&nodes, round_trip_ms).await;
    controls.pop().unwrap().shutdown().await.unwrap();
    let address = Address {
        listener: "l".repeat(STRING_BYTES_MAX),
        host: "h".repeat(STRING_BYTES_MAX),
        port: 1,
    };
    let register = |broker| {
        MetadataRecord::BrokerRegistered(BrokerRegistered {
            broker: BrokerId(broker),
            zone: "zone".into(),
            cores: 1,
            addresses: vec![address.clone(); BROKER_ADDRESSES_MAX],
            feature_levels: FeatureRange::SUPPORTED,
        })
    };
    // 70 MiB in fewer entries than openraft puts in one append.
    for _ in 0..140 {
        commit(&controls, vec![register(4); 16]).await;
    }
    commit(&controls, vec![register(5)]).await;
    let (mut options, _) = options(&nodes[2], Some(&nodes[0]));
    options.round_trip_ms = round_trip_ms;
    let opened = timeout(TIMEOUT, Control::open(options)).await.unwrap();
    let returned = opened.unwrap();
    wait_until("the member has caught up", || brokers(&returned) == 5).await;
}

/// Marks a broker as decommissioned, and returns the report of its exit.
async fn decommission(controls: &[Control], broker: BrokerId) -> HashMap<BrokerId, IncarnationId> {
    let incarnation = controls[0].read(|image| image.broker(broker).unwrap().incarnation.unwrap());
    let decommissioned = MetadataRecord::BrokerModeChanged {
        broker,
        from: BrokerMode::Active,
        to: BrokerMode::Decommissioning,
    };
    let dead = MetadataRecord::BrokerFenced {
        broker,
        incarnation,
        fenced: true,
    };
    commit(controls, vec![decommissioned, dead]).await;
    HashMap::from([(broker, incarnation)])
}

#[tokio::test]
async fn stopped_brokers_gain_no_vote_before_they_are_fenced() {
    let nodes = nodes(5);
    let mut controls = open_all(&nodes).await;
    for learner in controls.split_off(3) {
        learner.shutdown().await.unwrap();
    }
    let decommissioned = |id| MetadataRecord::BrokerModeChanged {
        broker: BrokerId(id),
        from: BrokerMode::Active,
        to: BrokerMode::Decommissioning,
    };
    commit(&controls, vec![decommissioned(2), decommissioned(3)]).await;
    for control in &controls {
        timeout(TIMEOUT, control.rebalance_voters(&HashMap::new()))
            .await
            .unwrap();
    }
    register_broker(&controls[0], BrokerId(1)).await;
}

#[tokio::test]
async fn restarting_voter_keeps_its_vote_if_the_spare_is_in_the_zone_of_another() {
    let nodes = nodes(4);
    let mut controls = open_all(&nodes[..3]).await;
    let (spare, _) = open(&nodes[3], Some(&nodes[0])).await;
    register_in_zone(&spare, BrokerId(4), "zone-1").await;
    let broker = BrokerId(3);
    let incarnation = spare.read(|image| image.broker(broker).unwrap().incarnation.unwrap());
    controls.pop().unwrap().shutdown().await.unwrap();
    let fenced = MetadataRecord::BrokerFenced {
        broker,
        incarnation,
        fenced: true,
    };
    commit(
        &controls,
        vec![
            MetadataRecord::BrokerStopping {
                broker,
                incarnation,
            },
            fenced,
        ],
    )
    .await;
    for control in &controls {
        control.rebalance_voters(&HashMap::new()).await;
        let mut members = control.members().into_iter();
        assert!(members.all(|(id, _, is_voter)| is_voter == (id <= broker)));
    }
}

#[tokio::test]
async fn member_that_is_removed_while_running_stops() {
    let nodes = nodes(4);
    let controls = open_all(&nodes).await;
    wait_until("all brokers are registered", || brokers(&controls[0]) == 4).await;
    let exited = decommission(&controls, BrokerId(4)).await;
    let failed = tokio::spawn(controls[3].failed());
    rebalance_until(&controls, &exited, || failed.is_finished()).await;
    let failure = failed.await.unwrap();
    assert!(matches!(failure, ControlError::Removed(4)), "{failure}");
}

#[tokio::test]
async fn broker_below_the_feature_level_cannot_join() {
    let nodes = nodes(2);
    let controls = open_all(&nodes[..1]).await;
    let (mut old, _) = options(&nodes[1], Some(&nodes[0]));
    old.feature_levels.max = FeatureLevel(0);
    let opened = timeout(TIMEOUT, Control::open(old)).await.unwrap();
    let error = opened.err().unwrap().to_string();
    assert!(error.contains("the cluster requires level"), "{error}");
    assert_eq!(controls[0].members().len(), 1);
}

#[tokio::test]
async fn decommissioned_broker_is_removed_and_can_rejoin() {
    let nodes = nodes(4);
    let mut controls = open_all(&nodes).await;
    wait_until("all brokers are registered", || brokers(&controls[0]) == 4).await;
    // Broker 3 is a voter.
    let last = BrokerId(3);
    controls.remove(2).shutdown().await.unwrap();
    let exited = decommission(&controls, last).await;
    let members = |control: &Control| -> Vec<(u32, bool)> {
        let members = control.members().into_iter();
        members
            .map(|(broker, _, is_voter)| (broker.0, is_voter))
            .collect()
    };
    // A broker that may only be partitioned is kept, because it would never learn that it has to
    // rejoin.
    controls[0].rebalance_voters(&HashMap::new()).await;
    assert_eq!(members(&controls[0]).len(), 4);
    rebalance_until(&controls, &exited, || {
        members(&controls[0]) == [(1, true), (2, true), (4, true)]
    })
    .await;
    let (restarted, _) = open(&nodes[2], None).await;
    register_broker(&restarted, last).await;
    wait_until("the broker has rejoined as a learner", || {
        members(&controls[0]).contains(&(3, false))
    })
    .await;
}

#[tokio::test]
async fn duplicate_broker_id_is_rejected() {
    let nodes = nodes(2);
    let (first, mut inbound_rx) = open(&nodes[0], None).await;
    let responder = tokio::spawn(async move {
        while let Some(Inbound::Message { response, .. }) = inbound_rx.recv().await {
            let _ = response.send(Vec::new());
        }
    });
    let (second, _) = open(&nodes[1], Some(&nodes[0])).await;
    // The first heartbeat claims the broker id.
    second.call(BrokerId(1), Vec::new(), TIMEOUT).await.unwrap();
    let heartbeats = tokio::spawn(async move {
        loop {
            let _ = second.call(BrokerId(1), Vec::new(), TIMEOUT).await;
            sleep(Duration::from_millis(200)).await;
        }
    });
    let spare_nodes = self::nodes(1);
    let duplicate = Node {
        broker: BrokerId(2),
        directory: spare_nodes[0].directory.clone(),
        address: spare_nodes[0].address,
    };
    let rejected = timeout(
        TIMEOUT,
        Control::open(options(&duplicate, Some(&nodes[0])).0),
    )
    .await;
    let rejected = rejected.unwrap().err().unwrap();
    assert!(
        matches!(rejected, ControlError::DuplicateBrokerId(2)),
        "{rejected}"
    );
    heartbeats.abort();
    responder.abort();
    first.shutdown().await.unwrap();
}

#[tokio::test]
async fn messages_are_delivered_and_disconnect_is_reported() {
    let nodes = nodes(2);
    let (first, mut inbound_rx) = open(&nodes[0], None).await;
    let (second, _) = open(&nodes[1], Some(&nodes[0])).await;
    let responder = tokio::spawn(async move {
        let mut received = Vec::new();
        loop {
            match inbound_rx.recv().await.unwrap() {
                Inbound::Message {
                    from,
                    payload,
                    response,
                } => {
                    received.push((from.broker, payload));
                    response.send(b"response".to_vec()).unwrap();
                }
                Inbound::Disconnected(caller) => return (received, caller.broker),
            }
        }
    });
    for (control, message) in [(&second, b"two"), (&first, b"one")] {
        let response = control.call(BrokerId(1), message.to_vec(), TIMEOUT).await;
        assert_eq!(response.unwrap(), b"response");
    }
    let unknown = first.call(BrokerId(9), Vec::new(), TIMEOUT).await;
    assert!(matches!(unknown, Err(ControlError::Unreachable(_))));
    second.shutdown().await.unwrap();
    let (received, exited) = timeout(TIMEOUT, responder).await.unwrap().unwrap();
    let expected = [
        (BrokerId(2), b"two".to_vec()),
        (BrokerId(1), b"one".to_vec()),
    ];
    assert_eq!((received, exited), (expected.to_vec(), BrokerId(2)));
}

#[tokio::test]
async fn wrong_secret_is_rejected_with_a_reason() {
    let nodes = nodes(1);
    let (control, _) = open(&nodes[0], None).await;
    let addresses = [nodes[0].address.to_string()];
    let discover = |secret: &'static [u8]| {
        let addresses = addresses.clone();
        async move {
            discover_cluster_id(
                &addresses,
                BrokerId(2),
                tokio::sync::watch::channel(Secret::new(secret).into()).1,
                None,
                random_id,
            )
            .await
        }
    };
    assert_eq!(discover(b"secret").await.unwrap(), CLUSTER);
    let rejected = timeout(TIMEOUT, discover(b"guessed")).await.unwrap();
    assert!(rejected.unwrap_err().to_string().contains("secrets differ"));
    control.shutdown().await.unwrap();
}

/// Forwards connections to `target`, and delays its responses while `delay_ms` is not zero.
async fn delay_responses(
    listener: tokio::net::TcpListener,
    target: SocketAddr,
    delay_ms: &'static AtomicU32,
) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    while let Ok((client, _)) = listener.accept().await {
        let Ok(server) = tokio::net::TcpStream::connect(target).await else {
            continue;
        };
        let (mut requests, mut to_client) = client.into_split();
        let (mut responses, mut to_server) = server.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
        tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = responses.read(&mut buffer).await {
                sleep(Duration::from_millis(
                    delay_ms.load(Ordering::Relaxed).into(),
                ))
                .await;
                let _ = to_client.write_all(&buffer[..length]).await;
            }
        });
    }
}

#[tokio::test]
async fn entries_commit_although_responses_take_longer_than_a_heartbeat() {
    static DELAY_MS: AtomicU32 = AtomicU32::new(0);
    let nodes = nodes(3);
    let mut controls = Vec::new();
    for node in &nodes {
        let proxy = tokio::net::TcpListener::bind((node.address.ip(), 0))
            .await
            .unwrap();
        let (mut options, _) = options(node, (node.broker != BrokerId(1)).then_some(&nodes[0]));
        options.peers.as_mut().unwrap().advertised = proxy.local_addr().unwrap().to_string();
        tokio::spawn(delay_responses(proxy, node.address, &DELAY_MS));
        let control = Control::open(options).await.unwrap();
        register_broker(&control, node.broker).await;
        controls.push(control);
    }
    wait_for_voters(&controls).await;
    DELAY_MS.store(110, Ordering::Relaxed);
    // The second entry arrives while the first is in flight.
    tokio::join!(register_broker(&controls[0], BrokerId(1)), async {
        sleep(Duration::from_millis(50)).await;
        register_broker(&controls[1], BrokerId(2)).await;
    });
    for control in controls {
        control.shutdown().await.unwrap();
    }
}

fn drained(broker: u32, drained: bool) -> MetadataRecord {
    let (from, to) = if drained {
        (BrokerMode::Active, BrokerMode::Drained)
    } else {
        (BrokerMode::Drained, BrokerMode::Active)
    };
    MetadataRecord::BrokerModeChanged {
        broker: BrokerId(broker),
        from,
        to,
    }
}

/// Transfers the leadership once while all members propose. Returns whether it has moved without failing a proposal of the leader.
async fn transfer_under_load(controls: &[Control]) -> bool {
    let leads = |index: &usize| controls[*index].can_transfer_leadership();
    let find_leader = async {
        loop {
            match (0..controls.len()).find(leads) {
                Some(index) => return index,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    let index = timeout(TIMEOUT, find_leader).await.unwrap();
    let old = &controls[index];
    let mut streams = tokio::task::JoinSet::new();
    for control in controls {
        let control = control.clone();
        streams.spawn(async move {
            loop {
                if control.append(drained(1, false)).await.is_err() {
                    sleep(Duration::from_millis(5)).await;
                }
            }
        });
    }
    let proposing = async {
        // Each step has its own timeout, because all of them together take minutes on a busy machine.
        for _ in 0..30 {
            timeout(TIMEOUT, old.append(drained(1, false)))
                .await
                .unwrap()?;
        }
        Ok::<_, ControlError>(())
    };
    let (proposed, transferred) =
        tokio::join!(proposing, timeout(TIMEOUT, old.transfer_leadership()));
    transferred.unwrap();
    streams.shutdown().await;
    let leader = *old.leader().borrow();
    println!("from broker {} to {leader:?}: {proposed:?}", index + 1);
    proposed.is_ok() && leader.is_some_and(|leader| leader.get() as usize != index + 1)
}

#[tokio::test]
async fn five_voters_transfer_the_leadership_under_a_stream_of_proposals() {
    let nodes = nodes(5);
    // All members share one thread, so on a busy machine a vote can take a second. With the timeouts for one region, the next
    // round of the campaign would then interrupt every election, and the pause of the proposals would end before it.
    let controls = open_all_with_round_trip(&nodes, 1_000).await;
    let change = ClusterConfigChange {
        values: vec![("controller_voters".into(), Some("5".into()))],
        ..ClusterConfigChange::default()
    };
    commit(
        &controls,
        vec![MetadataRecord::ClusterConfigChanged(change)],
    )
    .await;
    let has_five = |control: &Control| {
        !control.is_changing_members() && control.members().iter().all(|member| member.2)
    };
    rebalance_until(&controls, &HashMap::new(), || controls.iter().all(has_five)).await;
    for _ in 0..2 {
        // A transfer pauses proposals for a limited time, which a starved thread can exceed.
        let mut failures = 0;
        while !transfer_under_load(&controls).await {
            failures += 1;
            assert!(failures < 3, "no transfer has succeeded");
        }
    }
    let transfers = async {
        // The only successor needs the votes of drained brokers.
        commit(&controls, (2..=5).map(|id| drained(id, true)).collect()).await;
        while *controls[0].leader().borrow() != Some(BrokerId(1)) {
            for control in &controls {
                control.transfer_leadership().await;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, transfers).await.unwrap();
    for control in controls {
        control.shutdown().await.unwrap();
    }
}
