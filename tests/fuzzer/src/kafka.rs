//! Fuzz targets for the Kafka protocol: frames, headers, and every request and response at every
//! version.

use bytes::{Bytes, BytesMut};
use corelog_harness::power_cut::rng::SplitMix64;
use corelog_wire::frame::{
    FrameError, RequestHeader, decode_api_versions_response, decode_request_header, take_frame,
};
use corelog_wire::schema::measure;
use corelog_wire::{
    API_VERSIONS, AnyRequest, AnyResponse, ApiKey, DecodeError, DecodeLimits, ProduceView, Writer,
};

use super::{MemoryLimits, Target, record_coverage, record_result};

/// Frame size limit of the `kafka_frames` target.
const FRAME_BYTES_MAX: usize = 32 << 10;
/// A decoded element takes up to about 200 bytes in memory and as little as one byte on the wire.
/// The decoder reserves space for 1,024 elements at each of several nesting levels.
const DECODER_MEMORY: MemoryLimits = MemoryLimits {
    allocation_bytes_max: 1 << 20,
    allocation_per_input_byte: 420,
    ..MemoryLimits::DEFAULT
};
/// Step limit for generating one valid body.
const GENERATION_STEPS_MAX: usize = 400;

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "kafka_frames",
        run: frames,
        samples: frame_samples,
        dictionary: &[&[0, 0, 0, 14], &[0, 18, 0, 3], &[0, 0, 0, 9], &[0x7f, 0xff]],
        repair: Some(repair_frames),
        memory_limits: DECODER_MEMORY,
    },
    Target {
        name: "kafka_requests",
        run: request,
        samples: || {
            body_samples(|api, version, body| AnyRequest::decode(api, version, body, LIMITS).err())
        },
        dictionary: NUMBERS,
        repair: None,
        memory_limits: DECODER_MEMORY,
    },
    Target {
        name: "kafka_produce_walk",
        run: produce_walk,
        samples: produce_samples,
        dictionary: NUMBERS,
        repair: None,
        memory_limits: DECODER_MEMORY,
    },
    Target {
        name: "kafka_responses",
        run: response,
        samples: || {
            body_samples(|api, version, body| {
                AnyResponse::decode(api, version, body, DecodeLimits::RESPONSE).err()
            })
        },
        dictionary: NUMBERS,
        repair: None,
        memory_limits: DECODER_MEMORY,
    },
];

const LIMITS: DecodeLimits = DecodeLimits::REQUEST;
const NUMBERS: &[&[u8]] = &[
    &[0, 0, 0, 1],
    &[0, 0, 0, 2],
    &[0xff, 0xff, 0xff, 0xff],
    &[0x7f, 0xff, 0xff, 0xff],
    &[0, 1],
    &[0xff, 0xff],
    &[0x7f, 0xff],
    &[0x80, 0x94, 0xeb, 0xdc, 0x03],
    b"topic",
];

/// Decodes frames from a connection's byte stream until a framing error or the end of the input.
fn frames(bytes: &[u8]) {
    let mut buffer = BytesMut::from(bytes);
    loop {
        let before = buffer.len();
        let frame = match take_frame(&mut buffer, FRAME_BYTES_MAX) {
            Ok(Some(frame)) => frame,
            Ok(None) => return record_coverage("incomplete"),
            Err(FrameError::NegativeLength(length)) => {
                assert!(length < 0);
                return record_coverage("negative");
            }
            Err(FrameError::TooLong { bytes, .. }) => {
                assert!(bytes > FRAME_BYTES_MAX);
                return record_coverage("too long");
            }
        };
        assert!(buffer.len() < before, "taking a frame must consume input");
        let header = decode_request_header(frame, LIMITS);
        record_result(&header);
        let Ok((header, body)) = header else { continue };
        let decoded = AnyRequest::decode(header.api, header.version, body, LIMITS);
        record_coverage((header.api, header.version));
        record_result(&decoded);
    }
}

/// Splits an input into API key, version and body.
fn split_input(bytes: &[u8]) -> Option<(ApiKey, i16, Bytes)> {
    let (&[api, version], body) = bytes.split_first_chunk()?;
    let range = API_VERSIONS.get(usize::from(api) % API_VERSIONS.len())?;
    let versions = range.max - range.supported_min + 1;
    let version = range.supported_min + i16::from(version) % versions;
    Some((range.api, version, Bytes::copy_from_slice(body)))
}

fn request(bytes: &[u8]) {
    let Some((api, version, body)) = split_input(bytes) else {
        return;
    };
    let decoded = AnyRequest::decode(api, version, body, LIMITS);
    record_coverage((api, version));
    record_result(&decoded);
    if let Ok(request) = decoded {
        assert_eq!(request.api(), api);
    }
}

/// A decoded response must survive a round trip unchanged.
fn response(bytes: &[u8]) {
    let Some((api, version, body)) = split_input(bytes) else {
        return;
    };
    if api == ApiKey::ApiVersions {
        record_result(&decode_api_versions_response(
            body.clone(),
            version,
            DecodeLimits::RESPONSE,
        ));
    }
    let decoded = AnyResponse::decode(api, version, body, DecodeLimits::RESPONSE);
    record_coverage((api, version));
    record_result(&decoded);
    let Ok(response) = decoded else { return };
    let mut writer = Writer::body();
    response.write_body(&mut writer, version);
    let Ok(encoded) = writer.finish() else {
        unreachable!("a decoded response must be encodable in the same version");
    };
    let round_tripped =
        AnyResponse::decode(api, version, encoded.into_bytes(), DecodeLimits::RESPONSE);
    assert_eq!(round_tripped, Ok(response));
}

/// [`ProduceView`] and the full decoder must accept the same requests, and find the same partitions.
fn produce_walk(bytes: &[u8]) {
    let Some((&version, body)) = bytes.split_first() else {
        return;
    };
    let range = ApiKey::Produce.versions();
    let version = range.supported_min + i16::from(version) % (range.max - range.supported_min + 1);
    let body = Bytes::copy_from_slice(body);
    let limits = DecodeLimits::REQUEST;
    let walk = ProduceView::new(body.clone(), version, limits.elements_total_max);
    let size = measure(
        ApiKey::Produce,
        version,
        body.clone(),
        limits.elements_total_max,
    );
    let decoded = AnyRequest::decode(ApiKey::Produce, version, body, limits);
    record_coverage(version);
    record_result(&decoded);
    assert_eq!(
        walk.is_ok(),
        decoded.is_ok() && size.is_ok_and(|size| size.exceeded.is_none())
    );
    if let (Ok(mut view), Ok(AnyRequest::Produce(request))) = (walk, decoded) {
        let mut visited = Vec::new();
        while view.next_topic().is_some() {
            visited.extend(std::iter::from_fn(|| view.next_partition()));
        }
        let partitions = request
            .topic_data
            .iter()
            .flat_map(|topic| &topic.partition_data);
        let expected = partitions.map(|partition| (partition.index, partition.records.to_bytes()));
        assert_eq!(visited, Vec::from_iter(expected));
    }
}

/// Fixes the length prefix of every frame.
fn repair_frames(bytes: &mut Vec<u8>) {
    let mut start = 0;
    while let Some(prefix) = bytes.get(start..).and_then(<[u8]>::first_chunk::<4>) {
        let rest = bytes.len() - start - 4;
        let claimed = usize::try_from(i32::from_be_bytes(*prefix)).unwrap_or(rest);
        let length = claimed.min(rest);
        bytes[start..start + 4].copy_from_slice(&(length as u32).to_be_bytes());
        start += 4 + length;
    }
}

fn frame(api: ApiKey, version: i16, body: &[u8]) -> Vec<u8> {
    let mut writer = Writer::body();
    let header = RequestHeader {
        api,
        version,
        correlation_id: 7,
        client_id: Some("client".into()),
    };
    header.encode(&mut writer);
    let Ok(header) = writer.finish() else {
        return Vec::new();
    };
    let header = header.into_bytes();
    let length = (header.len() + body.len()) as u32;
    [&length.to_be_bytes(), &header[..], body].concat()
}

fn frame_samples() -> Vec<Vec<u8>> {
    let bodies =
        body_samples(|api, version, body| AnyRequest::decode(api, version, body, LIMITS).err());
    let framed: Vec<Vec<u8>> = bodies
        .iter()
        .filter_map(|sample| split_input(sample))
        .map(|(api, version, body)| frame(api, version, &body))
        .collect();
    let concatenated = framed.iter().step_by(29).flatten().copied().collect();
    framed
        .into_iter()
        .step_by(5)
        .chain([concatenated])
        .collect()
}

fn produce_samples() -> Vec<Vec<u8>> {
    let range = ApiKey::Produce.versions();
    let mut rng = SplitMix64::new(5);
    (range.supported_min..=range.max)
        .flat_map(|version| std::iter::repeat_n(version, 6))
        .filter_map(|version| {
            let decode_error =
                |body| AnyRequest::decode(ApiKey::Produce, version, body, LIMITS).err();
            let body = generate_body(decode_error, &mut rng)?;
            Some([&[(version - range.supported_min) as u8], &body[..]].concat())
        })
        .collect()
}

/// Valid bodies of every message at every version.
fn body_samples(decode_error: fn(ApiKey, i16, Bytes) -> Option<DecodeError>) -> Vec<Vec<u8>> {
    let mut rng = SplitMix64::new(11);
    let mut samples = Vec::new();
    for (index, range) in API_VERSIONS.iter().enumerate() {
        for version in range.supported_min..=range.max {
            for _ in 0..4 {
                let body = generate_body(|body| decode_error(range.api, version, body), &mut rng);
                let head = [index as u8, (version - range.supported_min) as u8];
                samples.extend(body.map(|body| [&head, &body[..]].concat()));
            }
        }
    }
    samples
}

/// Generates a valid body: appends bytes while the decoder reports truncation, and backtracks on
/// other errors.
fn generate_body(
    decode_error: impl Fn(Bytes) -> Option<DecodeError>,
    rng: &mut SplitMix64,
) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for _ in 0..GENERATION_STEPS_MAX {
        match decode_error(Bytes::copy_from_slice(&body)) {
            None => return Some(body),
            Some(DecodeError::Truncated { needed, remaining }) => {
                append(
                    &mut body,
                    needed.saturating_sub(remaining).clamp(1, 64),
                    rng,
                );
            }
            Some(_) => {
                let backtrack_bytes = 1 + rng.below(4) as usize;
                body.truncate(body.len().saturating_sub(backtrack_bytes));
            }
        }
    }
    None
}

/// Appends bytes that are plausible as a length, a number or text.
fn append(body: &mut Vec<u8>, missing: usize, rng: &mut SplitMix64) {
    let last = [0, 0, 1, 1, 2, 2, 3, b'a'][rng.below(8) as usize];
    match missing {
        1 => body.push([0, 0, 1, 2][rng.below(4) as usize]),
        2 | 4 | 8 => {
            body.extend(std::iter::repeat_n(0, missing - 1));
            body.push(last);
        }
        _ => body.extend(std::iter::repeat_n(b'a', missing)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_cover_most_apis_and_versions() {
        let versions: usize = API_VERSIONS
            .iter()
            .map(|range| (range.max - range.supported_min + 1) as usize)
            .sum();
        for target in TARGETS
            .iter()
            .filter(|target| target.name.ends_with("s") && target.repair.is_none())
        {
            let samples = (target.samples)();
            assert!(
                samples.len() > versions,
                "{}: {}",
                target.name,
                samples.len()
            );
            let elements = samples.iter().filter(|sample| sample.len() > 20).count();
            assert!(
                elements > versions / 2,
                "{}: only {elements} nontrivial samples",
                target.name
            );
        }
    }
}
