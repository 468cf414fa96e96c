//! A client that fetches from several leaders at once, and crashes on poison messages.

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::delivery::kafka::{ACCEPT, Member, acquired, range};
use corelog_steps::delivery::payloads;
use corelog_steps::message;
use corelog_wire::*;
use serde_json::json;

use crate::delivery::Fixture;

const TOPIC: &str = "jobs";
const PARTITIONS: i32 = 6;
const MESSAGES_PER_PARTITION: i64 = 12;

fn is_poison(partition: i32, offset: i64) -> bool {
    partition % 2 == 0 && offset == 5
}

/// The share session of a client with one broker.
struct Session {
    member: Member,
    /// The partitions and offsets that the next fetch acknowledges.
    held: Vec<(i32, i64)>,
}

impl Session {
    fn fetch(&mut self, member_id: &str) {
        let partitions = (0..PARTITIONS).map(|index| {
            let held = self.held.iter().filter(|(other, _)| *other == index);
            let batches = held.map(|(_, offset)| range(*offset, *offset, &[ACCEPT]));
            message!(ShareRequestPartition {
                partition_index: index,
                acknowledgement_batches: Vec::from_iter(batches)
            })
        });
        let request = ShareFetchRequest {
            member_id: member_id.into(),
            max_wait_ms: 20,
            topics: vec![message!(ShareRequestTopic {
                topic_id: self.member.topic_id,
                partitions: Vec::from_iter(partitions)
            })],
            ..self.member.fetch_request(100, &[])
        };
        let response = self.member.call(&request);
        self.member.epoch = if response.error_code.is_none() {
            self.member.epoch + 1
        } else {
            0
        };
        let sent = std::mem::take(&mut self.held);
        for data in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            // An isolated message that stays unacknowledged expires, which counts as its own failure.
            if data.acknowledge_error_code.is_retriable() {
                let failed = sent
                    .iter()
                    .filter(|(index, _)| *index == data.partition_index);
                self.held.extend(failed);
            }
            let offsets = acquired(data).into_iter();
            self.held
                .extend(offsets.map(|(offset, _)| (data.partition_index, offset)));
        }
        self.held.sort_unstable();
    }
}

#[test]
fn only_poison_messages_are_dead_lettered_with_several_leaders() {
    let fixture = Fixture::zones();
    let settings = json!({ "corelog.retry.max.attempts": "1" });
    fixture.create_topic(TOPIC, PARTITIONS as usize, settings);
    let messages = (0..PARTITIONS).flat_map(|partition| {
        (0..MESSAGES_PER_PARTITION).map(move |offset| {
            let payload = if is_poison(partition, offset) {
                "poison"
            } else {
                "healthy"
            };
            json!({ "partition": partition, "payload": payload })
        })
    });
    fixture.publish_json(TOPIC, messages.collect());
    let connect = || {
        Vec::from_iter(fixture.cluster.addresses().iter().map(|address| Session {
            member: Member::new(Connection::open(address).unwrap(), TOPIC),
            held: Vec::new(),
        }))
    };

    let mut sessions = connect();
    let mut crashes = 0;
    let mut shared_crashes = 0;
    let group = wait::for_value("all messages are finished", || {
        for session in &mut sessions {
            session.fetch(&format!("worker-{crashes}"));
        }
        let held = Vec::from_iter(sessions.iter().flat_map(|session| session.held.clone()));
        if held
            .iter()
            .any(|(partition, offset)| is_poison(*partition, *offset))
        {
            sessions = connect();
            crashes += 1;
            shared_crashes += usize::from(held.len() > 1);
        }
        // A description waits for unavailable leaders, and the leases could expire meanwhile.
        if !held.is_empty() {
            return None;
        }
        let (_, group) = fixture.request("GET", "/v1/groups/jobs", &json!(null));
        let is_finished = |index: usize| group["partitions"][index]["lag_records"] == 0;
        (0..PARTITIONS as usize).all(is_finished).then_some(group)
    });

    let partitions = group["partitions"].as_array().unwrap().iter();
    let counts = partitions.map(|partition| partition["share"]["dead_lettered"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(counts), [1, 0, 1, 0, 1, 0]);
    // An isolated message is delivered again whenever a log is too slow to confirm that it was alone.
    assert!(shared_crashes <= 3 * 4, "{shared_crashes} shared crashes");
    wait::until("the dead letters are stored", || {
        let (_, listing) = fixture.request(
            "GET",
            "/v1/groups/jobs/dead-letters?topic=jobs",
            &json!(null),
        );
        listing["dead_letters"]
            .as_array()
            .is_some_and(|letters| payloads(letters) == ["poison"; 3])
    });
}
