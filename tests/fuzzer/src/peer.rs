//! Fuzz targets for controller messages and forwarded requests. Each input is decoded both as a
//! request and as a response.

use corelog_engine::encoding;
use corelog_engine::time::Monotonic;
use corelog_net::peer::replication::LENGTH_BYTES;
use corelog_net::peer::{CodecError, controller, forward};

use super::{MemoryLimits, Target, golden_samples, record_coverage, record_result};

const GOLDEN: &str = include_str!("../../../net/src/peer/tests/layouts.txt");

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "controller_messages",
        run: |bytes| {
            round_trip(bytes, controller::decode, controller::encode);
            round_trip(
                bytes,
                controller::decode_response,
                controller::encode_response,
            );
        },
        samples: || samples(["controller-message", "controller-response"], 0),
        dictionary: &[],
        repair: None,
        memory_limits: MemoryLimits::DEFAULT,
    },
    Target {
        name: "forwarded_requests",
        run: |bytes| {
            let decode_request = |bytes: &[u8]| forward::decode_request(bytes, Monotonic(0));
            round_trip(bytes, decode_request, |request| {
                encoding::encode(request, 0)
            });
            round_trip(bytes, forward::decode_response, |response| {
                encoding::encode(response, 0)
            });
        },
        samples: || samples(["request", "response"], LENGTH_BYTES),
        dictionary: &[],
        repair: None,
        // An empty byte string takes 1 byte encoded and 32 in a vector that grows by doubling.
        memory_limits: MemoryLimits {
            allocation_per_input_byte: 64,
            ..MemoryLimits::DEFAULT
        },
    },
];

fn round_trip<T>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, CodecError>,
    encode: fn(&T) -> Vec<u8>,
) {
    let reencode = |bytes: &[u8]| decode(bytes).map(|value| encode(&value));
    let result = reencode(bytes);
    record_result(&result);
    if let Ok(canonical) = result {
        record_coverage(canonical.len().min(256));
        assert_eq!(reencode(&canonical), Ok(canonical));
    }
}

fn samples(kinds: [&str; 2], prefix_bytes: usize) -> Vec<Vec<u8>> {
    let frames = kinds.iter().flat_map(|kind| golden_samples(GOLDEN, kind));
    frames.map(|frame| frame[prefix_bytes..].to_vec()).collect()
}
