use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use corelog_engine::ids::{LeaderEpoch, PartitionIndex, TopicId};
use futures_lite::future::{Boxed, poll_once};
use tokio::sync::oneshot;

use super::*;

const FIRST: Option<BrokerId> = Some(BrokerId(1));
const SECOND: Option<BrokerId> = Some(BrokerId(2));

type Sender = Box<dyn Fn(BrokerId, ControllerMessage) -> Boxed<Option<ControllerResponse>>>;
type Request = (BrokerId, oneshot::Sender<ControllerResponse>);

struct Fixture {
    relay: ReportRelay<Sender>,
    requests: Rc<RefCell<Vec<Request>>>,
    leader: watch::Sender<Option<BrokerId>>,
    acknowledged_by: watch::Sender<Option<BrokerId>>,
}

impl Fixture {
    /// A relay with a backlog of reports that do not expire.
    fn new(leader: Option<BrokerId>) -> Self {
        let requests = Rc::new(RefCell::new(Vec::new()));
        let sent = Rc::clone(&requests);
        let send: Sender = Box::new(move |broker, _| {
            let (reply, response) = oneshot::channel();
            sent.borrow_mut().push((broker, reply));
            Box::pin(async { response.await.ok() })
        });
        let leader = watch::Sender::new(leader);
        let acknowledged_by = watch::Sender::new(None);
        let mut relay = ReportRelay::new(
            send,
            leader.subscribe(),
            acknowledged_by.subscribe(),
            0,
            Arc::default(),
        );
        let later = clock::monotonic().plus_ms(3_600_000);
        push_all(&mut relay.queue, 0..1_000, later);
        let (partition, log_id) = replica(1_000);
        relay.submit(partition, log_id, established(1));
        Self {
            relay,
            requests,
            leader,
            acknowledged_by,
        }
    }

    /// Lets the relay react, and returns its new requests, which must be `count` requests to `broker`.
    async fn expect(&mut self, count: usize, broker: Option<BrokerId>) -> Vec<Request> {
        for _ in 0..2 * IN_FLIGHT_MAX {
            tokio::task::yield_now().await;
            poll_once(self.relay.advance()).await;
        }
        let requests = self.requests.take();
        let brokers = Vec::from_iter(requests.iter().map(|(to, _)| Some(*to)));
        assert_eq!(brokers, vec![broker; count]);
        requests
    }
}

fn replica(index: usize) -> ReplicaId {
    let partition = PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(index as u32),
    };
    (partition, LogId([2; 16]))
}

fn established(epoch: u32) -> ReplicaReport {
    let epoch = LeaderEpoch(epoch);
    ReplicaReport::Established { epoch }
}

fn message(index: usize, epoch: u32) -> (ReplicaId, ReplicaReport) {
    (replica(index), established(epoch))
}

fn push_all(queue: &mut ReportQueue, indexes: Range<usize>, now: Monotonic) {
    for index in indexes {
        queue.push(replica(index), established(1), now);
    }
}

fn pop_all(queue: &mut ReportQueue, now: Monotonic) -> Vec<(ReplicaId, ReplicaReport)> {
    let submissions = std::iter::from_fn(|| queue.pop(now));
    Vec::from_iter(submissions.map(|(replica, report, _)| (replica, report)))
}

#[tokio::test]
async fn each_response_admits_one_more_report() {
    let mut fixture = Fixture::new(FIRST);
    let mut requests = fixture.expect(IN_FLIGHT_MAX, FIRST).await;
    for (_, reply) in requests.drain(..3) {
        reply.send(ControllerResponse::Ack).unwrap();
    }
    fixture.expect(3, FIRST).await;
}

#[tokio::test]
async fn nothing_is_sent_without_a_controller() {
    let mut fixture = Fixture::new(None);
    fixture.expect(0, None).await;
    fixture.leader.send_replace(FIRST);
    let mut requests = fixture.expect(IN_FLIGHT_MAX, FIRST).await;
    let (_, reply) = requests.remove(0);
    reply.send(ControllerResponse::NotController).unwrap();
    fixture.expect(0, None).await;
}

#[tokio::test]
async fn only_unacknowledged_reports_are_queued_again() {
    let mut fixture = Fixture::new(FIRST);
    let mut requests = fixture.expect(IN_FLIGHT_MAX, FIRST).await;
    let (_, reply) = requests.remove(0);
    reply.send(ControllerResponse::Ack).unwrap();
    drop(fixture.expect(1, FIRST).await);
    fixture.expect(0, None).await;
    let queued = pop_all(&mut fixture.relay.queue, Monotonic::default());
    assert_eq!(queued.len(), 1_000);
    assert!(!queued.contains(&message(0, 1)));
}

#[tokio::test]
async fn heartbeat_finds_a_controller_that_raft_does_not_name() {
    let mut fixture = Fixture::new(FIRST);
    drop(fixture.expect(IN_FLIGHT_MAX, FIRST).await);
    // The second time, the same controller responds again after a failure.
    for _ in 0..2 {
        fixture.expect(0, None).await;
        fixture.acknowledged_by.send_replace(SECOND);
        drop(fixture.expect(IN_FLIGHT_MAX, SECOND).await);
    }
}

#[tokio::test]
async fn former_controller_neither_delays_nor_displaces_its_successor() {
    let mut fixture = Fixture::new(FIRST);
    let unanswered = fixture.expect(IN_FLIGHT_MAX, FIRST).await;
    fixture.leader.send_replace(SECOND);
    let _requests = fixture.expect(IN_FLIGHT_MAX, SECOND).await;
    assert!(unanswered.iter().all(|(_, reply)| reply.is_closed()));
    fixture.acknowledged_by.send_replace(FIRST);
    fixture.expect(0, None).await;
}

#[test]
fn repeated_report_keeps_its_place() {
    let mut queue = ReportQueue::default();
    let now = Monotonic::default();
    push_all(&mut queue, 0..2, now);
    queue.push(replica(0), established(2), now);
    push_all(&mut queue, 0..2, now);
    let expected = [message(0, 1), message(1, 1), message(0, 2)];
    assert_eq!(pop_all(&mut queue, now), expected);
}

#[test]
fn report_expires_unless_it_is_repeated() {
    let mut queue = ReportQueue::default();
    let now = Monotonic::default();
    push_all(&mut queue, 0..3, now);
    push_all(&mut queue, 1..2, now.plus_ms(1));
    assert_eq!(pop_all(&mut queue, now.plus_ms(EXPIRY_MS)), [message(1, 1)]);
    assert_eq!(queue.counters.expired_reports.load(Ordering::Relaxed), 2);
}

#[test]
fn queue_is_bounded() {
    let mut queue = ReportQueue::default();
    let now = Monotonic::default();
    push_all(&mut queue, 0..QUEUED_MAX + 1, now);
    assert_eq!(pop_all(&mut queue, now).len(), QUEUED_MAX);
    assert_eq!(queue.counters.overflowed_reports.load(Ordering::Relaxed), 1);
    assert!(queue.reports.capacity() <= 2 * IN_FLIGHT_MAX);
}
