//! Transactions at the level of Kafka requests.
//!
//! `transactions.txt` has one case per line: the steps of a producer, and what Apache Kafka responds.
//! `CORELOG_UPDATE=1` records the responses again. A line that starts with `corelog` gives the outcome of the
//! case above it where corelog differs on purpose.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;

use corelog_batch::transaction::Visibility;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_wire::*;

use super::TOPIC;
use crate::message;

pub const CASES_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/kafka/transactions.txt");
const DIFFERENCE: &str = "corelog";

/// The key types of FindCoordinator.
const GROUP: i8 = 0;
pub const TRANSACTION: i8 = 1;

pub type Identity = (i64, i16);

/// A transactional producer that writes to one partition of `orders`. Its group is named like its transactional id.
pub struct Producer {
    addresses: Vec<String>,
    id: String,
    partition: i32,
    /// The identities that it has received, oldest first.
    pub identities: Vec<Identity>,
    sequences: BTreeMap<Identity, i32>,
    /// The timestamp of the next record, or the next offset to commit.
    number: i64,
}

/// What clients can observe of a [`Producer`].
#[derive(Debug, PartialEq)]
struct State {
    transaction: DescribedTransaction,
    /// The last stable offset and the high watermark.
    ends: (i64, i64),
    /// The numbers of the committed records.
    records: Vec<i64>,
    offset: Result<i64, ErrorCode>,
}

/// The first error code at any level of a response.
fn error_of(response: &impl Debug) -> ErrorCode {
    let text = format!("{response:?}");
    let fields = text.split(" error_code: ").skip(1);
    let mut codes =
        fields.map(|field| ErrorCode(field.split(['(', ')']).nth(1).unwrap().parse().unwrap()));
    codes.find(|code| !code.is_none()).unwrap_or_default()
}

impl Producer {
    pub fn new(addresses: &[String], id: &str, partition: i32) -> Self {
        Self {
            addresses: addresses.to_vec(),
            id: id.to_owned(),
            partition,
            identities: Vec::new(),
            sequences: BTreeMap::new(),
            number: 1,
        }
    }

    /// The address of a coordinator, or of the partition's leader if there is no key type.
    pub fn locate(&self, key_type: Option<i8>) -> Option<String> {
        let Some(key_type) = key_type else {
            return leader(&self.addresses, TOPIC, self.partition);
        };
        let request = message!(FindCoordinatorRequest {
            key: self.id.as_str(),
            key_type: key_type
        });
        self.addresses.iter().find_map(|address| {
            let found = Connection::open(address).ok()?.request(&request, 3).ok()?;
            let address = format!("{}:{}", found.host.as_str(), found.port);
            found.error_code.is_none().then_some(address)
        })
    }

    /// Repeats a request while it fails with an error that goes away by itself.
    fn call<R: Request<Response: Debug>>(
        &self,
        key_type: Option<i8>,
        version: i16,
        request: &R,
    ) -> R::Response {
        let mut is_first = true;
        wait::for_value(&format!("{}: {}", self.id, R::API.name()), || {
            let address = if std::mem::take(&mut is_first) {
                self.addresses[0].clone()
            } else {
                self.locate(key_type)?
            };
            let response = Connection::open(&address)
                .ok()?
                .request(request, version)
                .ok()?;
            let code = error_of(&response);
            let is_final = code == ErrorCode::UNSTABLE_OFFSET_COMMIT
                || code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION && key_type.is_some();
            (is_final || !code.is_retriable()).then_some(response)
        })
    }

    fn describe(&self) -> DescribedTransaction {
        let request = message!(DescribeTransactionsRequest {
            transactional_ids: [WireString::from(self.id.as_str())]
        });
        self.call(Some(TRANSACTION), 0, &request)
            .transaction_states
            .remove(0)
    }

    pub fn fetch_request(&self) -> FetchRequest {
        let partition = message!(FetchPartition {
            partition: self.partition,
            partition_max_bytes: 1 << 20
        });
        let topic = message!(FetchTopic {
            topic: TOPIC,
            partitions: [partition]
        });
        message!(FetchRequest {
            isolation_level: 1_i8,
            topics: [topic]
        })
    }

    fn latest_offset(&self, isolation_level: i8) -> i64 {
        let partition = message!(ListOffsetsPartition {
            partition_index: self.partition,
            timestamp: -1
        });
        let topic = message!(ListOffsetsTopic {
            name: TOPIC,
            partitions: [partition]
        });
        let request = message!(ListOffsetsRequest {
            isolation_level: isolation_level,
            topics: [topic]
        });
        self.call(None, 7, &request).topics[0].partitions[0].offset
    }

    /// Waits until no markers are outstanding.
    fn state(&self) -> State {
        let transaction = wait::for_value("the markers are written", || {
            Some(self.describe())
                .filter(|transaction| !transaction.transaction_state.starts_with("Prepare"))
        });
        let fetched = self
            .call(None, 12, &self.fetch_request())
            .responses
            .remove(0)
            .partitions
            .remove(0);
        let aborted = fetched.aborted_transactions.iter().flatten();
        let mut visibility = Visibility::new(
            aborted.map(|transaction| (transaction.producer_id, transaction.first_offset)),
        );
        let batches = corelog_batch::batches(fetched.records.to_bytes()).map(Result::unwrap);
        let visible = batches.filter(|(header, batch)| visibility.is_visible(header, batch));
        let topic = message!(OffsetFetchRequestTopic {
            name: TOPIC,
            partition_indexes: [self.partition]
        });
        let request = message!(OffsetFetchRequest {
            group_id: self.id.as_str(),
            topics: vec![topic],
            require_stable: true
        });
        let offset = self
            .call(Some(GROUP), 7, &request)
            .topics
            .remove(0)
            .partitions
            .remove(0);
        State {
            transaction,
            ends: (fetched.last_stable_offset, fetched.high_watermark),
            records: visible
                .map(|(header, _)| header.base_timestamp_ms)
                .collect(),
            offset: match offset.error_code {
                ErrorCode::NONE => Ok(offset.committed_offset),
                code => Err(code),
            },
        }
    }

    /// Performs a step like `old:commit/5`. `transactions.txt` explains the syntax.
    fn step(&mut self, step: &str) -> String {
        let (who, step) = step.split_once(':').unwrap_or(("", step));
        let (name, version) = step
            .split_once('/')
            .map_or((step, None), |parts| (parts.0, parts.1.parse().ok()));
        let latest = self.identities.last().copied().unwrap_or((1, 0));
        let id = self.id.as_str();
        let identity @ (producer_id, producer_epoch) = match who {
            "" => latest,
            "old" => self.identities[self.identities.len() - 2],
            "first" => self.identities[0],
            "next" => (latest.0, latest.1 + 1),
            "other" => (latest.0 + 1_000, latest.1),
            _ => panic!("unknown producer {who}"),
        };
        let coordinator = Some(TRANSACTION);
        let mut received = (-1, -1);
        let code = match name {
            "init" | "brief" | "untimed" | "endless" | "bump" => {
                let timeouts =
                    BTreeMap::from([("brief", 1), ("untimed", 0), ("endless", i32::MAX)]);
                let current = if name == "bump" { identity } else { (-1, -1) };
                let request = InitProducerIdRequest {
                    transactional_id: Some(id.into()),
                    transaction_timeout_ms: *timeouts.get(name).unwrap_or(&600_000),
                    producer_id: current.0,
                    producer_epoch: current.1,
                };
                let response = self.call(coordinator, version.unwrap_or(4), &request);
                received = (response.producer_id, response.producer_epoch);
                response.error_code
            }
            "add" | "missing" | "internal" => {
                let topic = |name: &str, index| {
                    message!(AddPartitionsToTxnTopic {
                        name: name,
                        partitions: [index]
                    })
                };
                let mut topics = vec![topic(TOPIC, self.partition)];
                topics.extend((name == "missing").then(|| topic("missing", 0)));
                topics.extend((name == "internal").then(|| topic("__consumer_offsets", 0)));
                let request = AddPartitionsToTxnRequest {
                    transactional_id: id.into(),
                    producer_id,
                    producer_epoch,
                    topics,
                };
                let results = self
                    .call(coordinator, version.unwrap_or(3), &request)
                    .results;
                let mut names =
                    Vec::from_iter(results.iter().map(|result| outcome(error_of(result))));
                names.sort_unstable();
                return names.join("+");
            }
            "group" => {
                let request = AddOffsetsToTxnRequest {
                    transactional_id: id.into(),
                    producer_id,
                    producer_epoch,
                    group_id: id.into(),
                };
                self.call(coordinator, version.unwrap_or(3), &request)
                    .error_code
            }
            "write" | "resend" | "plain" | "unnamed" => {
                let resent = i32::from(name == "resend");
                let base_sequence = self.sequences.get(&identity).unwrap_or(&0) - resent;
                let mut builder = BatchBuilder::new(BatchOptions {
                    producer_id,
                    producer_epoch,
                    base_sequence,
                    transactional: name != "plain",
                    ..BatchOptions::default()
                });
                builder
                    .append(self.number - i64::from(resent), None, Some(b"v"), &[])
                    .unwrap();
                let partition = message!(PartitionProduceData {
                    index: self.partition,
                    records: builder.build().unwrap().freeze()
                });
                let request = ProduceRequest {
                    transactional_id: matches!(name, "write" | "resend").then(|| id.into()),
                    acks: -1,
                    timeout_ms: 30_000,
                    topic_data: vec![message!(TopicProduceData {
                        name: TOPIC,
                        partition_data: [partition]
                    })],
                };
                let code = error_of(&self.call(None, version.unwrap_or(9), &request));
                if code.is_none() && name != "resend" {
                    self.sequences.insert(identity, base_sequence + 1);
                    self.number += 1;
                }
                code
            }
            "offset" | "member" => {
                let partition = message!(TxnOffsetCommitRequestPartition {
                    partition_index: self.partition,
                    committed_offset: self.number
                });
                let (generation_id, member_id) = if name == "member" {
                    (1, "unknown")
                } else {
                    (-1, "")
                };
                let request = TxnOffsetCommitRequest {
                    transactional_id: id.into(),
                    group_id: id.into(),
                    producer_id,
                    producer_epoch,
                    generation_id,
                    member_id: member_id.into(),
                    group_instance_id: None,
                    topics: vec![message!(TxnOffsetCommitRequestTopic {
                        name: TOPIC,
                        partitions: [partition]
                    })],
                };
                self.number += 1;
                error_of(&self.call(Some(GROUP), version.unwrap_or(3), &request))
            }
            "commit" | "abort" => {
                let request = EndTxnRequest {
                    transactional_id: id.into(),
                    producer_id,
                    producer_epoch,
                    committed: name == "commit",
                };
                let response = self.call(coordinator, version.unwrap_or(3), &request);
                received = (response.producer_id, response.producer_epoch);
                response.error_code
            }
            "kill" => {
                let topic = message!(WritableTxnMarkerTopic {
                    name: TOPIC,
                    partition_indexes: [self.partition]
                });
                let marker = message!(WritableTxnMarker {
                    producer_id: producer_id,
                    producer_epoch: producer_epoch,
                    coordinator_epoch: i32::MAX,
                    topics: [topic]
                });
                error_of(&self.call(
                    None,
                    1,
                    &message!(WriteTxnMarkersRequest { markers: [marker] }),
                ))
            }
            "start" => {
                let topic = message!(DescribeProducersRequestTopic {
                    name: TOPIC,
                    partition_indexes: [self.partition]
                });
                let response = self.call(
                    None,
                    0,
                    &message!(DescribeProducersRequest { topics: [topic] }),
                );
                return response.topics[0].partitions[0].active_producers[0]
                    .current_txn_start_offset
                    .to_string();
            }
            "expire" => {
                wait::until("the transaction times out", || {
                    &*self.describe().transaction_state != "Ongoing"
                });
                ErrorCode::NONE
            }
            _ => panic!("unknown step {name}"),
        };
        if !code.is_none() || received.0 < 0 {
            return outcome(code).into();
        }
        if self.identities.last() == Some(&received) {
            return "same".into();
        }
        self.identities.push(received);
        "new".into()
    }

    /// Performs steps, and returns their outcomes and the final state.
    pub fn run(&mut self, steps: &str) -> String {
        let mut outcomes = Vec::new();
        let mut state = self.state();
        for step in steps.split(' ') {
            let outcome = self.step(step);
            let before = std::mem::replace(&mut state, self.state());
            let has_failed = outcome.contains('_');
            outcomes.push(
                outcome
                    + if has_failed && state != before {
                        "(changed)"
                    } else {
                        ""
                    },
            );
        }
        assert_eq!(
            (self.latest_offset(1), self.latest_offset(0)),
            state.ends,
            "{steps}"
        );
        let State {
            transaction,
            ends: (stable, end),
            records,
            offset,
        } = state;
        let name = match transaction.error_code {
            ErrorCode::NONE => &transaction.transaction_state,
            code => code.name(),
        };
        let offset = offset.map_or_else(|code| code.name().into(), |offset| offset.to_string());
        format!(
            "{} | {name}, stable {stable}/{end}, records {records:?}, offset {offset}",
            outcomes.join(" ")
        )
    }
}

fn outcome(code: ErrorCode) -> &'static str {
    if code.is_none() { "ok" } else { code.name() }
}

/// Runs the cases, and returns the file with their outcomes.
pub fn run_cases(address: &str, is_corelog: bool) -> (String, Vec<String>) {
    let file = fs::read_to_string(CASES_FILE).unwrap();
    let lines = Vec::from_iter(file.lines());
    let is_case = |line: &str| line.contains(" =>") && !line.starts_with(DIFFERENCE);
    let count = lines.iter().filter(|line| is_case(line)).count() as i32;
    let topic = message!(CreatableTopic {
        name: TOPIC,
        num_partitions: count,
        replication_factor: 1_i16
    });
    let request = message!(CreateTopicsRequest {
        topics: [topic],
        timeout_ms: 30_000
    });
    Connection::open(address)
        .unwrap()
        .request(&request, 5)
        .unwrap();
    let mut recorded = String::new();
    let mut mismatches = Vec::new();
    let mut partitions = 0..;
    for (index, line) in lines.iter().enumerate() {
        let case = if is_case(line) {
            line.split_once(" =>")
        } else {
            None
        };
        let Some((steps, kafka)) = case else {
            recorded += &format!("{line}\n");
            continue;
        };
        let partition = partitions.next().unwrap();
        let actual =
            Producer::new(&[address.into()], &format!("case-{partition}"), partition).run(steps);
        let difference = lines
            .get(index + 1)
            .and_then(|next| next.strip_prefix(DIFFERENCE)?.strip_prefix(" =>"));
        let expected = match difference {
            Some(difference) if is_corelog => difference.trim(),
            _ => kafka.trim(),
        };
        if actual != expected {
            mismatches.push(format!(
                "{steps}\n    actual   {actual}\n    expected {expected}"
            ));
        }
        recorded += &format!("{steps} => {actual}\n");
    }
    (recorded, mismatches)
}

pub fn check_listings(address: &str) {
    let mut producers =
        ["listed-open", "listed-idle"].map(|id| Producer::new(&[address.into()], id, 0));
    producers
        .iter_mut()
        .for_each(|producer| assert_eq!(producer.step("init"), "new"));
    let [open, idle] = &mut producers;
    assert_eq!(open.step("add"), "ok");
    let described = open.describe();
    assert_eq!(
        (described.producer_id, described.producer_epoch),
        open.identities[0]
    );
    assert_eq!(described.transaction_timeout_ms, 600_000);
    assert_eq!(
        described.topics,
        [message!(DescribedTransactionTopic {
            topic: TOPIC,
            partitions: [0]
        })]
    );
    assert!(described.transaction_start_time_ms > 0);
    assert_eq!(idle.describe().transaction_start_time_ms, -1);

    let list = |pattern: &str, request| {
        let request = ListTransactionsRequest {
            transactional_id_pattern: Some(pattern.into()),
            ..request
        };
        let response = open.call(Some(TRANSACTION), 2, &request);
        let ids = response
            .transaction_states
            .iter()
            .map(|transaction| transaction.transactional_id.as_str());
        let mut words = Vec::from_iter(
            ids.chain(
                response
                    .unknown_state_filters
                    .iter()
                    .map(|filter| filter.as_str()),
            ),
        );
        words.sort_unstable();
        format!("{} {}", outcome(response.error_code), words.join(" "))
    };
    let in_states = |names: [&str; 2]| {
        message!(ListTransactionsRequest {
            state_filters: names.map(WireString::from)
        })
    };
    let of_idle = message!(ListTransactionsRequest {
        producer_id_filters: [idle.identities[0].0]
    });
    let old = message!(ListTransactionsRequest {
        duration_filter: 3_600_000
    });
    assert_eq!(
        list("listed.*", Default::default()),
        "ok listed-idle listed-open"
    );
    assert_eq!(list("listed", Default::default()), "ok ");
    assert_eq!(list("(", Default::default()), "INVALID_REGULAR_EXPRESSION ");
    assert_eq!(
        list("listed.*", in_states(["Ongoing", "Dead"])),
        "ok listed-open"
    );
    assert_eq!(list("listed.*", in_states(["Open", "Dead"])), "ok Open");
    assert_eq!(list("", of_idle), "ok listed-idle");
    assert_eq!(list("listed.*", old), "ok listed-idle");

    let versions = open.call(
        None,
        3,
        &message!(ApiVersionsRequest {
            client_software_name: "a",
            client_software_version: "1"
        }),
    );
    let feature = versions
        .finalized_features
        .iter()
        .find(|feature| &*feature.name == TRANSACTION_VERSION_FEATURE);
    assert_eq!(feature.unwrap().max_version_level, 2);
}
