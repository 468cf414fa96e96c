//! Three real control planes, each on its own runtime so that it can be killed, and the checks on them.

use std::collections::HashMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_control::handshake::Secret;
use corelog_control::{
    Control, ControlError, ControlOptions, FaultCounters, Inbound, METADATA_FILE_NAME, PeerOptions,
};
use corelog_engine::controller::{BrokerStart, start_broker};
use corelog_engine::ids::{BrokerId, ClusterId, IncarnationId};
use corelog_engine::metadata::Image;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(90);

/// tokio catches the panics of tasks, so they are counted by a hook.
static MEMBER_PANICS: AtomicU32 = AtomicU32::new(0);

fn unique() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn unique_id() -> [u8; 16] {
    u128::from(unique()).to_le_bytes()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(future)
}

/// Registers a broker. Brokers that are not members serve as the records under test.
async fn register(control: &Control, broker: BrokerId) -> bool {
    let start = BrokerStart {
        broker,
        incarnation: IncarnationId(unique_id()),
        zone: broker.to_string(),
        cores: 1,
        addresses: Vec::new(),
    };
    let decided = control.decide(move |image| Ok((start_broker(image, &start)?, ())));
    matches!(timeout(Duration::from_secs(2), decided).await, Ok(Ok(_)))
}

/// Forwards connections while the member is reachable.
async fn proxy(public: SocketAddr, private: SocketAddr, reachable: watch::Receiver<bool>) {
    let listener = TcpListener::bind(public).await.unwrap();
    while let Ok((mut outer, _)) = listener.accept().await {
        let mut reachable = reachable.clone();
        tokio::spawn(async move {
            let forward = async {
                let mut inner = TcpStream::connect(private).await?;
                inner.set_nodelay(true)?;
                outer.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut outer, &mut inner).await
            };
            tokio::select! {
                biased;
                _ = reachable.wait_for(|reachable| !reachable) => {}
                _ = forward => {}
            }
        });
    }
}

/// Does for the control plane what a broker does: registers, sends session heartbeats and maintains the voters.
async fn run(options: ControlOptions, state: Arc<Mutex<State>>) -> ControlError {
    let broker = options.broker;
    let control = match Control::open(options).await {
        Ok(control) => control,
        Err(error) => return error,
    };
    let failed = control.failed();
    tokio::spawn(async move {
        while !register(&control, broker).await {
            sleep(Duration::from_millis(50)).await;
        }
        state.lock().unwrap().control = Some(control.clone());
        loop {
            let mut is_acknowledged = true;
            for (peer, ..) in control.members() {
                let heartbeat = control.call(peer, Vec::new(), Duration::from_millis(500));
                is_acknowledged &= heartbeat.await.is_ok();
            }
            state.lock().unwrap().has_claimed_id |= is_acknowledged;
            let control = control.clone();
            tokio::spawn(async move { control.rebalance_voters(&HashMap::new()).await });
            sleep(Duration::from_millis(300)).await;
        }
    });
    failed.await
}

#[derive(Default)]
struct State {
    control: Option<Control>,
    has_claimed_id: bool,
    restarts_after_rollback: bool,
    failure: Option<ControlError>,
}

/// What the thread of a member needs to start it.
struct Launch {
    broker: BrokerId,
    directory: PathBuf,
    address: SocketAddr,
    seeds: Vec<String>,
    counters: Arc<FaultCounters>,
    reachable: watch::Receiver<bool>,
    state: Arc<Mutex<State>>,
}

impl Launch {
    fn supervise(self, mut killed: oneshot::Receiver<()>) {
        while let Some(failure) = block_on(self.run_once(&mut killed)) {
            let mut state = self.state.lock().unwrap();
            if !(state.restarts_after_rollback && matches!(failure, ControlError::RolledBack(_))) {
                state.failure = Some(failure);
                return;
            }
            state.control = None;
            state.has_claimed_id = false;
        }
    }

    /// Returns the member's failure, or `None` if it was killed.
    async fn run_once(&self, killed: &mut oneshot::Receiver<()>) -> Option<ControlError> {
        let (inbound, mut messages) = mpsc::channel(100);
        let listen = SocketAddr::new(self.address.ip(), self.address.port() + 1);
        let peers = PeerOptions {
            tls: None,
            listen,
            advertised: self.address.to_string(),
            seeds: self.seeds.clone(),
            cluster: ClusterId([1; 16]),
            secrets: tokio::sync::watch::channel(Secret::new(b"faults").into()).1,
            incarnation: IncarnationId(unique_id()),
            random_id: unique_id,
            inbound,
        };
        let options = ControlOptions {
            peers: Some(peers),
            counters: Arc::clone(&self.counters),
            snapshot_entries: 20,
            retained_entries: 10,
            ..ControlOptions::new(&self.directory, self.broker)
        };
        tokio::spawn(proxy(self.address, listen, self.reachable.clone()));
        tokio::spawn(async move {
            while let Some(message) = messages.recv().await {
                if let Inbound::Message { response, .. } = message {
                    let _ = response.send(Vec::new());
                }
            }
        });
        tokio::select! {
            _ = killed => None,
            failure = run(options, Arc::clone(&self.state)) => Some(failure),
        }
    }
}

pub struct Member {
    broker: BrokerId,
    directory: PathBuf,
    pub address: SocketAddr,
    pub seeds: Vec<String>,
    pub counters: Arc<FaultCounters>,
    /// Whether others can connect to it. Its own connections are not affected.
    pub reachable: watch::Sender<bool>,
    state: Arc<Mutex<State>>,
    process: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Member {
    fn new(broker: BrokerId) -> Self {
        // A loopback address per test process, and ports below the ephemeral range, stay free while a member is down.
        static PORT: AtomicU32 = AtomicU32::new(10_000);
        let host = Ipv4Addr::from(0x7f80_0000 | std::process::id());
        let name = format!("corelog-faults-{}-{}", std::process::id(), unique());
        Self {
            broker,
            directory: std::env::temp_dir().join(name),
            address: (host, PORT.fetch_add(2, Ordering::Relaxed) as u16).into(),
            seeds: Vec::new(),
            counters: Arc::default(),
            reachable: watch::Sender::new(true),
            state: Arc::default(),
            process: None,
        }
    }

    /// A stopped copy of this member at another address.
    pub fn clone_with(&self, store: &[u8]) -> Self {
        let mut clone = Self::new(self.broker);
        clone.seeds = self.seeds.clone();
        clone.restore(store);
        clone
    }

    /// Whether every member has acknowledged a heartbeat, and so knows that this process has the broker id.
    fn has_claimed_id(&self) -> bool {
        self.state.lock().unwrap().has_claimed_id
    }

    pub fn start(&mut self) {
        if self.process.is_some() {
            return;
        }
        let launch = Launch {
            broker: self.broker,
            directory: self.directory.clone(),
            address: self.address,
            seeds: self.seeds.clone(),
            counters: Arc::clone(&self.counters),
            reachable: self.reachable.subscribe(),
            state: Arc::clone(&self.state),
        };
        let (kill, killed) = oneshot::channel();
        let thread = thread::Builder::new().name("member".into());
        self.process = Some((kill, thread.spawn(|| launch.supervise(killed)).unwrap()));
    }

    /// Whether the member restarts, instead of failing the test, if it learns of a rollback after its startup check.
    pub fn set_restarts_after_rollback(&self, restarts: bool) {
        self.state.lock().unwrap().restarts_after_rollback = restarts;
    }

    pub fn kill(&mut self) {
        if let Some((kill, thread)) = self.process.take() {
            drop(kill);
            thread.join().unwrap();
        }
        let mut state = self.state.lock().unwrap();
        state.control = None;
        state.has_claimed_id = false;
    }

    /// Kills the member and returns the content of its store.
    pub fn backup(&mut self) -> Vec<u8> {
        self.kill();
        fs::read(self.store()).unwrap()
    }

    pub fn restore(&mut self, store: &[u8]) {
        self.wipe();
        fs::create_dir_all(&self.directory).unwrap();
        fs::write(self.store(), store).unwrap();
    }

    pub fn wipe(&mut self) {
        self.kill();
        let _ = fs::remove_dir_all(&self.directory);
    }

    pub fn store(&self) -> PathBuf {
        self.directory.join(METADATA_FILE_NAME)
    }

    /// `None` until the member has joined and registered.
    pub fn control(&self) -> Option<Control> {
        self.state.lock().unwrap().control.clone()
    }

    pub fn rollbacks(&self) -> u64 {
        self.counters.rollbacks.load(Ordering::Relaxed)
    }

    pub fn take_failure(&self) -> Option<ControlError> {
        self.state.lock().unwrap().failure.take()
    }

    /// Waits until the member has registered or failed, and returns its failure.
    pub fn wait_for_start(&mut self) -> Option<ControlError> {
        let started_at = Instant::now();
        while self.control().is_none() {
            if let Some(failure) = self.take_failure() {
                self.kill();
                return Some(failure);
            }
            assert!(
                started_at.elapsed() < DEADLINE,
                "broker {} is still starting",
                self.broker
            );
            thread::sleep(Duration::from_millis(20));
        }
        None
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.wipe();
    }
}

pub struct Cluster {
    pub members: [Member; 3],
    committed: Vec<BrokerId>,
}

impl Cluster {
    /// The members of a cluster that has not started.
    pub fn new() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let report = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                let is_member = thread::current().name() == Some("member");
                MEMBER_PANICS.fetch_add(u32::from(is_member), Ordering::Relaxed);
                report(panic);
            }));
        });
        let mut members = [1, 2, 3].map(|id| Member::new(BrokerId(id)));
        let addresses = members.each_ref().map(|member| member.address.to_string());
        members[1..]
            .iter_mut()
            .for_each(|member| member.seeds = addresses.to_vec());
        Self {
            members,
            committed: Vec::new(),
        }
    }

    pub fn start() -> Self {
        let mut cluster = Self::new();
        cluster.converge();
        cluster.members[0].seeds = cluster.members[1].seeds.clone();
        cluster
    }

    /// Polls until `condition` gives a value. No member may fail meanwhile.
    pub fn wait<T>(&self, description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        let started_at = Instant::now();
        loop {
            assert_eq!(
                MEMBER_PANICS.load(Ordering::Relaxed),
                0,
                "a member panicked"
            );
            for member in &self.members {
                if let Some(failure) = member.take_failure() {
                    panic!("broker {} failed: {failure}", member.broker);
                }
            }
            if let Some(value) = condition() {
                return value;
            }
            let describe = |control: Control| {
                (
                    *control.leader().borrow(),
                    *control.applied().borrow(),
                    control.members(),
                )
            };
            let states = self
                .members
                .each_ref()
                .map(|member| (member.control().map(describe), &member.counters));
            assert!(
                started_at.elapsed() < DEADLINE,
                "timed out waiting for {description}: {states:?}"
            );
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// The indexes of the leader and of the two other members.
    pub fn roles(&self) -> [usize; 3] {
        let leads = |member: &Member| {
            member
                .control()
                .is_some_and(|control| *control.leader().borrow() == Some(member.broker))
        };
        let leader = self.wait("a leader", || self.members.iter().position(leads));
        [0, 1, 2].map(|step| (leader + step) % 3)
    }

    fn next_record(&self) -> BrokerId {
        BrokerId(100 + self.committed.len() as u32)
    }

    /// Proposes one record through a member, and returns whether it was acknowledged.
    pub fn try_write(&mut self, member: usize) -> bool {
        let record = self.next_record();
        let is_committed = self.members[member]
            .control()
            .is_some_and(|control| block_on(register(&control, record)));
        self.committed.extend(is_committed.then_some(record));
        is_committed
    }

    pub fn write(&mut self, count: usize) {
        for _ in 0..count {
            let record = self.next_record();
            self.wait("a write", || {
                let mut controls = self.members.iter().filter_map(Member::control);
                controls.find(|control| block_on(register(control, record)))
            });
            self.committed.push(record);
        }
    }

    /// Starts all members and waits until they are voters with the same applied index. They must
    /// then agree on every committed record.
    pub fn converge(&mut self) {
        for member in &mut self.members {
            member.reachable.send_replace(true);
            member.start();
        }
        self.wait("all members", || {
            self.members
                .iter()
                .all(Member::has_claimed_id)
                .then_some(())
        });
        self.write(1);
        let images: Vec<Image> = self.wait("convergence", || {
            let controls = self.members.iter().filter_map(Member::control);
            let complete = controls
                .filter(|control| control.members().iter().filter(|member| member.2).count() == 3);
            let states: Vec<_> = complete.map(|control| control.subscribe()).collect();
            let is_converged =
                states.len() == 3 && states.iter().all(|state| state.index == states[0].index);
            is_converged.then(|| states.into_iter().map(|state| state.image).collect())
        });
        assert!(
            images.iter().all(|image| *image == images[0]),
            "the members disagree"
        );
        for record in &self.committed {
            assert!(
                images[0].broker(*record).is_some(),
                "record {record} was lost"
            );
        }
    }
}
