//! The subscriptions and assignments that classic consumers embed in JoinGroup and SyncGroup. The
//! coordinator needs them to act as the leader of such members, and the engine cannot depend on
//! `corelog-wire`. Lists grow as they are decoded, so a declared length reserves no memory.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use crate::group::TopicAssignment;
use crate::limits::SUBSCRIBED_TOPIC_BYTES_MIN;

const VERSION_BYTES: usize = size_of::<i16>();

/// Partition indexes by topic name.
pub(in crate::group) type NamedPartitions = Vec<(String, Vec<u32>)>;

/// Returns the subscribed topics and the owned partitions (KIP-429), or `None` for malformed input.
pub(super) fn decode_subscription(mut bytes: &[u8]) -> Option<(BTreeSet<String>, NamedPartitions)> {
    let input = &mut bytes;
    let version = input.try_get_i16().ok()?;
    let topics = list(input, string)?;
    let mut owned = Vec::new();
    if version > 0 {
        user_data(input)?;
        // Some clients declare version 1 but omit its field.
        if !input.is_empty() {
            owned = partitions(input)?;
        }
    }
    Some((topics.into_iter().collect(), owned))
}

/// Returns only the subscribed topics, as they are listed, or none for malformed input.
pub(in crate::group) fn subscribed_topics(bytes: &[u8]) -> Vec<&str> {
    let mut input = bytes.get(VERSION_BYTES..).unwrap_or_default();
    list(&mut input, borrowed_string).unwrap_or_default()
}

/// An upper bound of the entries that decoding the first list of a subscription or an assignment yields, also if it is malformed.
pub(in crate::group) fn topic_entries(bytes: &[u8]) -> usize {
    let mut input = bytes.get(VERSION_BYTES..).unwrap_or_default();
    list_length(&mut input).unwrap_or(0)
}

/// The size at which a member's metadata for one protocol counts toward the limits, in bytes.
pub(in crate::group) fn metadata_bytes(metadata: &[u8]) -> usize {
    let entry_bytes = topic_entries(metadata) * SUBSCRIBED_TOPIC_BYTES_MIN;
    metadata.len().max(entry_bytes)
}

/// Returns the partitions and the user data, or `None` for malformed input.
pub(in crate::group) fn decode_assignment(mut bytes: &[u8]) -> Option<(NamedPartitions, &[u8])> {
    if bytes.is_empty() {
        return Some((Vec::new(), bytes));
    }
    let _version = bytes.try_get_i16().ok()?;
    Some((partitions(&mut bytes)?, user_data(&mut bytes)?))
}

pub(super) fn encode_subscription(topics: &[&String]) -> Bytes {
    encode(topics, |out, name| put_string(out, name))
}

pub(in crate::group) fn encode_assignment(topics: &[TopicAssignment]) -> Bytes {
    encode(topics, |out, topic| {
        put_string(out, &topic.name);
        out.put_u32(topic.partitions.len() as u32);
        topic
            .partitions
            .iter()
            .for_each(|index| out.put_u32(*index));
    })
}

/// Replaces the partitions of a well-formed assignment, and keeps its version and user data.
pub(in crate::group) fn replace_partitions(assignment: &[u8], topics: &NamedPartitions) -> Bytes {
    let (version, mut rest) = assignment.split_at(VERSION_BYTES);
    partitions(&mut rest).expect("the assignment was decoded before");
    let mut out = version.to_vec();
    out.put_u32(topics.len() as u32);
    for (name, indexes) in topics {
        put_string(&mut out, name);
        out.put_u32(indexes.len() as u32);
        indexes.iter().for_each(|index| out.put_u32(*index));
    }
    out.put_slice(rest);
    out.into()
}

/// Encodes version 0 of either message: a list, followed by empty user data.
fn encode<T>(items: &[T], put: impl Fn(&mut Vec<u8>, &T)) -> Bytes {
    let mut out = Vec::new();
    out.put_i16(0);
    out.put_u32(items.len() as u32);
    items.iter().for_each(|item| put(&mut out, item));
    out.put_i32(0);
    out.into()
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn list<'a, T>(input: &mut &'a [u8], item: impl Fn(&mut &'a [u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..list_length(input)?).map(|_| item(input)).collect()
}

/// Returns `None` if the input is too short for the declared length, as that of other protocol types usually is.
fn list_length(input: &mut &[u8]) -> Option<usize> {
    let declared = usize::try_from(input.try_get_i32().ok()?).unwrap_or(0);
    (declared <= input.len() / size_of::<i16>()).then_some(declared)
}

fn string(input: &mut &[u8]) -> Option<String> {
    borrowed_string(input).map(String::from)
}

fn borrowed_string<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::try_from(input.try_get_i16().ok()?).ok()?;
    core::str::from_utf8(input.split_off(..length)?).ok()
}

fn user_data<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(input.try_get_i32().ok()?).unwrap_or(0);
    input.split_off(..length)
}

fn partitions(input: &mut &[u8]) -> Option<NamedPartitions> {
    list(input, |input| {
        Some((
            string(input)?,
            list(input, |input| input.try_get_u32().ok())?,
        ))
    })
}
