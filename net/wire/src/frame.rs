//! Message framing. A frame consists of a 4-byte length prefix, a header and a body.

use core::fmt;

use bytes::{Buf, Bytes, BytesMut};

use crate::api::{API_VERSIONS, AnyResponse, ApiKey, Message, Request, Response};
use crate::error::{DecodeError, EncodeError};
use crate::error_code::ErrorCode;
use crate::limits::DecodeLimits;
use crate::messages::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use crate::primitives::{EncodedBytes, FRAME_LENGTH_BYTES, Reader, WireString, Writer};

/// An invalid frame length. The next frame boundary is unknown, so the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameError {
    /// The length is negative.
    NegativeLength(i32),
    /// The length exceeds the caller's limit.
    TooLong {
        /// Declared length in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NegativeLength(length) => write!(f, "frame length {length} is negative"),
            Self::TooLong { bytes, bytes_max } => {
                write!(
                    f,
                    "frame size of {bytes} bytes exceeds the limit of {bytes_max} bytes"
                )
            }
        }
    }
}

impl std::error::Error for FrameError {}

/// Decodes and validates a length prefix. Call this before allocating memory for the frame.
///
/// # Errors
/// Fails if the length is negative or exceeds `frame_bytes_max`.
#[inline]
pub fn frame_length(
    prefix: [u8; FRAME_LENGTH_BYTES],
    frame_bytes_max: usize,
) -> Result<usize, FrameError> {
    let length = i32::from_be_bytes(prefix);
    let bytes = usize::try_from(length).map_err(|_| FrameError::NegativeLength(length))?;
    if bytes > frame_bytes_max {
        return Err(FrameError::TooLong {
            bytes,
            bytes_max: frame_bytes_max,
        });
    }
    Ok(bytes)
}

/// Removes the first frame from `received` and returns it without its length prefix. Returns `None`
/// if the frame is incomplete.
///
/// # Errors
/// See [`frame_length`].
pub fn take_frame(
    received: &mut BytesMut,
    frame_bytes_max: usize,
) -> Result<Option<Bytes>, FrameError> {
    let Some(&prefix) = received.first_chunk::<FRAME_LENGTH_BYTES>() else {
        return Ok(None);
    };
    let length = frame_length(prefix, frame_bytes_max)?;
    if received.len() - FRAME_LENGTH_BYTES < length {
        return Ok(None);
    }
    received.advance(FRAME_LENGTH_BYTES);
    Ok(Some(received.split_to(length).freeze()))
}

/// A Kafka request header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    /// The API.
    pub api: ApiKey,
    /// The API version. Always a supported version after decoding.
    pub version: i16,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The client's `client.id`.
    pub client_id: Option<WireString>,
}

/// An error from decoding a request header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderError {
    /// The header is malformed.
    Malformed(DecodeError),
    /// The API is not supported. The broker closes the connection without a response.
    UnknownApiKey {
        /// Numeric API key.
        api_key: i16,
        /// The correlation id of the request.
        correlation_id: i32,
    },
    /// The version is not supported. For ApiVersions, the broker responds with
    /// [`encode_unsupported_api_versions`]. For other APIs, it closes the connection.
    UnsupportedVersion {
        /// The API.
        api: ApiKey,
        /// The requested version.
        version: i16,
        /// The correlation id of the request.
        correlation_id: i32,
    },
}

impl From<DecodeError> for HeaderError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error)
    }
}

impl fmt::Display for HeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(error) => write!(f, "malformed request header: {error}"),
            Self::UnknownApiKey { api_key, .. } => write!(f, "unknown API key {api_key}"),
            Self::UnsupportedVersion { api, version, .. } => {
                write!(f, "{} version {version} is not supported", api.name())
            }
        }
    }
}

impl std::error::Error for HeaderError {}

impl RequestHeader {
    /// Decodes the header and leaves `reader` at the start of the body. For an unsupported version,
    /// only the fixed-size fields are read.
    ///
    /// # Errors
    /// See [`HeaderError`].
    #[inline]
    pub fn decode(reader: &mut Reader) -> Result<Self, HeaderError> {
        let api_key = reader.read_i16()?;
        let version = reader.read_i16()?;
        let correlation_id = reader.read_i32()?;
        let api = ApiKey::from_code(api_key).ok_or(HeaderError::UnknownApiKey {
            api_key,
            correlation_id,
        })?;
        if !api.supports_version(version) {
            return Err(HeaderError::UnsupportedVersion {
                api,
                version,
                correlation_id,
            });
        }
        // The client id keeps its 16-bit length in header version 2, so that any broker can read
        // the header of an ApiVersions request.
        let client_id = reader.read_nullable_string(false)?;
        if api.request_header_version(version) >= 2 {
            reader.read_tagged_fields(|_, _| Ok(false))?;
        }
        Ok(Self {
            api,
            version,
            correlation_id,
            client_id,
        })
    }

    /// Writes the header.
    pub fn encode(&self, writer: &mut Writer) {
        writer.write_i16(self.api.code());
        writer.write_i16(self.version);
        writer.write_i32(self.correlation_id);
        let client_id = self.client_id.as_ref().map(|id| &id.as_bytes()[..]);
        writer.write_nullable_string(client_id, false);
        if self.api.request_header_version(self.version) >= 2 {
            writer.write_uvarint(0);
        }
    }
}

/// Splits a frame into the header and the body.
///
/// # Errors
/// See [`HeaderError`].
#[inline]
pub fn decode_request_header(
    frame: Bytes,
    limits: DecodeLimits,
) -> Result<(RequestHeader, Bytes), HeaderError> {
    let mut reader = Reader::new(frame, limits);
    let header = RequestHeader::decode(&mut reader)?;
    Ok((header, reader.into_rest()))
}

/// Encodes a complete request frame, including the length prefix.
///
/// # Errors
/// Fails if the version is unsupported or cannot represent the request.
pub fn encode_request<R: Request>(
    correlation_id: i32,
    client_id: Option<WireString>,
    version: i16,
    request: &R,
) -> Result<EncodedBytes, EncodeError> {
    let mut writer = Writer::frame();
    let header = RequestHeader {
        api: R::API,
        version,
        correlation_id,
        client_id,
    };
    header.encode(&mut writer);
    request.write_body(&mut writer, version);
    writer.finish()
}

/// Encodes a complete response frame, including the length prefix. Record batches become separate
/// chunks and are not copied.
///
/// # Errors
/// Fails if the version is unsupported or cannot represent the response.
pub fn encode_response<R: Response>(
    correlation_id: i32,
    version: i16,
    response: &R,
) -> Result<EncodedBytes, EncodeError> {
    encode_throttled_response(correlation_id, version, response, 0)
}

/// Like [`encode_response`], but a positive `throttle_time_ms` replaces that field of the response (KIP-219).
///
/// # Errors
/// See [`encode_response`].
pub fn encode_throttled_response<R: Response>(
    correlation_id: i32,
    version: i16,
    response: &R,
    throttle_time_ms: i32,
) -> Result<EncodedBytes, EncodeError> {
    let mut writer = Writer::frame();
    writer.throttle_time_ms = (throttle_time_ms > 0).then_some(throttle_time_ms);
    write_response_header(&mut writer, correlation_id, R::API, version);
    response.write_body(&mut writer, version);
    writer.finish()
}

/// Like [`encode_response`], but for an [`AnyResponse`].
///
/// # Errors
/// See [`encode_response`].
pub fn encode_any_response(
    correlation_id: i32,
    version: i16,
    response: &AnyResponse,
) -> Result<EncodedBytes, EncodeError> {
    let mut writer = Writer::frame();
    write_response_header(&mut writer, correlation_id, response.api(), version);
    response.write_body(&mut writer, version);
    writer.finish()
}

/// Writes the header of a response.
#[inline]
pub fn write_response_header(writer: &mut Writer, correlation_id: i32, api: ApiKey, version: i16) {
    writer.write_i32(correlation_id);
    if api.response_header_version(version) >= 1 {
        writer.write_uvarint(0);
    }
}

/// Returns the correlation id of a response frame. It identifies the request, which determines the
/// version to decode.
///
/// # Errors
/// Fails if the frame is shorter than 4 bytes.
pub fn response_correlation_id(frame: &Bytes) -> Result<i32, DecodeError> {
    Reader::new(frame.clone(), DecodeLimits::RESPONSE).read_i32()
}

/// Decodes the response to a request of type `R` that was sent with `version`. Returns the
/// correlation id and the body.
///
/// # Errors
/// See [`Message::decode`].
pub fn decode_response<R: Request>(
    frame: Bytes,
    version: i16,
    limits: DecodeLimits,
) -> Result<(i32, R::Response), DecodeError> {
    let mut reader = Reader::new(frame, limits);
    let correlation_id = reader.read_i32()?;
    if R::API.response_header_version(version) >= 1 {
        reader.read_tagged_fields(|_, _| Ok(false))?;
    }
    let response = R::Response::read_body(&mut reader, version)?;
    reader.finish()?;
    Ok((correlation_id, response))
}

/// Decodes the response to an ApiVersions request that was sent with `version`. A broker that does
/// not support that version sends a version 0 response with UNSUPPORTED_VERSION and its supported
/// range (KIP-511).
///
/// # Errors
/// See [`Message::decode`].
pub fn decode_api_versions_response(
    frame: Bytes,
    version: i16,
    limits: DecodeLimits,
) -> Result<(i32, ApiVersionsResponse), DecodeError> {
    let mut reader = Reader::new(frame.clone(), limits);
    reader.read_i32()?;
    let response_version = match ErrorCode(reader.read_i16()?) {
        ErrorCode::UNSUPPORTED_VERSION => 0,
        _ => version,
    };
    decode_response::<ApiVersionsRequest>(frame, response_version, limits)
}

/// Encodes the response to an ApiVersions request with an unsupported version: a version 0 response
/// with UNSUPPORTED_VERSION and the supported range of ApiVersions (KIP-511).
///
/// # Errors
/// Never fails in practice. The return type matches the other encoding functions.
pub fn encode_unsupported_api_versions(correlation_id: i32) -> Result<EncodedBytes, EncodeError> {
    let response = ApiVersionsResponse {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        ..ApiVersionsResponse::advertising(|api| api == ApiKey::ApiVersions)
    };
    encode_response(correlation_id, 0, &response)
}

impl ApiVersionsRequest {
    /// The client software name that makes a broker advertise corelog's extensions.
    pub const CORELOG_SOFTWARE_NAME: &str = "corelog";
}

impl ApiVersionsResponse {
    /// Creates a broker's response to `request`. Only corelog's client is told of the extensions,
    /// because other clients and proxies may reject an unknown key or use it as an array index.
    pub fn answering(request: &ApiVersionsRequest) -> Self {
        let is_corelog =
            &*request.client_software_name == ApiVersionsRequest::CORELOG_SOFTWARE_NAME;
        Self::advertising(|api| is_corelog || !api.is_extension())
    }

    /// Creates a response that lists the APIs for which `is_served` returns true, so that a broker
    /// can omit APIs it does not implement.
    pub fn advertising(is_served: impl Fn(ApiKey) -> bool) -> Self {
        let api_keys = API_VERSIONS
            .iter()
            .filter(|range| is_served(range.api))
            .map(|range| ApiVersion {
                api_key: range.api.code(),
                min_version: range.advertised_min,
                max_version: range.max,
            })
            .collect();
        Self {
            api_keys,
            ..Self::default()
        }
    }
}
