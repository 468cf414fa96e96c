//! Steps of the tests of consumer groups on a topic that grows.

use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::delivery::transactions::transact;
use crate::deployment::Deployment;
use crate::partitions::{grow, key_of};

pub fn ordered_topic(fixture: &Fixture<impl Deployment>) {
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
}

/// An HTTP member of the group `g`, which never commits by itself.
pub struct Member<'a, D> {
    pub fixture: &'a Fixture<D>,
    pub joined: Value,
}

impl<'a, D: Deployment> Member<'a, D> {
    pub fn join(fixture: &'a Fixture<D>) -> Self {
        let joined = fixture.post("/v1/groups/g/members:join", json!({ "topics": ["t"] }));
        Self { fixture, joined }
    }

    pub fn fence(&self) -> Value {
        json!({ "member_id": self.joined["member_id"], "generation": self.joined["generation"] })
    }

    pub fn fetch(&self, from: &str) -> Vec<Value> {
        let mut body = self.fence();
        body["from"] = json!(from);
        body["max_wait_ms"] = json!(0);
        self.fixture.fetch("g", body)
    }

    pub fn wait_for_both_partitions(&mut self) {
        let body = json!({ "topics": ["t"], "member_id": self.joined["member_id"] });
        wait::until("the member gets the added partition", || {
            self.joined = self.fixture.post("/v1/groups/g/members:join", body.clone());
            self.joined["assignment"][0]["partitions"] == json!([0, 1])
        });
    }
}

/// Creates a topic with one message before its growth and one after it, and a member that has skipped both.
pub fn start_after_history<D: Deployment>(fixture: &Fixture<D>) -> Member<'_, D> {
    ordered_topic(fixture);
    let key = key_of(1, 2);
    fixture.publish("t", &[(&key, "before growth")]);
    grow(fixture, 2);
    fixture.publish("t", &[(&key, "history")]);
    let mut member = Member::join(fixture);
    assert!(member.fetch("latest").is_empty());
    member.wait_for_both_partitions();
    member
}

pub fn withheld(fixture: &Fixture<impl Deployment>, group: &str) -> Value {
    fixture.get(&format!("/v1/groups/{group}"))["withheld"].clone()
}

/// Creates a topic whose added partition waits for a committed and an aborted transaction, and a member that has read neither.
pub fn withhold_behind_transactions<D: Deployment>(fixture: &Fixture<D>) -> Member<'_, D> {
    ordered_topic(fixture);
    let key = key_of(1, 2);
    transact(fixture, "t", &[(&key, "1")], true);
    transact(fixture, "t", &[(&key, "aborted")], false);
    grow(fixture, 2);
    fixture.publish("t", &[(&key, "2")]);

    let member = Member::join(fixture);
    let expected =
        json!([{ "topic": "t", "partition": 1, "source": 0, "cutover_offset": 4, "position": 0 }]);
    wait::until("the partition is withheld", || {
        withheld(fixture, "g") == expected
    });
    member
}
