//! Kafka's consumer protocol (`ConsumerProtocolSubscription` and `ConsumerProtocolAssignment`),
//! which is opaque to the group coordinator, and the two assignors that every Kafka client
//! supports.
//!
//! HTTP members use this protocol so that a group can mix HTTP and Kafka consumers: any member can
//! be elected group leader, and every member can decode its assignment.
//!
//! Invariants:
//!
//! 1. An element count is checked against the remaining input before memory is allocated.
//! 2. Every partition of a subscribed topic is assigned to exactly one subscriber. Every member
//!    receives an assignment, which may be empty.
//! 3. Assignments are deterministic and independent of the order of the members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

/// The version used for encoding. Every client can decode the oldest version.
const VERSION: i16 = 0;

/// The input is not a valid subscription or assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtocolError;

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("malformed consumer protocol subscription or assignment")
    }
}

impl std::error::Error for ProtocolError {}

/// Partitions by topic.
pub type Assignment = BTreeMap<String, Vec<u32>>;

/// Encodes a subscription to `topics` as member metadata.
///
/// # Panics
///
/// If a topic name is longer than `i16::MAX` bytes. Validated names are shorter.
pub fn encode_subscription<'t>(topics: impl ExactSizeIterator<Item = &'t str>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(VERSION);
    put_count(&mut out, topics.len());
    for topic in topics {
        put_string(&mut out, topic);
    }
    out.put_i32(-1);
    out.freeze()
}

/// Decodes the topics of a subscription of any version. Ignores user data and the fields added
/// after version 0.
///
/// # Errors
///
/// [`ProtocolError`].
pub fn decode_subscription(mut bytes: &[u8]) -> Result<BTreeSet<String>, ProtocolError> {
    check_version(&mut bytes)?;
    let count = read_count(&mut bytes, 2)?;
    (0..count).map(|_| read_string(&mut bytes)).collect()
}

/// Prefix that distinguishes the user data in an HTTP leader's assignment from the user data of
/// other clients.
const COUNTS_MAGIC: [u8; 4] = *b"http";

/// Encodes the assignment of one member.
///
/// # Panics
///
/// If a topic name is longer than `i16::MAX` bytes or a partition number exceeds `i32::MAX`.
/// Neither occurs for a valid topic.
pub fn encode_assignment(assignment: &Assignment) -> Bytes {
    let mut out = encode_without_user_data(assignment);
    out.put_i32(-1);
    out.freeze()
}

/// Encodes the group leader's own assignment, with the current partition count of each topic as
/// user data. In Kafka's protocol, the leader must trigger a rebalance when a topic gains
/// partitions.
///
/// # Panics
///
/// See [`encode_assignment`].
pub fn encode_leader_assignment(assignment: &Assignment, counts: &BTreeMap<String, u32>) -> Bytes {
    let counts = counts
        .iter()
        .map(|(topic, count)| (topic.clone(), vec![*count]));
    let counts = encode_assignment(&counts.collect());
    let mut out = encode_without_user_data(assignment);
    put_count(&mut out, COUNTS_MAGIC.len() + counts.len());
    out.put_slice(&COUNTS_MAGIC);
    out.put_slice(&counts);
    out.freeze()
}

/// Decodes the partition counts stored by [`encode_leader_assignment`]. Returns an empty map for
/// any other assignment.
pub fn decode_partition_counts(mut bytes: &[u8]) -> BTreeMap<String, u32> {
    let mut decoded = || {
        read_assignment(&mut bytes).ok()?;
        read_i32(&mut bytes).ok()?;
        decode_assignment(bytes.strip_prefix(&COUNTS_MAGIC)?).ok()
    };
    let decoded = decoded().unwrap_or_default().into_iter();
    let counts = decoded.filter_map(|(topic, count)| Some((topic, *count.first()?)));
    counts.collect()
}

fn encode_without_user_data(assignment: &Assignment) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_i16(VERSION);
    put_count(&mut out, assignment.len());
    for (topic, partitions) in assignment {
        put_string(&mut out, topic);
        put_count(&mut out, partitions.len());
        for &partition in partitions {
            assert!(
                partition <= i32::MAX as u32,
                "partition number must fit in an i32"
            );
            out.put_u32(partition);
        }
    }
    out
}

/// Decodes an assignment of any version. Empty input, which a member receives if the leader omits
/// it, decodes as an empty assignment.
///
/// # Errors
///
/// [`ProtocolError`] if the input is malformed or contains a duplicate topic.
pub fn decode_assignment(mut bytes: &[u8]) -> Result<Assignment, ProtocolError> {
    if bytes.is_empty() {
        return Ok(Assignment::new());
    }
    read_assignment(&mut bytes)
}

fn read_assignment(bytes: &mut &[u8]) -> Result<Assignment, ProtocolError> {
    check_version(bytes)?;
    let topics = read_count(bytes, 6)?;
    let mut assignment = Assignment::new();
    for _ in 0..topics {
        let topic = read_string(bytes)?;
        let count = read_count(bytes, 4)?;
        let partitions = (0..count)
            .map(|_| u32::try_from(read_i32(bytes)?).map_err(|_| ProtocolError))
            .collect::<Result<Vec<u32>, ProtocolError>>()?;
        if assignment.insert(topic, partitions).is_some() {
            return Err(ProtocolError);
        }
    }
    Ok(assignment)
}

fn put_count(out: &mut BytesMut, count: usize) {
    let count = i32::try_from(count);
    assert!(count.is_ok(), "element count must fit in an i32");
    out.put_i32(count.unwrap_or_default());
}

fn put_string(out: &mut BytesMut, text: &str) {
    let length = i16::try_from(text.len());
    assert!(length.is_ok(), "topic name length must fit in an i16");
    out.put_i16(length.unwrap_or_default());
    out.put_slice(text.as_bytes());
}

fn check_version(bytes: &mut &[u8]) -> Result<(), ProtocolError> {
    let version = i16::from_be_bytes(read_array(bytes)?);
    if version < 0 {
        Err(ProtocolError)
    } else {
        Ok(())
    }
}

fn read_i32(bytes: &mut &[u8]) -> Result<i32, ProtocolError> {
    read_array(bytes).map(i32::from_be_bytes)
}

/// Reads the length of an array whose elements occupy at least `element_bytes_min` bytes each
/// (invariant 1).
fn read_count(bytes: &mut &[u8], element_bytes_min: usize) -> Result<usize, ProtocolError> {
    let count = usize::try_from(read_i32(bytes)?).map_err(|_| ProtocolError)?;
    if count > bytes.len() / element_bytes_min {
        return Err(ProtocolError);
    }
    Ok(count)
}

fn read_string(bytes: &mut &[u8]) -> Result<String, ProtocolError> {
    let length =
        usize::try_from(i16::from_be_bytes(read_array(bytes)?)).map_err(|_| ProtocolError)?;
    let (text, rest) = bytes.split_at_checked(length).ok_or(ProtocolError)?;
    *bytes = rest;
    str::from_utf8(text)
        .map(str::to_owned)
        .map_err(|_| ProtocolError)
}

fn read_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], ProtocolError> {
    let (array, rest) = bytes.split_first_chunk::<N>().ok_or(ProtocolError)?;
    *bytes = rest;
    Ok(*array)
}

/// A partition assignment strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Assigns a contiguous range of each topic's partitions to each subscriber.
    Range,
    /// Assigns the partitions of all topics to the members in rotation.
    RoundRobin,
}

impl Assignor {
    /// The assignors that an HTTP member supports, in order of preference.
    pub const ALL: [Self; 2] = [Self::Range, Self::RoundRobin];

    /// Returns the group protocol name, which is the same in all Kafka clients.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
        }
    }

    /// Looks up an assignor by its protocol name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }

    /// Returns one assignment per member, in the order of `members`. Topics for which
    /// `partition_count` returns `None` are skipped, as in Kafka.
    pub fn assign(
        self,
        members: &[Subscriber],
        partition_count: impl Fn(&str) -> Option<u32>,
    ) -> Vec<Assignment> {
        let mut order: Vec<usize> = (0..members.len()).collect();
        // Sort static members first, then by id, so that a restarted static member keeps its
        // partitions (KIP-345).
        order.sort_by_key(|&index| {
            let member = &members[index];
            let is_dynamic = member.instance_id.is_none();
            (
                is_dynamic,
                member.instance_id.clone(),
                member.member_id.clone(),
            )
        });
        let topics: BTreeSet<&String> = members.iter().flat_map(|member| &member.topics).collect();
        let mut assignments = vec![Assignment::new(); members.len()];
        let mut cursor = 0;
        for topic in topics {
            let Some(count) = partition_count(topic) else {
                continue;
            };
            let subscribers: Vec<usize> = order
                .iter()
                .copied()
                .filter(|&index| members[index].topics.contains(topic))
                .collect();
            match self {
                Self::Range => {
                    let mut next = 0;
                    for (rank, &index) in (0..).zip(&subscribers) {
                        let end = next + range_share(count, subscribers.len(), rank);
                        if end > next {
                            assignments[index].insert(topic.clone(), (next..end).collect());
                        }
                        next = end;
                    }
                }
                Self::RoundRobin => {
                    for partition in 0..count {
                        // The loop terminates because at least one member subscribes to the topic.
                        while !members[order[cursor % order.len()]].topics.contains(topic) {
                            cursor += 1;
                        }
                        let index = order[cursor % order.len()];
                        let partitions = assignments[index].entry(topic.clone()).or_default();
                        partitions.push(partition);
                        cursor += 1;
                    }
                }
            }
        }
        assignments
    }
}

/// Returns the number of partitions for the subscriber at `rank`. The first subscribers receive the
/// remainder.
fn range_share(count: u32, subscribers: usize, rank: usize) -> u32 {
    let (count, subscribers) = (count as usize, subscribers.max(1));
    let share = count / subscribers + usize::from(rank < count % subscribers);
    u32::try_from(share).unwrap_or(u32::MAX)
}

/// A group member, as input to an assignor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscriber {
    /// The member id.
    pub member_id: String,
    /// The group instance id of a static member.
    pub instance_id: Option<String>,
    /// The subscribed topics.
    pub topics: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use proptest::prelude::*;

    use super::*;

    fn subscriber(member_id: &str, topics: &[&str]) -> Subscriber {
        Subscriber {
            member_id: member_id.into(),
            instance_id: None,
            topics: topics.iter().map(|&topic| topic.to_owned()).collect(),
        }
    }

    fn assignment_from(pairs: &[(&str, &[u32])]) -> Assignment {
        pairs
            .iter()
            .map(|&(topic, partitions)| (topic.to_owned(), partitions.to_vec()))
            .collect()
    }

    #[test]
    fn subscription_is_encoded_as_version_0() {
        let bytes = encode_subscription(["ab", "c"].into_iter());
        let expected = b"\0\0\0\0\0\x02\0\x02ab\0\x01c\xff\xff\xff\xff";
        assert_eq!(&bytes[..], expected);
        let topics = decode_subscription(&bytes).unwrap();
        assert_eq!(topics, BTreeSet::from(["ab".to_owned(), "c".to_owned()]));
    }

    #[test]
    fn newer_subscription_versions_are_decoded() {
        // Version 1 as a Java client sends it: user data null, one owned partition list.
        let bytes = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0";
        assert_eq!(
            decode_subscription(bytes).unwrap(),
            BTreeSet::from(["t".to_owned()])
        );
    }

    #[test]
    fn assignment_is_encoded_as_version_0() {
        let assignment = assignment_from(&[("t", &[0, 2])]);
        let bytes = encode_assignment(&assignment);
        let expected = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x02\xff\xff\xff\xff";
        assert_eq!(&bytes[..], expected);
        assert_eq!(decode_assignment(&bytes), Ok(assignment));
        assert_eq!(decode_assignment(&[]), Ok(Assignment::new()));
    }

    #[test]
    fn malformed_input_is_rejected() {
        for bytes in [
            &b"\0"[..],
            b"\0\0",
            b"\xff\xff\0\0\0\0",
            b"\0\0\x7f\xff\xff\xff",
            b"\0\0\xff\xff\xff\xff",
            b"\0\0\0\0\0\x01\0\x05ab",
            b"\0\0\0\0\0\x01\xff\xffab",
            b"\0\0\0\0\0\x01\0\x02\xff\xfe",
        ] {
            assert_eq!(decode_subscription(bytes), Err(ProtocolError), "{bytes:?}");
            assert_eq!(decode_assignment(bytes), Err(ProtocolError), "{bytes:?}");
        }
        let oversized_count = b"\0\0\0\0\0\x01\0\x01t\x7f\xff\xff\xff";
        assert_eq!(decode_assignment(oversized_count), Err(ProtocolError));
    }

    #[test]
    fn range_assignor_gives_remainder_to_first_members() {
        let members = [
            subscriber("b", &["t"]),
            subscriber("a", &["t"]),
            subscriber("c", &["t"]),
        ];
        let assignments = Assignor::Range.assign(&members, |_| Some(7));
        assert_eq!(assignments[1], assignment_from(&[("t", &[0, 1, 2])]));
        assert_eq!(assignments[0], assignment_from(&[("t", &[3, 4])]));
        assert_eq!(assignments[2], assignment_from(&[("t", &[5, 6])]));
    }

    #[test]
    fn surplus_members_and_unknown_topics_get_no_partitions() {
        let members = [
            subscriber("a", &["t", "gone"]),
            subscriber("b", &["t"]),
            subscriber("c", &[]),
        ];
        let count = |topic: &str| (topic == "t").then_some(1);
        for assignor in Assignor::ALL {
            let assignments = assignor.assign(&members, count);
            assert_eq!(
                assignments,
                [
                    assignment_from(&[("t", &[0])]),
                    assignment_from(&[]),
                    assignment_from(&[])
                ]
            );
            assert!(assignor.assign(&[], count).is_empty());
        }
    }

    #[test]
    fn static_member_keeps_assignment_after_restart() {
        let mut members = [subscriber("a", &["t"]), subscriber("z", &["t"])];
        members[1].instance_id = Some("i".into());
        let before = Assignor::Range.assign(&members, |_| Some(3));
        assert_eq!(before[1], assignment_from(&[("t", &[0, 1])]));
        members[1].member_id = "0".into();
        assert_eq!(Assignor::Range.assign(&members, |_| Some(3)), before);
    }

    #[test]
    fn round_robin_continues_across_topics() {
        let members = [subscriber("a", &["s", "t"]), subscriber("b", &["s", "t"])];
        let assignments = Assignor::RoundRobin.assign(&members, |_| Some(3));
        assert_eq!(
            assignments[0],
            assignment_from(&[("s", &[0, 2]), ("t", &[1])])
        );
        assert_eq!(
            assignments[1],
            assignment_from(&[("s", &[1]), ("t", &[0, 2])])
        );
    }

    proptest! {
        #[test]
        fn every_partition_has_exactly_one_subscriber(
            subscriptions in proptest::collection::vec(proptest::collection::btree_set("[abc]", 0..3), 0..6),
            count in 0_u32..20,
        ) {
            let members: Vec<Subscriber> = subscriptions
                .iter()
                .enumerate()
                .map(|(index, topics)| Subscriber { member_id: format!("{index}"), instance_id: None, topics: topics.clone() })
                .collect();
            for assignor in Assignor::ALL {
                let assignments = assignor.assign(&members, |_| Some(count));
                let mut assigned = Vec::new();
                for (member, assignment) in members.iter().zip(&assignments) {
                    for (topic, partitions) in assignment {
                        prop_assert!(member.topics.contains(topic));
                        assigned.extend(partitions.iter().map(|&partition| (topic.clone(), partition)));
                    }
                }
                assigned.sort();
                let topics: BTreeSet<String> = subscriptions.iter().flatten().cloned().collect();
                let all: Vec<(String, u32)> = topics.iter().flat_map(|topic| (0..count).map(|p| (topic.clone(), p))).collect();
                prop_assert_eq!(assigned, all);
                let mut reversed = members.clone();
                reversed.reverse();
                let mut reversed_assignments = assignor.assign(&reversed, |_| Some(count));
                reversed_assignments.reverse();
                prop_assert_eq!(reversed_assignments, assignments);
            }
        }

        #[test]
        fn encoding_round_trips(topics in proptest::collection::btree_map("[a-z]{1,5}", proptest::collection::vec(0..i32::MAX as u32, 0..5), 0..5)) {
            prop_assert_eq!(decode_assignment(&encode_assignment(&topics)), Ok(topics.clone()));
            let names: BTreeSet<String> = topics.keys().cloned().collect();
            let bytes = encode_subscription(topics.keys().map(String::as_str));
            prop_assert_eq!(decode_subscription(&bytes), Ok(names));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = decode_subscription(&bytes);
            let _ = decode_assignment(&bytes);
        }
    }
}
