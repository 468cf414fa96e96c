//! Client requests forwarded to the core that leads a partition on another broker, and their
//! responses.
//!
//! A frame consists of its length (4 bytes, little-endian, excluding this field) and a
//! CBOR-encoded [`ForwardedRequest`] or [`ForwardedResponse`]. Deadlines are sent as remaining
//! time, because each broker has its own monotonic clock. The id comes first in every message, so
//! that a receiver can fail a request whose other fields it cannot decode.

use bytes::Bytes;
use corelog_engine::encoding;
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::request::{Request, RequestId, RequestResult};
use corelog_engine::tenant::Principal;
use corelog_engine::time::Monotonic;
use minicbor::{Decode, Decoder, Encode};

use super::CodecError;
use super::replication::{FRAME_BYTES_MAX, LENGTH_BYTES};

/// A message to the partition leader.
#[derive(Debug, Encode, Decode)]
pub enum ForwardedRequest {
    /// The request of an anonymous client, with an id chosen by the sender.
    #[n(0)]
    Request(#[n(0)] RequestId, #[n(1)] Box<Request>),
    /// Completes a waiting fetch immediately.
    #[n(1)]
    CompleteEarly(#[n(0)] RequestId),
    /// The request of an authenticated client.
    #[n(2)]
    Authenticated(#[n(0)] RequestId, #[n(1)] Box<Request>, #[n(2)] Principal),
    /// A request of a retry log, which has no client.
    #[n(3)]
    Internal(#[n(0)] RequestId, #[n(1)] Box<Request>),
    /// The request of a mirror, whose fence the receiver checks again.
    #[n(4)]
    Fenced(
        #[n(0)] RequestId,
        #[n(1)] Box<Request>,
        #[n(2)] Principal,
        #[n(3)] MirrorFence,
    ),
}

/// A response from the partition leader. Responses may arrive in any order.
#[derive(Debug, Encode, Decode)]
pub struct ForwardedResponse {
    /// The id of the request.
    #[n(0)]
    pub id: RequestId,
    /// The result of the request.
    #[n(1)]
    pub result: RequestResult,
}

/// Encodes a request as a frame, with its deadline relative to `now`.
///
/// # Errors
/// [`CodecError`] if the frame exceeds the size limit.
pub fn encode_request(message: ForwardedRequest, now: Monotonic) -> Result<Bytes, CodecError> {
    let to_relative = |deadline: Monotonic| Monotonic(deadline.0.saturating_sub(now.0));
    encode(&map_deadline(message, to_relative))
}

/// Decodes a request frame without its length prefix. The deadline is computed from `now`, the time
/// of arrival.
///
/// # Errors
/// [`CodecError`] if the frame is malformed.
pub fn decode_request(frame: &[u8], now: Monotonic) -> Result<ForwardedRequest, CodecError> {
    let to_absolute = |remaining: Monotonic| Monotonic(now.0.saturating_add(remaining.0));
    Ok(map_deadline(decode(frame)?, to_absolute))
}

/// Encodes a response as a frame.
///
/// # Errors
/// [`CodecError`] if the frame exceeds the size limit.
pub fn encode_response(response: &ForwardedResponse) -> Result<Bytes, CodecError> {
    encode(response)
}

/// Decodes a response frame without its length prefix.
///
/// # Errors
/// [`CodecError`] if the frame is malformed.
pub fn decode_response(frame: &[u8]) -> Result<ForwardedResponse, CodecError> {
    decode(frame)
}

/// The id in a request frame without its length prefix, even if the rest of the frame is malformed.
pub fn request_id(frame: &[u8]) -> Option<RequestId> {
    let mut decoder = Decoder::new(frame);
    // An enum is an array of the variant's number and its fields.
    decoder.array().ok()?;
    decoder.u32().ok()?;
    first_field(decoder)
}

/// Like [`request_id`], for a response frame.
pub fn response_id(frame: &[u8]) -> Option<RequestId> {
    first_field(Decoder::new(frame))
}

fn first_field(mut decoder: Decoder<'_>) -> Option<RequestId> {
    decoder.array().ok()?;
    decoder.decode().ok()
}

fn map_deadline(
    mut message: ForwardedRequest,
    convert: impl Fn(Monotonic) -> Monotonic,
) -> ForwardedRequest {
    let (ForwardedRequest::Request(_, request)
    | ForwardedRequest::Internal(_, request)
    | ForwardedRequest::Fenced(_, request, ..)
    | ForwardedRequest::Authenticated(_, request, _)) = &mut message
    else {
        return message;
    };
    match &mut **request {
        Request::Publish(publish) => publish.deadline = convert(publish.deadline),
        Request::Publishes(_, publishes) => {
            for publish in publishes {
                publish.deadline = convert(publish.deadline);
            }
        }
        Request::Fetch(fetch) => fetch.wait_until = convert(fetch.wait_until),
        Request::ShareFetch(fetch) => fetch.wait_until = convert(fetch.wait_until),
        _ => {}
    }
    message
}

fn encode(message: &impl Encode<()>) -> Result<Bytes, CodecError> {
    let mut frame = encoding::encode(message, LENGTH_BYTES);
    let (prefix, body) = frame.split_at_mut(LENGTH_BYTES);
    if body.len() > FRAME_BYTES_MAX {
        return Err(CodecError::new(format_args!(
            "frame of {} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes",
            body.len()
        )));
    }
    prefix.copy_from_slice(&(body.len() as u32).to_le_bytes());
    Ok(frame.into())
}

fn decode<'a, T: Decode<'a, ()>>(frame: &'a [u8]) -> Result<T, CodecError> {
    encoding::decode(frame).map_err(CodecError::new)
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_batch::{BatchBuilder, BatchOptions};
    use corelog_engine::batch_validation::VerifiedBatches;
    use corelog_engine::ids::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
    use corelog_engine::rejection::Rejection;
    use corelog_engine::request::{FoundOffset, Publish};
    use corelog_engine::share::ShareAction;

    use super::*;

    pub fn publish(deadline: u64) -> ForwardedRequest {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, Some(b"value"), &[]).unwrap();
        let publish = Publish {
            partition: PartitionId {
                topic: TopicId([7; 16]),
                partition: PartitionIndex(3),
            },
            batches: VerifiedBatches::from_internal(builder.build().unwrap().freeze()),
            leader_epoch: None,
            deadline: Monotonic(deadline),
            follows_rejected: false,
            ignores_min_insync: false,
            transaction: None,
            serial: None,
            key_check: None,
        };
        ForwardedRequest::Request(RequestId(9), Box::new(Request::Publish(publish)))
    }

    #[test]
    fn deadlines_are_sent_as_remaining_time() {
        let frame = encode_request(publish(1_500), Monotonic(1_000)).unwrap();
        let decoded = decode_request(&frame[LENGTH_BYTES..], Monotonic(70)).unwrap();
        let ForwardedRequest::Request(id, request) = decoded else {
            panic!("{decoded:?}");
        };
        let Request::Publish(publish) = *request else {
            panic!("{request:?}");
        };
        assert_eq!((id, publish.deadline), (RequestId(9), Monotonic(570)));
        assert_eq!(publish.batches.record_count(), 1);
    }

    #[test]
    fn corrupt_batch_fails_to_decode() {
        let frame = encode_request(publish(0), Monotonic(0)).unwrap();
        for position in frame.len() - 20..frame.len() - 3 {
            let mut corrupted = frame[LENGTH_BYTES..].to_vec();
            corrupted[position - LENGTH_BYTES] ^= 1;
            let decoded = decode_request(&corrupted, Monotonic(0));
            assert!(decoded.is_err(), "byte {position}: {decoded:?}");
        }
    }

    #[test]
    fn malformed_request_keeps_its_id() {
        let partition = PartitionId {
            topic: TopicId([7; 16]),
            partition: PartitionIndex(3),
        };
        let list = ShareAction::ListPaused(Offset(u64::MAX), 1);
        let request = || Box::new(Request::Share(partition, list.clone()));
        let id = RequestId(u64::MAX);
        for message in [
            ForwardedRequest::Request(id, request()),
            ForwardedRequest::Internal(id, request()),
            ForwardedRequest::Authenticated(id, request(), Principal::anonymous()),
        ] {
            let frame = encode_request(message, Monotonic(0)).unwrap();
            assert!(decode_request(&frame[LENGTH_BYTES..], Monotonic(0)).is_err());
            assert_eq!(request_id(&frame[LENGTH_BYTES..]), Some(id));
        }
        assert_eq!(request_id(b"text"), None);
    }

    #[test]
    fn out_of_range_numbers_and_empty_publishes_are_malformed() {
        let bytes = |number: u64| encoding::encode(&number, 0);
        assert!(decode::<Offset>(&bytes((1 << 63) - 1)).is_ok());
        assert!(decode::<Offset>(&bytes(1 << 63)).is_err());
        assert!(decode::<LeaderEpoch>(&bytes(1 << 31)).is_err());
        let empty_byte_string = [0x40];
        assert!(decode::<VerifiedBatches>(&empty_byte_string).is_err());
    }

    #[test]
    fn unknown_rejection_keeps_its_kafka_code_or_has_an_unknown_outcome() {
        let unknown = |code: i16| decode(&encoding::encode(&("added_later", code, [1]), 0));
        assert_eq!(unknown(10), Ok(Rejection::MessageTooLarge));
        assert_eq!(unknown(9_999), Ok(Rejection::RequestTimedOut));
    }

    #[test]
    fn older_and_newer_builds_may_send_fewer_or_more_fields() {
        let found = FoundOffset {
            offset: Some(Offset(7)),
            timestamp_ms: None,
            leader_epoch: None,
        };
        assert_eq!(decode(&encoding::encode(&[7], 0)), Ok(found));
        let newer = (7, None::<u64>, None::<u32>, ["added"]);
        assert_eq!(decode(&encoding::encode(&newer, 0)), Ok(found));
    }

    #[test]
    fn all_rejections_round_trip() {
        let with_values = Rejection::out_of_range(Offset(9), Offset(2), Offset(5));
        for rejection in Rejection::ALL.iter().chain([&with_values]) {
            let response = ForwardedResponse {
                id: RequestId(1),
                result: Err(*rejection),
            };
            let frame = encode_response(&response).unwrap();
            let decoded = decode_response(&frame[LENGTH_BYTES..]).unwrap();
            assert_eq!(decoded.result.unwrap_err(), *rejection);
        }
    }
}
