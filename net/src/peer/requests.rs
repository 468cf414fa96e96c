//! Clients' requests that one broker passes on to the core of another that leads their partitions, and the answers.
//!
//! A frame is length (4, little-endian, of all behind it) and postcard's form of [`ToLeader`] or [`FromLeader`]. Times
//! travel as what is left of them: each broker has a clock of its own.

use bytes::{BufMut, Bytes, BytesMut};
use corelog_engine::request::{Answer, Request, RequestId};
use corelog_engine::time::Monotonic;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Malformed;
use super::frames::{FRAME_BYTES_MAX, LENGTH_BYTES};

/// To whoever leads.
#[derive(Debug, Serialize, Deserialize)]
pub enum ToLeader {
    /// A request, numbered by the asker.
    Request(RequestId, Box<Request>),
    /// The answer to a waiting fetch is wanted now.
    Hurry(RequestId),
}

/// From whoever leads, in any order.
#[derive(Debug, Serialize, Deserialize)]
pub struct FromLeader {
    /// The request's number.
    pub id: RequestId,
    /// What came of it.
    pub answer: Answer,
}

/// The frame of a request that was made at this time.
///
/// # Errors
/// If it is larger than a frame may be.
pub fn encode_request(message: ToLeader, now: Monotonic) -> Result<Bytes, Malformed> {
    let message = match message {
        ToLeader::Request(id, request) => {
            let left = |until: Monotonic| Monotonic(until.0.saturating_sub(now.0));
            ToLeader::Request(id, with_times(request, left))
        }
        hurry @ ToLeader::Hurry(_) => hurry,
    };
    encode(&message)
}

/// What stands in a frame, without its length, that comes at this time.
///
/// # Errors
/// If it is no request.
pub fn decode_request(frame: &[u8], now: Monotonic) -> Result<ToLeader, Malformed> {
    Ok(match decode(frame)? {
        ToLeader::Request(id, request) => {
            let until = |left: Monotonic| Monotonic(now.0.saturating_add(left.0));
            ToLeader::Request(id, with_times(request, until))
        }
        hurry @ ToLeader::Hurry(_) => hurry,
    })
}

/// The frame of an answer.
///
/// # Errors
/// If it is larger than a frame may be.
pub fn encode_answer(answer: &FromLeader) -> Result<Bytes, Malformed> {
    encode(answer)
}

/// What stands in a frame, without its length.
///
/// # Errors
/// If it is no answer.
pub fn decode_answer(frame: &[u8]) -> Result<FromLeader, Malformed> {
    decode(frame)
}

fn with_times(mut request: Box<Request>, change: impl Fn(Monotonic) -> Monotonic) -> Box<Request> {
    match &mut *request {
        Request::Publish(publish) => publish.deadline = change(publish.deadline),
        Request::Fetch(fetch) => fetch.wait_until = change(fetch.wait_until),
        _ => {}
    }
    request
}

fn encode(message: &impl Serialize) -> Result<Bytes, Malformed> {
    let body = postcard::to_allocvec(message).map_err(Malformed::new)?;
    if body.len() > FRAME_BYTES_MAX {
        return Err(Malformed::new(format_args!("a frame of {}", body.len())));
    }
    let mut frame = BytesMut::with_capacity(LENGTH_BYTES + body.len());
    frame.put_u32_le(body.len() as u32);
    frame.put_slice(&body);
    Ok(frame.freeze())
}

fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, Malformed> {
    postcard::from_bytes(frame).map_err(Malformed::new)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_batch::{BatchBuilder, BatchOptions};
    use corelog_engine::identity::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
    use corelog_engine::publish::VerifiedBatches;
    use corelog_engine::rejection::Rejection;
    use corelog_engine::request::Publish;

    use super::*;

    fn publish(deadline: u64) -> ToLeader {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, Some(b"value"), &[]).unwrap();
        let publish = Publish {
            partition: PartitionId {
                topic: TopicId([7; 16]),
                partition: PartitionIndex(3),
            },
            batches: VerifiedBatches::own(builder.build().unwrap().freeze()),
            leader_epoch: None,
            deadline: Monotonic(deadline),
            follows_refused: false,
            ignores_min_insync: false,
        };
        ToLeader::Request(RequestId(9), Box::new(Request::Publish(publish)))
    }

    #[test]
    fn what_is_left_of_the_time_travels_and_not_the_clock() {
        let frame = encode_request(publish(1_500), Monotonic(1_000)).unwrap();
        let decoded = decode_request(&frame[LENGTH_BYTES..], Monotonic(70)).unwrap();
        let ToLeader::Request(id, request) = decoded else {
            panic!("{decoded:?}");
        };
        let Request::Publish(publish) = *request else {
            panic!("{request:?}");
        };
        assert_eq!((id, publish.deadline), (RequestId(9), Monotonic(570)));
        assert_eq!(publish.batches.record_count(), 1);
    }

    #[test]
    fn a_damaged_batch_does_not_arrive() {
        let frame = encode_request(publish(0), Monotonic(0)).unwrap();
        for at in frame.len() - 20..frame.len() - 3 {
            let mut damaged = frame[LENGTH_BYTES..].to_vec();
            damaged[at - LENGTH_BYTES] ^= 1;
            let decoded = decode_request(&damaged, Monotonic(0));
            assert!(decoded.is_err(), "byte {at}: {decoded:?}");
        }
    }

    #[test]
    fn out_of_range_numbers_and_empty_publishes_are_malformed() {
        let bytes = |number: u64| postcard::to_allocvec(&number).unwrap();
        assert!(decode::<Offset>(&bytes((1 << 63) - 1)).is_ok());
        assert!(decode::<Offset>(&bytes(1 << 63)).is_err());
        assert!(decode::<LeaderEpoch>(&bytes(1 << 31)).is_err());
        assert!(decode::<VerifiedBatches>(&bytes(0)).is_err());
    }

    #[test]
    fn refusals_arrive_by_their_names() {
        for rejection in Rejection::ALL {
            let answer = FromLeader {
                id: RequestId(1),
                answer: Err(*rejection),
            };
            let frame = encode_answer(&answer).unwrap();
            let decoded = decode_answer(&frame[LENGTH_BYTES..]).unwrap();
            let label = decoded.answer.unwrap_err().label();
            assert_eq!(label, rejection.label());
        }
    }
}
