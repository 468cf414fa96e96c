//! HTTP workers that use only the requests of 0.2.0, and the check of what they have received.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use corelog_harness::http::Connection;
use serde_json::{Value, json};

use crate::numbered::number_in;

const LEASE: Duration = Duration::from_secs(3);

/// Returns the class of the error with which a message fails, given its number and its attempt.
type Handler = dyn Fn(usize, u64) -> Option<&'static str> + Send + Sync;

#[derive(Clone, Debug)]
pub struct Delivery {
    pub number: usize,
    pub received_ms: u128,
    has_failed: bool,
    /// The lease began between these two times.
    requested: Instant,
    received: Instant,
    /// When a broker confirmed the acknowledgment.
    confirmed: Option<Instant>,
}

/// The earliest end of a lease. The clocks of brokers may differ in speed by 1%.
fn expiry(requested: Instant) -> Instant {
    requested + LEASE.mul_f64(0.99)
}

struct Group {
    /// The name of the topic and of the group.
    name: &'static str,
    addresses: Vec<String>,
    handler: Box<Handler>,
    /// In the order of their arrival.
    deliveries: Mutex<Vec<Delivery>>,
}

impl Group {
    /// Returns `Null` if the broker is down.
    fn send(&self, broker: usize, verb: &str, body: &Value) -> Value {
        let path = format!("/v1/groups/{}/messages:{verb}", self.name);
        let response = Connection::open(&self.addresses[broker % self.addresses.len()])
            .and_then(|mut http| http.request("POST", &path, body.to_string().as_bytes()))
            .and_then(|response| response.json());
        let response = response.unwrap_or_default();
        if response["type"] != "stale_receipt" {
            assert_ne!(response["retry"], "never", "{path}: {response}");
        }
        response
    }

    /// A receipt may be stale only after its lease has ended, as happens on a busy machine.
    fn settle(&self, broker: usize, verb: &str, body: &Value, requested: Instant) -> Value {
        let response = self.send(broker, verb, body);
        let is_stale = response.to_string().contains("stale_receipt");
        let is_leased = Instant::now() < expiry(requested);
        assert!(!(is_stale && is_leased), "{verb}: {response}");
        response
    }

    fn work(&self, broker: usize) {
        let requested = Instant::now();
        let fetch = json!({
            "topic": self.name, "from": "earliest", "lease_ms": LEASE.as_millis() as u64, "max_messages": 20, "max_wait_ms": 200,
        });
        let fetched = self.send(broker, "fetch", &fetch);
        let Some(messages) = fetched["messages"].as_array() else {
            return thread::sleep(Duration::from_millis(20));
        };
        let mut deliveries = self.deliveries.lock().unwrap();
        let mut receipts = BTreeMap::<_, Vec<_>>::new();
        for message in messages {
            let number = number_in(message["payload"].as_str().unwrap());
            let error = (self.handler)(number, message["attempt"].as_u64().unwrap());
            let receipt = (deliveries.len(), &message["receipt"]);
            receipts.entry(error).or_default().push(receipt);
            deliveries.push(Delivery {
                number,
                received_ms: UNIX_EPOCH.elapsed().unwrap().as_millis(),
                has_failed: error.is_some(),
                requested,
                received: Instant::now(),
                confirmed: None,
            });
        }
        drop(deliveries);
        for (error, receipts) in receipts {
            let (indexes, receipts): (Vec<usize>, Vec<&Value>) = receipts.into_iter().unzip();
            // A receipt is valid on a broker of the other version too.
            if let Some(class) = error {
                let nack = json!({ "receipts": receipts, "error_class": class });
                self.settle(broker + 1, "nack", &nack, requested);
                continue;
            }
            let ack = json!({ "receipts": receipts });
            let response = self.settle(broker + 1, "ack", &ack, requested);
            let results = response["results"].as_array().into_iter().flatten();
            for (index, result) in indexes.into_iter().zip(results) {
                if result["status"] == "applied" {
                    self.deliveries.lock().unwrap()[index].confirmed = Some(Instant::now());
                }
            }
        }
    }
}

/// Stops its threads when it is finished or dropped.
pub struct Workers {
    group: Arc<Group>,
    running: Arc<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    pub fn start(
        name: &'static str,
        addresses: Vec<String>,
        count: usize,
        handler: Box<Handler>,
    ) -> Self {
        let group = Arc::new(Group {
            name,
            addresses,
            handler,
            deliveries: Mutex::default(),
        });
        let running = Arc::new(());
        let threads = (0..count).map(|first| {
            let (group, running) = (Arc::clone(&group), Arc::downgrade(&running));
            let brokers = (first..).take_while(move |_| Weak::strong_count(&running) > 0);
            thread::spawn(move || brokers.for_each(|broker| group.work(broker)))
        });
        let threads = threads.collect();
        Self {
            group,
            running,
            threads,
        }
    }

    /// The numbers in the order in which they were first processed.
    pub fn processed(&self) -> Vec<usize> {
        assert!(!self.threads.iter().any(JoinHandle::is_finished));
        let deliveries = self.group.deliveries.lock().unwrap();
        let processed = deliveries.iter().filter(|delivery| !delivery.has_failed);
        let numbers = processed.map(|delivery| delivery.number);
        let mut seen = BTreeSet::new();
        numbers.filter(|number| seen.insert(*number)).collect()
    }

    /// Asserts that a message was repeated only after a failure, or after the lease of an unconfirmed delivery.
    pub fn finish(self) -> Vec<Delivery> {
        drop(self.running);
        for thread in self.threads {
            thread.join().unwrap();
        }
        let deliveries = self.group.deliveries.lock().unwrap().clone();
        let mut successes = BTreeMap::<_, Vec<&Delivery>>::new();
        for later in &deliveries {
            let earlier = successes.entry(later.number).or_default();
            for earlier in earlier.iter() {
                let is_settled = earlier.confirmed.is_some_and(|time| time < later.requested);
                // A response that was slower than its own lease can arrive after the next delivery.
                let is_held = later.received < expiry(earlier.requested.min(later.requested));
                assert!(
                    !is_settled && !is_held,
                    "{earlier:?} is repeated by {later:?}"
                );
            }
            earlier.extend((!later.has_failed).then_some(later));
        }
        deliveries
    }
}
