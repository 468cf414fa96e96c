//! A minimal blocking Kafka protocol client with one request in flight.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use bytes::Bytes;
use corelog_wire::frame::{decode_response, encode_request};
use corelog_wire::{
    DecodeLimits, ErrorCode, FetchPartition, FetchPartitionData, FetchRequest, FetchTopic,
    InitProducerIdRequest, MetadataRequest, MetadataResponse, OffsetCommitRequest,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestTopic, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    Request, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    TopicProduceData,
};

use crate::access::{Access, Login, Stream};

/// Maximum size of a response frame.
const FRAME_BYTES_MAX: usize = 128 << 20;
/// Must be long enough for long polls.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    correlation_id: i32,
    /// The client id of later requests.
    pub client_id: String,
    /// Whether to shut down the write side after sending the next request.
    half_close: bool,
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Extracts the only element of a single-topic, single-partition response.
fn single<T>(elements: Vec<T>, kind: &str) -> io::Result<T> {
    let count = elements.len();
    let mut elements = elements.into_iter();
    match (elements.next(), count) {
        (Some(element), 1) => Ok(element),
        _ => Err(invalid(format!("response has {count} {kind}, expected 1"))),
    }
}

impl Connection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub fn open(address: &str) -> io::Result<Self> {
        Self::open_as(address, &Access::default())
    }

    /// Connects with the TLS settings of `access` and logs in with its credentials.
    ///
    /// # Errors
    /// Fails on a connection error, and with `PermissionDenied` if the login is rejected.
    pub fn open_as(address: &str, access: &Access) -> io::Result<Self> {
        let mut connection = Self {
            stream: Stream::connect(address, access)?,
            correlation_id: 0,
            client_id: "corelog-tests".into(),
            half_close: false,
        };
        connection.set_read_timeout(RESPONSE_TIMEOUT)?;
        if let Some(login) = &access.login {
            connection.authenticate(login)?;
        }
        Ok(connection)
    }

    /// Authenticates, or re-authenticates (KIP-368).
    ///
    /// # Errors
    /// See [`Connection::open_as`].
    pub fn authenticate(&mut self, login: &Login) -> io::Result<SaslAuthenticateResponse> {
        let denied = |reason| io::Error::new(io::ErrorKind::PermissionDenied, reason);
        let (mechanism, message) = login.sasl();
        let handshake = self.request(
            &SaslHandshakeRequest {
                mechanism: mechanism.into(),
            },
            1,
        )?;
        if handshake.error_code != ErrorCode::NONE {
            return Err(denied(format!("{handshake:?}")));
        }
        let response = self.request(
            &SaslAuthenticateRequest {
                auth_bytes: message.into(),
            },
            2,
        )?;
        // OAUTHBEARER reports a rejected token in a challenge.
        if response.error_code != ErrorCode::NONE || !response.auth_bytes.is_empty() {
            return Err(denied(format!("{response:?}")));
        }
        Ok(response)
    }

    /// Sets the timeout for reading responses.
    ///
    /// # Errors
    /// Fails if the socket option cannot be set.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.socket().set_read_timeout(Some(timeout))
    }

    /// Shuts down the write side of the connection after the next request is sent.
    #[must_use]
    pub fn half_close_after_request(mut self) -> Self {
        self.half_close = true;
        self
    }

    /// Sends a request without waiting for its response. A publish with `acks=0` has none.
    ///
    /// # Errors
    /// Fails on a connection error.
    pub fn send<R: Request>(&mut self, request: &R, version: i16) -> io::Result<()> {
        self.correlation_id += 1;
        let client_id = Some(self.client_id.as_str().into());
        let frame = encode_request(self.correlation_id, client_id, version, request)
            .map_err(|error| invalid(error.to_string()))?;
        self.stream.write_all(&frame.into_bytes())
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    /// Fails on a connection error, a timeout, a malformed response or a correlation ID mismatch.
    pub fn request<R: Request>(&mut self, request: &R, version: i16) -> io::Result<R::Response> {
        self.send(request, version)?;
        if self.half_close {
            self.stream.socket().shutdown(Shutdown::Write)?;
        }
        let (correlation_id, response) = self.receive::<R>(version)?;
        if correlation_id != self.correlation_id {
            return Err(invalid("response has the wrong correlation ID"));
        }
        Ok(response)
    }

    /// Waits for the next response, and returns it with its correlation ID.
    ///
    /// # Errors
    /// Fails on a connection error, a timeout or a malformed response.
    pub fn receive<R: Request>(&mut self, version: i16) -> io::Result<(i32, R::Response)> {
        decode_response::<R>(self.read_frame()?, version, DecodeLimits::RESPONSE)
            .map_err(|error| invalid(format!("{:?} v{version}: {error}", R::API)))
    }

    /// The socket, for sending raw bytes after a login without TLS.
    ///
    /// # Errors
    /// If no file descriptor is available.
    pub fn into_socket(self) -> io::Result<std::net::TcpStream> {
        self.stream.socket().try_clone()
    }

    fn read_frame(&mut self) -> io::Result<Bytes> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > FRAME_BYTES_MAX {
            return Err(invalid(format!("response of {length} bytes is too large")));
        }
        let mut frame = vec![0; length];
        self.stream.read_exact(&mut frame)?;
        Ok(Bytes::from(frame))
    }

    /// Returns the brokers and all topics.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn metadata(&mut self) -> io::Result<MetadataResponse> {
        let request = MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        };
        self.request(&request, 9)
    }

    /// Requests a new producer ID and epoch.
    ///
    /// # Errors
    /// See [`Connection::request`]. Also fails if the broker returns an error code.
    pub fn init_producer(&mut self) -> io::Result<(i64, i16)> {
        let response = self.request(&InitProducerIdRequest::default(), 4)?;
        match response.error_code {
            ErrorCode::NONE => Ok((response.producer_id, response.producer_epoch)),
            error_code => Err(invalid(format!("InitProducerId failed: {error_code:?}"))),
        }
    }

    /// Produces one batch and returns the partition's response.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        batch: Bytes,
    ) -> io::Result<PartitionProduceResponse> {
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: topic.into(),
                partition_data: vec![PartitionProduceData {
                    index: partition,
                    records: batch.into(),
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let topic = single(self.request(&request, 9)?.responses, "topics")?;
        single(topic.partition_responses, "partitions")
    }

    /// Fetches one partition from `offset`, waiting briefly if no records are available.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> io::Result<FetchPartitionData> {
        let request = FetchRequest {
            max_wait_ms: 20,
            min_bytes: 1,
            max_bytes: 4 << 20,
            topics: vec![FetchTopic {
                topic: topic.into(),
                partitions: vec![FetchPartition {
                    partition,
                    fetch_offset: offset,
                    partition_max_bytes: 1 << 20,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let topic = single(self.request(&request, 11)?.responses, "topics")?;
        single(topic.partitions, "partitions")
    }

    /// Commits an offset for a group that has no members.
    ///
    /// # Errors
    /// See [`Connection::request`]. Also fails if the broker returns an error code.
    pub fn commit(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> io::Result<()> {
        let request = OffsetCommitRequest {
            group_id: group.into(),
            topics: vec![OffsetCommitRequestTopic {
                name: topic.into(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: partition,
                    committed_offset: offset,
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        let response = self.request(&request, 8)?;
        let topic = single(response.topics, "topics")?;
        match single(topic.partitions, "partitions")?.error_code {
            ErrorCode::NONE => Ok(()),
            error_code => Err(invalid(format!(
                "OffsetCommit failed for {group}: {error_code:?}"
            ))),
        }
    }

    /// Returns a group's committed offset, or -1 if there is none.
    ///
    /// # Errors
    /// See [`Connection::request`]. Also fails if the broker returns an error code.
    pub fn committed(&mut self, group: &str, topic: &str, partition: i32) -> io::Result<i64> {
        let request = OffsetFetchRequest {
            group_id: group.into(),
            topics: Some(vec![OffsetFetchRequestTopic {
                name: topic.into(),
                partition_indexes: vec![partition],
            }]),
            ..OffsetFetchRequest::default()
        };
        let response = self.request(&request, 7)?;
        if response.error_code != ErrorCode::NONE {
            return Err(invalid(format!(
                "OffsetFetch failed for {group}: {:?}",
                response.error_code
            )));
        }
        let topic = single(response.topics, "topics")?;
        let entry = single(topic.partitions, "partitions")?;
        match entry.error_code {
            ErrorCode::NONE => Ok(entry.committed_offset),
            error_code => Err(invalid(format!(
                "OffsetFetch failed for {group}: {error_code:?}"
            ))),
        }
    }
}
