//! Steps of the tests of dead letters and redrives.

use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::{Fixture, payloads};
use crate::deployment::Deployment;

/// A topic, and a group of the same name.
pub struct Group<'a, D> {
    pub fixture: &'a Fixture<D>,
    pub name: &'static str,
}

impl<'a, D: Deployment> Group<'a, D> {
    /// Refers to a topic that exists.
    pub fn open(fixture: &'a Fixture<D>, name: &'static str) -> Self {
        Self { fixture, name }
    }

    pub fn create(
        fixture: &'a Fixture<D>,
        name: &'static str,
        partitions: usize,
        contract: &str,
    ) -> Self {
        let settings = json!({ "corelog.order": contract, "corelog.retry.max.attempts": "2", "corelog.retry.backoff.ms": "1" });
        fixture.create_topic(name, partitions, settings);
        Self::open(fixture, name)
    }

    pub fn path(&self, rest: &str) -> String {
        format!("/v1/groups/{}/{rest}", self.name)
    }

    #[track_caller]
    pub fn lease(&self, count: usize) -> Vec<Value> {
        self.fixture.lease(self.name, self.name, count)
    }

    #[track_caller]
    pub fn assert_idle(&self) {
        assert_eq!(
            self.fixture.poll(self.name, self.name, 10),
            Vec::<Value>::new()
        );
    }

    /// Publishes messages whose key and payload are a number, and fails them permanently.
    #[track_caller]
    pub fn fail(&self, numbers: std::ops::Range<usize>) {
        let message = |number: usize| json!({ "message_key": number.to_string(), "payload": number.to_string() });
        self.fixture
            .publish_json(self.name, numbers.clone().map(message).collect());
        self.fixture.nack(
            self.name,
            &self.lease(numbers.len()),
            "permanent",
            "invalid",
        );
    }

    #[track_caller]
    pub fn list(&self, query: &str) -> Vec<Value> {
        let mut all = Vec::new();
        let mut token = String::new();
        loop {
            let page = self
                .fixture
                .get(&self.path(&format!("dead-letters?topic={}{query}{token}", self.name)));
            all.extend_from_slice(page["dead_letters"].as_array().unwrap());
            match page["next_page_token"].as_str() {
                Some(next) => token = format!("&page_token={next}"),
                None => return all,
            }
        }
    }

    #[track_caller]
    pub fn wait_listed(&self, count: usize) -> Vec<Value> {
        wait::for_state(|| self.list(""), |letters| letters.len() == count);
        self.list("")
    }

    #[track_caller]
    pub fn wait_stalled(&self) {
        let share = || {
            self.fixture.get(&format!("/v1/groups/{}", self.name))["partitions"][0]["share"].take()
        };
        wait::for_state(share, |share| {
            share["stall"] == "dead_letter_topic" && share["dead_letters_pending"] == 1
        });
    }

    /// Returns the path of a new redrive.
    #[track_caller]
    pub fn start(&self, mut body: Value) -> String {
        body["topic"] = json!(self.name);
        let created = self.fixture.post(&self.path("redrives"), body);
        self.path(&format!("redrives/{}", created["id"].as_str().unwrap()))
    }

    /// Waits for a redrive, and returns its counts `redriven`, `ignored` and `expired`.
    #[track_caller]
    pub fn finish(&self, path: &str) -> [u64; 3] {
        wait::for_state(
            || self.fixture.get(path),
            |redrive| redrive["state"] != "running",
        );
        let redrive = self.fixture.get(path);
        let is_empty = redrive["progress"]["redriven"] == 0;
        assert_eq!(
            redrive["state"],
            if is_empty {
                "nothing_redriven"
            } else {
                "completed"
            }
        );
        ["redriven", "ignored", "expired"].map(|name| redrive["progress"][name].as_u64().unwrap())
    }

    #[track_caller]
    pub fn redrive(&self, body: Value) -> [u64; 3] {
        self.finish(&self.start(body))
    }

    /// Returns the counts `matched`, `already_redriven` and `eligible` of a dry run.
    #[track_caller]
    pub fn preview(&self, mut body: Value) -> [u64; 3] {
        body["topic"] = json!(self.name);
        body["dry_run"] = json!(true);
        let preview = self.fixture.post(&self.path("redrives"), body);
        ["matched", "already_redriven", "eligible"].map(|name| preview[name].as_u64().unwrap())
    }
}

pub fn numbers(messages: &[Value]) -> Vec<usize> {
    let mut numbers: Vec<_> = payloads(messages)
        .iter()
        .map(|payload| payload.parse().unwrap())
        .collect();
    numbers.sort_unstable();
    numbers
}
