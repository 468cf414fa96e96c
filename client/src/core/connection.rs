//! Request encoding, response framing and correlation for one broker connection.
//!
//! Invariants:
//! 1. Responses arrive in request order. An out-of-order response is fatal to the connection,
//!    because the rest of the stream cannot be trusted.
//! 2. At most [`ConnectionSettings::requests_in_flight_max`] requests are in flight, not counting a SASL
//!    request from [`Connection::request_ahead`].
//! 3. A frame's length is checked against [`ConnectionSettings::frame_bytes_max`] before memory is
//!    reserved for it.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Bytes, BytesMut};
use corelog_wire::frame::{
    FrameError, decode_api_versions_response, decode_response, encode_request, frame_length,
    response_correlation_id, take_frame,
};
use corelog_wire::{
    ApiKey, ApiVersionsRequest, DecodeError, DecodeLimits, EncodeError, EncodedBytes, ErrorCode,
    Request, WireString,
};

use super::versions::SupportedVersions;

/// Default maximum frame size in bytes: 64 MiB of fetched records plus protocol overhead.
pub const FRAME_BYTES_MAX: usize = (64 << 20) + (1 << 20);

/// Minimum space reserved when the read buffer grows, in bytes.
const READ_BYTES: usize = 64 << 10;
/// The ApiVersions version tried first. Brokers that do not support it respond in version 0.
const API_VERSIONS_VERSION: i16 = 3;
const FRAME_PREFIX_BYTES: usize = 4;

/// Settings of a broker connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// The client id, which brokers use for logging and quotas.
    pub client_id: WireString,
    /// Maximum number of in-flight requests.
    pub requests_in_flight_max: usize,
    /// Maximum response size in bytes.
    pub frame_bytes_max: usize,
}

impl Default for ConnectionSettings {
    fn default() -> Self {
        Self {
            client_id: WireString::from_static("corelog"),
            requests_in_flight_max: 64,
            frame_bytes_max: FRAME_BYTES_MAX,
        }
    }
}

/// A protocol error on a broker connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionError {
    /// The in-flight request limit is reached. The connection remains usable; read responses first.
    Full {
        /// The limit.
        requests_in_flight_max: usize,
    },
    /// API versions have not been negotiated. Call [`Connection::start_handshake`] first.
    VersionsUnknown,
    /// The broker and the client have no version of this API in common.
    UnsupportedApi {
        /// The API of the request.
        api: ApiKey,
        /// The minimum and maximum versions that the broker supports, if any.
        supported: Option<(i16, i16)>,
    },
    /// The request could not be encoded.
    Encode {
        /// The API of the request.
        api: ApiKey,
        /// The underlying error.
        error: EncodeError,
    },
    /// A frame length is out of bounds. The connection must be closed.
    Frame(FrameError),
    /// A response could not be decoded. The connection must be closed.
    Decode {
        /// The API of the response.
        api: ApiKey,
        /// The underlying error.
        error: DecodeError,
    },
    /// A response is unsolicited or out of order. The connection must be closed.
    OutOfOrder {
        /// The correlation id of the response.
        received: i32,
        /// The correlation id of the oldest in-flight request, if any.
        expected: Option<i32>,
    },
    /// The broker rejected the ApiVersions request.
    VersionsRejected(ErrorCode),
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full {
                requests_in_flight_max,
            } => write!(
                f,
                "limit of {requests_in_flight_max} in-flight requests reached; read responses \
                 before sending more"
            ),
            Self::VersionsUnknown => {
                f.write_str("API versions are not negotiated yet; complete the handshake first")
            }
            Self::UnsupportedApi {
                api,
                supported: None,
            } => write!(
                f,
                "the broker does not support {}; use a broker that does",
                api.name()
            ),
            Self::UnsupportedApi {
                api,
                supported: Some((min, max)),
            } => write!(
                f,
                "no common version of {}: the broker supports {min} to {max} and the client \
                 supports {} to {}; upgrade the older side",
                api.name(),
                api.versions().supported_min,
                api.versions().max
            ),
            Self::Encode { api, error } => {
                write!(f, "failed to encode {} request: {error}", api.name())
            }
            // A TLS alert starts with content type 21 and major version 3 (RFC 8446, section 5.1).
            Self::Frame(FrameError::TooLong { bytes, .. }) if *bytes >> 16 == 0x1503 => {
                f.write_str("received a TLS alert on a plaintext connection")
            }
            Self::Frame(error) => write!(
                f,
                "{error}; check that the port is a Kafka listener (9092 by default), not HTTP, \
                 and whether it requires TLS"
            ),
            Self::Decode { api, error } => {
                write!(f, "failed to decode {} response: {error}", api.name())
            }
            Self::OutOfOrder { received, expected } => match expected {
                Some(expected) => write!(
                    f,
                    "response has correlation id {received}, expected {expected}"
                ),
                None => write!(f, "unsolicited response with correlation id {received}"),
            },
            Self::VersionsRejected(code) => {
                write!(f, "ApiVersions request failed: {code}")
            }
        }
    }
}

impl std::error::Error for ConnectionError {}

/// The correlation id of a request on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub i32);

#[derive(Clone, Copy, Debug)]
struct InFlight {
    id: RequestId,
    api: ApiKey,
    version: i16,
}

/// A response that has been matched to its request but not decoded.
#[derive(Clone, Debug)]
pub struct ResponseFrame {
    /// The id of the request.
    pub request: RequestId,
    /// The API.
    pub api: ApiKey,
    /// The API version of the request.
    pub version: i16,
    frame: Bytes,
}

impl ResponseFrame {
    /// Decodes the frame as the response to a request of type `R`.
    ///
    /// # Errors
    /// [`ConnectionError::Decode`] if the response is malformed.
    ///
    /// # Panics
    /// If the request was not of type `R`.
    pub fn decode<R: Request>(self) -> Result<R::Response, ConnectionError> {
        assert_eq!(
            self.api,
            R::API,
            "response type must match the request's API"
        );
        decode_response::<R>(self.frame, self.version, DecodeLimits::RESPONSE)
            .map(|(_, response)| response)
            .map_err(|error| ConnectionError::Decode { api: R::API, error })
    }
}

/// The protocol state of one broker connection.
///
/// ```no_run
/// use corelog_client::core::{Connection, ConnectionSettings};
/// use corelog_client::wire::MetadataRequest;
/// # fn write(_: &corelog_client::wire::EncodedBytes) {}
/// # fn read(_: &mut bytes::BytesMut) {}
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut connection = Connection::new(ConnectionSettings::default());
/// write(&connection.start_handshake()?);
/// loop {
///     read(connection.read_buffer());
///     if let Some(response) = connection.next_response()? {
///         match connection.on_api_versions(response)? {
///             None => break,
///             Some(fallback) => write(&fallback),
///         }
///     }
/// }
/// let (id, bytes) = connection.request(&MetadataRequest::default())?;
/// write(&bytes);
/// # let _ = id;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Connection {
    settings: ConnectionSettings,
    versions: Option<SupportedVersions>,
    next_correlation_id: i32,
    in_flight: VecDeque<InFlight>,
    /// The request that is written before those in `in_flight`.
    ahead: Option<InFlight>,
    received: BytesMut,
}

impl Connection {
    /// Creates the state for a new connection, before the handshake.
    pub fn new(settings: ConnectionSettings) -> Self {
        Self {
            settings,
            versions: None,
            next_correlation_id: 0,
            in_flight: VecDeque::new(),
            ahead: None,
            received: BytesMut::new(),
        }
    }

    /// Encodes the ApiVersions request, which must be sent first.
    ///
    /// # Errors
    /// [`ConnectionError::Full`] or [`ConnectionError::Encode`].
    pub fn start_handshake(&mut self) -> Result<EncodedBytes, ConnectionError> {
        self.request_api_versions(API_VERSIONS_VERSION)
    }

    /// Handles the response to [`Connection::start_handshake`]. Returns `None` when the handshake
    /// is complete. For an older broker it returns a version 0 request; send it and pass its
    /// response to this method.
    ///
    /// # Errors
    /// [`ConnectionError::Decode`] or [`ConnectionError::VersionsRejected`].
    pub fn on_api_versions(
        &mut self,
        frame: ResponseFrame,
    ) -> Result<Option<EncodedBytes>, ConnectionError> {
        let api = ApiKey::ApiVersions;
        let version = frame.version;
        let (_, response) =
            decode_api_versions_response(frame.frame, version, DecodeLimits::RESPONSE)
                .map_err(|error| ConnectionError::Decode { api, error })?;
        match response.error_code {
            ErrorCode::NONE => {
                self.versions = Some(SupportedVersions::from_response(&response));
                Ok(None)
            }
            ErrorCode::UNSUPPORTED_VERSION if version > 0 => self.request_api_versions(0).map(Some),
            code => Err(ConnectionError::VersionsRejected(code)),
        }
    }

    /// The API versions that the broker supports, or `None` before the handshake completes.
    pub fn versions(&self) -> Option<&SupportedVersions> {
        self.versions.as_ref()
    }

    /// Whether the in-flight limit allows another request.
    pub fn can_send(&self) -> bool {
        self.in_flight.len() < self.settings.requests_in_flight_max
    }

    /// The number of requests awaiting a response.
    pub fn requests_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Encodes a request in the highest version that both sides support. Record bytes are not
    /// copied.
    ///
    /// # Errors
    /// See [`ConnectionError`]. An error leaves the connection unchanged.
    pub fn request<R: Request>(
        &mut self,
        request: &R,
    ) -> Result<(RequestId, EncodedBytes), ConnectionError> {
        self.enqueue(self.version_for(request)?, request)
    }

    /// Encodes a SASL request that overtakes all pending requests, for re-authentication (KIP-368). The
    /// caller must not have written any of them, and must wait for the response before writing more.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn request_ahead<R: Request>(
        &mut self,
        request: &R,
    ) -> Result<EncodedBytes, ConnectionError> {
        let (sent, bytes) = self.encode(self.version_for(request)?, request)?;
        self.ahead = Some(sent);
        Ok(bytes)
    }

    /// Returns the receive buffer. Append received bytes, then call [`Connection::next_response`].
    /// The buffer has spare capacity for the rest of the current frame and grows by at least 64 KiB
    /// at a time.
    pub fn read_buffer(&mut self) -> &mut BytesMut {
        let missing_bytes = self
            .received
            .first_chunk::<FRAME_PREFIX_BYTES>()
            .and_then(|prefix| frame_length(*prefix, self.settings.frame_bytes_max).ok())
            .map_or(0, |length| {
                (length + FRAME_PREFIX_BYTES).saturating_sub(self.received.len())
            });
        let spare_bytes = self.received.capacity() - self.received.len();
        if spare_bytes < missing_bytes.max(FRAME_PREFIX_BYTES) {
            self.received.reserve(missing_bytes.max(READ_BYTES));
        }
        &mut self.received
    }

    /// Returns the next complete response, if one is buffered.
    ///
    /// # Errors
    /// [`ConnectionError::Frame`], [`ConnectionError::Decode`] or [`ConnectionError::OutOfOrder`].
    /// The connection must then be closed.
    pub fn next_response(&mut self) -> Result<Option<ResponseFrame>, ConnectionError> {
        let frame = take_frame(&mut self.received, self.settings.frame_bytes_max)
            .map_err(ConnectionError::Frame)?;
        let Some(frame) = frame else {
            return Ok(None);
        };
        let oldest = self.ahead.take().or_else(|| self.in_flight.pop_front());
        let received =
            response_correlation_id(&frame).map_err(|error| ConnectionError::Decode {
                api: oldest.map_or(ApiKey::ApiVersions, |oldest| oldest.api),
                error,
            })?;
        match oldest {
            Some(oldest) if oldest.id.0 == received => Ok(Some(ResponseFrame {
                request: oldest.id,
                api: oldest.api,
                version: oldest.version,
                frame,
            })),
            oldest => Err(ConnectionError::OutOfOrder {
                received,
                expected: oldest.map(|oldest| oldest.id.0),
            }),
        }
    }

    fn request_api_versions(&mut self, version: i16) -> Result<EncodedBytes, ConnectionError> {
        let request = ApiVersionsRequest {
            client_software_name: WireString::from_static(
                ApiVersionsRequest::CORELOG_SOFTWARE_NAME,
            ),
            client_software_version: WireString::from_static(env!("CARGO_PKG_VERSION")),
        };
        self.enqueue(version, &request).map(|(_, bytes)| bytes)
    }

    fn version_for<R: Request>(&self, request: &R) -> Result<i16, ConnectionError> {
        let versions = self.versions().ok_or(ConnectionError::VersionsUnknown)?;
        versions.choose_up_to(R::API, request.version_max())
    }

    fn enqueue<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<(RequestId, EncodedBytes), ConnectionError> {
        if !self.can_send() {
            return Err(ConnectionError::Full {
                requests_in_flight_max: self.settings.requests_in_flight_max,
            });
        }
        let (sent, bytes) = self.encode(version, request)?;
        self.in_flight.push_back(sent);
        Ok((sent.id, bytes))
    }

    fn encode<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<(InFlight, EncodedBytes), ConnectionError> {
        let id = RequestId(self.next_correlation_id);
        let client_id = Some(self.settings.client_id.clone());
        let bytes = encode_request(id.0, client_id, version, request)
            .map_err(|error| ConnectionError::Encode { api: R::API, error })?;
        self.next_correlation_id = self.next_correlation_id.wrapping_add(1) & i32::MAX;
        let api = R::API;
        Ok((InFlight { id, api, version }, bytes))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_wire::frame::{encode_response, encode_unsupported_api_versions};
    use corelog_wire::{ApiVersionsResponse, MetadataRequest, MetadataResponse};

    use super::*;

    fn connected() -> Connection {
        let mut connection = Connection::new(ConnectionSettings {
            requests_in_flight_max: 2,
            frame_bytes_max: 10_000,
            ..ConnectionSettings::default()
        });
        connection.start_handshake().unwrap();
        let versions = ApiVersionsResponse::advertising(|_| true);
        receive(&mut connection, encode_response(0, 3, &versions).unwrap());
        let frame = connection.next_response().unwrap().unwrap();
        assert!(connection.on_api_versions(frame).unwrap().is_none());
        connection
    }

    fn receive(connection: &mut Connection, bytes: EncodedBytes) {
        connection
            .read_buffer()
            .extend_from_slice(&bytes.into_bytes());
    }

    #[test]
    fn handshake_falls_back_to_version_0() {
        let mut connection = Connection::new(ConnectionSettings::default());
        connection.start_handshake().unwrap();
        receive(&mut connection, encode_unsupported_api_versions(0).unwrap());
        let frame = connection.next_response().unwrap().unwrap();
        assert!(connection.on_api_versions(frame).unwrap().is_some());
        let versions = ApiVersionsResponse::advertising(|_| true);
        receive(&mut connection, encode_response(1, 0, &versions).unwrap());
        let frame = connection.next_response().unwrap().unwrap();
        assert!(connection.on_api_versions(frame).unwrap().is_none());
        assert!(connection.versions().unwrap().supports(ApiKey::Produce));
    }

    #[test]
    fn requests_before_handshake_are_rejected() {
        let mut connection = Connection::new(ConnectionSettings::default());
        let rejected = connection.request(&MetadataRequest::default());
        assert_eq!(rejected.unwrap_err(), ConnectionError::VersionsUnknown);
    }

    #[test]
    fn in_flight_limit_rejects_requests_until_response_is_read() {
        let mut connection = connected();
        let (first, _) = connection.request(&MetadataRequest::default()).unwrap();
        connection.request(&MetadataRequest::default()).unwrap();
        assert!(!connection.can_send());
        let rejected = connection.request(&MetadataRequest::default());
        assert!(matches!(
            rejected.unwrap_err(),
            ConnectionError::Full { .. }
        ));
        let response = MetadataResponse::default();
        receive(
            &mut connection,
            encode_response(first.0, 13, &response).unwrap(),
        );
        let frame = connection.next_response().unwrap().unwrap();
        assert_eq!(frame.request, first);
        assert_eq!(frame.decode::<MetadataRequest>().unwrap(), response);
        assert!(connection.can_send());
    }

    #[test]
    fn out_of_order_response_is_an_error() {
        let mut connection = connected();
        connection.request(&MetadataRequest::default()).unwrap();
        let (second, _) = connection.request(&MetadataRequest::default()).unwrap();
        let response = MetadataResponse::default();
        receive(
            &mut connection,
            encode_response(second.0, 13, &response).unwrap(),
        );
        assert_eq!(
            connection.next_response().unwrap_err(),
            ConnectionError::OutOfOrder {
                received: second.0,
                expected: Some(second.0 - 1)
            }
        );
    }

    #[test]
    fn unsolicited_response_is_an_error() {
        let mut connection = connected();
        receive(
            &mut connection,
            encode_response(9, 13, &MetadataResponse::default()).unwrap(),
        );
        assert!(matches!(
            connection.next_response().unwrap_err(),
            ConnectionError::OutOfOrder { expected: None, .. }
        ));
    }

    #[test]
    fn oversized_frame_is_rejected_without_allocating() {
        let mut connection = connected();
        connection
            .read_buffer()
            .extend_from_slice(&i32::MAX.to_be_bytes());
        assert!(connection.read_buffer().capacity() < 1 << 20);
        assert!(matches!(
            connection.next_response().unwrap_err(),
            ConnectionError::Frame(FrameError::TooLong { .. })
        ));
    }

    #[test]
    fn fragmented_responses_are_reassembled() {
        let mut connection = connected();
        let response = MetadataResponse::default();
        let mut stream = Vec::new();
        for _ in 0..2 {
            let (id, _) = connection.request(&MetadataRequest::default()).unwrap();
            stream.extend(encode_response(id.0, 13, &response).unwrap().into_bytes());
        }
        let mut response_count = 0;
        for byte in stream {
            connection.read_buffer().extend_from_slice(&[byte]);
            response_count += usize::from(connection.next_response().unwrap().is_some());
        }
        assert_eq!(response_count, 2);
    }
}
