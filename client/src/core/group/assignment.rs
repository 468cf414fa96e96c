//! Consumer protocol encoding and the range assignor.
//!
//! The encoding matches Kafka's consumers, so both kinds of client can share a group. Sources:
//! Kafka's `ConsumerProtocolSubscription` and `ConsumerProtocolAssignment` (KIP-429), and its range
//! assignor.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_wire::{DecodeError, DecodeLimits, EncodeError, Reader, WireString, Writer};

/// The version used to encode subscriptions and assignments. The range assignor needs no fields
/// from later versions.
const PROTOCOL_VERSION: i16 = 0;
/// Minimum encoded size of a string: its length prefix.
const STRING_BYTES_MIN: usize = 2;

/// The topics to which a member subscribes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The topics.
    pub topics: Vec<String>,
}

impl Subscription {
    /// Encodes the subscription as JoinGroup member metadata.
    ///
    /// # Errors
    /// Fails if a topic name is too long.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::body();
        writer.write_i16(PROTOCOL_VERSION);
        writer.write_length(Some(self.topics.len()), false);
        for topic in &self.topics {
            writer.write_nullable_string(Some(topic.as_bytes()), false);
        }
        writer.write_nullable_bytes(None, false);
        Ok(writer.finish()?.into_bytes())
    }

    /// Decodes a member's subscription, ignoring fields added by later versions.
    ///
    /// # Errors
    /// Fails if the input is malformed.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded, DecodeLimits::RESPONSE);
        reader.read_i16()?;
        let count = reader
            .read_array_length(false, STRING_BYTES_MIN)?
            .unwrap_or(0);
        let mut topics = Vec::new();
        for _ in 0..count {
            topics.push(read_name(&mut reader)?.to_string());
        }
        Ok(Self { topics })
    }
}

/// Partitions of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPartitions {
    /// The topic.
    pub topic: String,
    /// The partition indexes in ascending order.
    pub partitions: Vec<i32>,
}

/// The partitions assigned to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The partitions, grouped by topic.
    pub topics: Vec<TopicPartitions>,
}

impl Assignment {
    /// Encodes the assignment for SyncGroup.
    ///
    /// # Errors
    /// Fails if a topic name is too long.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::body();
        writer.write_i16(PROTOCOL_VERSION);
        writer.write_length(Some(self.topics.len()), false);
        for topic in &self.topics {
            writer.write_nullable_string(Some(topic.topic.as_bytes()), false);
            writer.write_length(Some(topic.partitions.len()), false);
            for partition in &topic.partitions {
                writer.write_i32(*partition);
            }
        }
        writer.write_nullable_bytes(None, false);
        Ok(writer.finish()?.into_bytes())
    }

    /// Decodes an assignment from the group leader. Empty input is an empty assignment.
    ///
    /// # Errors
    /// Fails if the input is malformed.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        if encoded.is_empty() {
            return Ok(Self::default());
        }
        let mut reader = Reader::new(encoded, DecodeLimits::RESPONSE);
        reader.read_i16()?;
        let count = reader
            .read_array_length(false, STRING_BYTES_MIN)?
            .unwrap_or(0);
        let mut topics = Vec::new();
        for _ in 0..count {
            let topic = read_name(&mut reader)?.to_string();
            let count = reader.read_array_length(false, 4)?.unwrap_or(0);
            let mut partitions = Vec::new();
            for _ in 0..count {
                partitions.push(reader.read_i32()?);
            }
            topics.push(TopicPartitions { topic, partitions });
        }
        Ok(Self { topics })
    }

    /// Iterates over the assigned `(topic, partition)` pairs.
    pub fn partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        self.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|partition| (topic.topic.as_str(), *partition))
        })
    }
}

fn read_name(reader: &mut Reader) -> Result<WireString, DecodeError> {
    reader
        .read_nullable_string(false)?
        .ok_or(DecodeError::UnexpectedNull)
}

/// The range assignor. Each subscriber of a topic receives a contiguous range of its partitions. If
/// the count does not divide evenly, the first members in id order receive one extra partition.
/// Topics for which `partition_count` returns `None` are skipped.
pub fn assign_ranges(
    members: &BTreeMap<String, Subscription>,
    partition_count: impl Fn(&str) -> Option<u32>,
) -> BTreeMap<String, Assignment> {
    let mut subscribers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (member, subscription) in members {
        for topic in &subscription.topics {
            let topic_subscribers = subscribers.entry(topic).or_default();
            if topic_subscribers.last() != Some(&member.as_str()) {
                topic_subscribers.push(member);
            }
        }
    }
    let mut assignments: BTreeMap<String, Assignment> = members
        .keys()
        .map(|member| (member.clone(), Assignment::default()))
        .collect();
    for (topic, members) in subscribers {
        let Some(count) = partition_count(topic) else {
            continue;
        };
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        let member_count = i32::try_from(members.len()).unwrap_or(i32::MAX);
        let (per_member, remainder) = (count / member_count, count % member_count);
        let mut next = 0;
        for (index, member) in (0_i32..).zip(members) {
            let end = next + per_member + i32::from(index < remainder);
            let partitions: Vec<i32> = (next..end).collect();
            next = end;
            if let (Some(assignment), false) = (assignments.get_mut(member), partitions.is_empty())
            {
                assignment.topics.push(TopicPartitions {
                    topic: topic.to_owned(),
                    partitions,
                });
            }
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use proptest::prelude::*;

    use super::*;

    fn members(subscriptions: &[&[&str]]) -> BTreeMap<String, Subscription> {
        let subscription = |topics: &&[&str]| Subscription {
            topics: topics.iter().map(ToString::to_string).collect(),
        };
        (0..)
            .zip(subscriptions)
            .map(|(index, topics): (u32, _)| (format!("m{index}"), subscription(topics)))
            .collect()
    }

    #[test]
    fn remainder_goes_to_first_members() {
        let assigned = assign_ranges(&members(&[&["t"], &["t"], &["t"]]), |_| Some(7));
        let counts: Vec<usize> = assigned
            .values()
            .map(|assignment| assignment.partitions().count())
            .collect();
        assert_eq!(counts, [3, 2, 2]);
        assert_eq!(assigned["m1"].topics[0].partitions, [3, 4]);
    }

    #[test]
    fn only_subscribed_existing_topics_are_assigned() {
        let assigned = assign_ranges(&members(&[&["a", "gone"], &["b"]]), |topic| {
            (topic != "gone").then_some(2)
        });
        assert_eq!(
            assigned["m0"].partitions().collect::<Vec<_>>(),
            [("a", 0), ("a", 1)]
        );
        assert_eq!(
            assigned["m1"].partitions().collect::<Vec<_>>(),
            [("b", 0), ("b", 1)]
        );
    }

    #[test]
    fn newer_subscription_fields_are_ignored() {
        let mut encoded = Subscription {
            topics: vec!["t".into()],
        }
        .encode()
        .unwrap()
        .to_vec();
        encoded[1] = 3;
        encoded.extend([0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(Subscription::decode(encoded.into()).unwrap().topics, ["t"]);
    }

    proptest! {
        #[test]
        fn every_partition_goes_to_exactly_one_member(members_count in 1..20_usize, partitions in 0..200_u32) {
            let topics: Vec<&[&str]> = vec![&["t"]; members_count];
            let assigned = assign_ranges(&members(&topics), |_| Some(partitions));
            let mut all: Vec<i32> = assigned
                .values()
                .flat_map(|assignment| assignment.partitions().map(|(_, partition)| partition))
                .collect();
            all.sort_unstable();
            prop_assert_eq!(all, (0..partitions as i32).collect::<Vec<_>>());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(encoded in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Subscription::decode(encoded.clone().into());
            let _ = Assignment::decode(encoded.into());
        }

        #[test]
        fn assignment_round_trips(partitions in proptest::collection::vec(any::<i32>(), 0..50)) {
            let assignment = Assignment {
                topics: vec![TopicPartitions { topic: "t".into(), partitions }],
            };
            prop_assert_eq!(Assignment::decode(assignment.encode().unwrap()).unwrap(), assignment);
        }
    }
}
