//! The measurement and the rejection of requests.

use std::fmt::Debug;

use bytes::Bytes;

use super::MessageVisitor;
use super::sample::{Fill, Sample, Source};
use crate::api::for_each_message;
use crate::rejection::reject;
use crate::schema::{Measurement, measure};
use crate::*;

fn measure_message<M: Message>(message: &M, version: i16) -> Measurement {
    let body = message.encode(version).unwrap().into_bytes();
    measure(M::API, version, body, usize::MAX).unwrap()
}

struct EveryRequest;

impl MessageVisitor for EveryRequest {
    fn visit<M: Message + Sample + Debug + PartialEq + Clone>(
        &mut self,
        version: i16,
        request: bool,
    ) {
        if !request {
            return;
        }
        let api = M::API;
        let mut body = Bytes::new();
        let random = (0..8).map(|seed| Source::new(seed, Fill::Random));
        for mut source in random.chain([Source::new(0, Fill::Full)]) {
            let message = M::sample(&mut source, version, false);
            let Measurement {
                entries, exceeded, ..
            } = measure_message(&message, version);
            assert_eq!(exceeded, None, "{api:?} v{version}");
            body = message.encode(version).unwrap().into_bytes();
            let decodes_within = |elements_total_max| {
                let limits = DecodeLimits {
                    elements_total_max,
                    ..DecodeLimits::REQUEST
                };
                M::decode(body.clone(), version, limits).is_ok()
            };
            assert!(decodes_within(entries), "{api:?} v{version}");
            assert!(entries == 0 || !decodes_within(entries - 1));
        }
        let limit = Limit::ArrayEntries {
            field: "topics",
            entries: 2,
            entries_max: 1,
        };

        let response = reject(api, version, body, limit);
        assert!(response.is_some(), "{api:?} v{version}");
    }
}

#[test]
fn every_request_is_measured_as_it_is_decoded_and_can_be_rejected() {
    for_each_message(&mut EveryRequest);
}

#[test]
fn only_a_string_that_applies_to_a_list_has_the_limit_of_names() {
    let commit = |name_bytes: usize| OffsetCommitRequest {
        topics: vec![OffsetCommitRequestTopic {
            name: "n".repeat(name_bytes).into(),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: 7,
                committed_metadata: Some("m".repeat(STRING_BYTES_MAX).into()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    assert_eq!(measure_message(&commit(NAME_BYTES_MAX), 8).exceeded, None);

    let request = commit(NAME_BYTES_MAX + 1);
    let limit = measure_message(&request, 8).exceeded.unwrap();
    let message = "name has 1025 bytes, above the limit of 1024; shorten it";
    assert_eq!(limit.to_string(), message);
    let body = request.encode(8).unwrap().into_bytes();
    let Some(AnyResponse::OffsetCommit(response)) = reject(ApiKey::OffsetCommit, 8, body, limit)
    else {
        panic!("the request has no response");
    };
    let rejected = OffsetCommitResponsePartition {
        partition_index: 7,
        error_code: ErrorCode::INVALID_REQUEST,
    };
    assert_eq!(response.topics[0].name, request.topics[0].name);
    assert_eq!(response.topics[0].partitions, [rejected]);
}

#[test]
fn request_with_too_many_entries_is_not_decoded() {
    let request = DeleteGroupsRequest {
        groups_names: vec![WireString::default(); 11],
    };
    let body = request.encode(2).unwrap().into_bytes();
    let limit = Limit::RequestEntries { entries_max: 10 };
    let measured = measure(ApiKey::DeleteGroups, 2, body.clone(), 10).unwrap();
    assert_eq!(measured.exceeded, Some(limit));
    // An empty response would report success.
    assert_eq!(reject(ApiKey::DeleteGroups, 2, body, limit), None);
}
