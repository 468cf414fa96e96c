//! Kafka's consumer protocol (`ConsumerProtocolSubscription` and `ConsumerProtocolAssignment`),
//! which is opaque to the group coordinator, and the two assignors that every Kafka client
//! supports.
//!
//! HTTP members and the native client use this protocol so that they can share a group with Kafka
//! consumers: any member can be elected group leader, and every member can decode its assignment.
//!
//! Invariants:
//!
//! 1. An element count is checked against the remaining input before memory is allocated.
//! 2. Every partition of a subscribed topic is assigned to exactly one subscriber. Every member
//!    receives an assignment, which may be empty.
//! 3. Assignments are deterministic and independent of the order of the members.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{DecodeError, DecodeLimits, EncodeError, Reader, Writer};

/// The version used for encoding. Every client can decode the oldest version, and the assignors need
/// none of the later fields (KIP-429).
const VERSION: i16 = 0;

/// Partitions by topic. A partition index is at most `i32::MAX`.
pub type Assignment = BTreeMap<String, Vec<u32>>;

/// Encodes a subscription to `topics` as JoinGroup member metadata.
///
/// # Errors
/// Fails if a topic name is longer than `i16::MAX` bytes.
pub fn encode_subscription<'t>(
    topics: impl ExactSizeIterator<Item = &'t str>,
) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::body();
    writer.write_i16(VERSION);
    writer.write_length(Some(topics.len()), false);
    for topic in topics {
        writer.write_nullable_string(Some(topic.as_bytes()), false);
    }
    writer.write_nullable_bytes(None, false);
    Ok(writer.finish()?.into_bytes())
}

/// Decodes the topics of a subscription of any version. Ignores user data and the fields added
/// after version 0.
///
/// # Errors
/// Fails if the input is malformed.
pub fn decode_subscription(bytes: &Bytes) -> Result<BTreeSet<String>, DecodeError> {
    subscription_topics(bytes)?.collect()
}

/// Like [`decode_subscription`], but decodes one topic at a time, in the order of the input.
///
/// # Errors
/// Fails if the version or the count is malformed. An item fails if its name is.
pub fn subscription_topics(
    bytes: &Bytes,
) -> Result<impl Iterator<Item = Result<String, DecodeError>>, DecodeError> {
    let mut reader = versioned_reader(bytes)?;
    let count = read_count(&mut reader, 2)?;
    Ok((0..count).map(move |_| read_topic(&mut reader)))
}

/// Encodes the assignment of one member for SyncGroup.
///
/// # Errors
/// Fails if a topic name is longer than `i16::MAX` bytes.
pub fn encode_assignment(
    assignment: &Assignment,
    user_data: Option<&[u8]>,
) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::body();
    writer.write_i16(VERSION);
    writer.write_length(Some(assignment.len()), false);
    for (topic, partitions) in assignment {
        writer.write_nullable_string(Some(topic.as_bytes()), false);
        writer.write_length(Some(partitions.len()), false);
        for partition in partitions {
            writer.write_i32(partition.cast_signed());
        }
    }
    writer.write_nullable_bytes(user_data, false);
    Ok(writer.finish()?.into_bytes())
}

/// Decodes an assignment of any version. Empty input, which a member receives if the leader omits
/// it, decodes as an empty assignment. The entries of a repeated topic are merged.
///
/// # Errors
/// Fails if the input is malformed.
pub fn decode_assignment(bytes: &Bytes) -> Result<Assignment, DecodeError> {
    if bytes.is_empty() {
        return Ok(Assignment::new());
    }
    read_assignment(&mut versioned_reader(bytes)?)
}

/// Returns the user data of an assignment, or `None` if it has none or is malformed.
pub fn decode_user_data(assignment: &Bytes) -> Option<Bytes> {
    let mut reader = versioned_reader(assignment).ok()?;
    read_assignment(&mut reader).ok()?;
    reader.read_nullable_bytes(false).ok()?
}

/// Iterates over the topic and partition pairs of an assignment.
pub fn assigned_partitions(assignment: &Assignment) -> impl Iterator<Item = (&str, i32)> {
    assignment.iter().flat_map(|(topic, partitions)| {
        let partitions = partitions.iter();
        partitions.map(|partition| (topic.as_str(), partition.cast_signed()))
    })
}

fn read_assignment(reader: &mut Reader) -> Result<Assignment, DecodeError> {
    let mut assignment = Assignment::new();
    for _ in 0..read_count(reader, 6)? {
        let partitions = assignment.entry(read_topic(reader)?).or_default();
        for _ in 0..read_count(reader, 4)? {
            partitions.push(non_negative(reader.read_i32()?)?);
        }
    }
    Ok(assignment)
}

/// Returns a reader that is positioned after the version.
fn versioned_reader(bytes: &Bytes) -> Result<Reader, DecodeError> {
    let mut reader = Reader::new(bytes.clone(), DecodeLimits::RESPONSE);
    non_negative(reader.read_i16()?.into())?;
    Ok(reader)
}

fn non_negative(value: i32) -> Result<u32, DecodeError> {
    u32::try_from(value).map_err(|_| DecodeError::NegativeValue(value))
}

/// Reads the length of an array whose elements occupy at least `element_bytes_min` bytes each
/// (invariant 1).
fn read_count(reader: &mut Reader, element_bytes_min: usize) -> Result<usize, DecodeError> {
    let count = reader.read_array_length(false, element_bytes_min)?;
    count.ok_or(DecodeError::UnexpectedNull)
}

fn read_topic(reader: &mut Reader) -> Result<String, DecodeError> {
    let topic = reader.read_nullable_string(false)?;
    Ok(topic.ok_or(DecodeError::UnexpectedNull)?.to_string())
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
    /// All assignors, in order of preference.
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
    let count = count as usize;
    let subscribers = subscribers.max(1);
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
        let bytes = encode_subscription(["ab", "c"].into_iter()).unwrap();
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
            decode_subscription(&Bytes::from_static(bytes)).unwrap(),
            BTreeSet::from(["t".to_owned()])
        );
    }

    #[test]
    fn assignment_is_encoded_as_version_0() {
        let assignment = assignment_from(&[("t", &[0, 2])]);
        let bytes = encode_assignment(&assignment, None).unwrap();
        let expected = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x02\xff\xff\xff\xff";
        assert_eq!(&bytes[..], expected);
        assert_eq!(decode_assignment(&bytes), Ok(assignment));
        assert_eq!(decode_assignment(&Bytes::new()), Ok(Assignment::new()));
    }

    #[test]
    fn repeated_topics_are_merged_and_user_data_is_returned() {
        let bytes = Bytes::from_static(
            b"\0\0\0\0\0\x02\0\x01t\0\0\0\x01\0\0\0\0\0\x01t\0\0\0\x01\0\0\0\x02\0\0\0\x01u",
        );
        assert_eq!(
            decode_assignment(&bytes),
            Ok(assignment_from(&[("t", &[0, 2])]))
        );
        assert_eq!(decode_user_data(&bytes).unwrap(), "u");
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
            assert!(
                decode_subscription(&Bytes::from_static(bytes)).is_err(),
                "{bytes:?}"
            );
            assert!(
                decode_assignment(&Bytes::from_static(bytes)).is_err(),
                "{bytes:?}"
            );
        }
        let oversized_count = b"\0\0\0\0\0\x01\0\x01t\x7f\xff\xff\xff";
        assert!(decode_assignment(&Bytes::from_static(oversized_count)).is_err());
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
            subscriptions in proptest::collection::vec(proptest::collection::btree_set("[abc]", 0..3), 0..20),
            count in 0_u32..200,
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
            prop_assert_eq!(decode_assignment(&encode_assignment(&topics, None).unwrap()), Ok(topics.clone()));
            let names: BTreeSet<String> = topics.keys().cloned().collect();
            let bytes = encode_subscription(topics.keys().map(String::as_str)).unwrap();
            prop_assert_eq!(decode_subscription(&bytes), Ok(names));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            let _ = decode_subscription(&bytes);
            let _ = decode_assignment(&bytes);
        }
    }
}
