//! The supported APIs, their version ranges and their message types.
//!
//! Invariant: the advertised range equals the supported range, except that Produce is advertised
//! from version 0. Older librdkafka releases disable compression if that range starts at 3
//! (KAFKA-18659).

use bytes::Bytes;

use crate::error::{DecodeError, EncodeError};
use crate::layout::{Field, Layout};
use crate::limits::DecodeLimits;
use crate::messages::*;
use crate::primitives::failure::Failure;
use crate::primitives::{EncodedBytes, Encoding, Reader, Value, Writer};

/// The version range of one API. All bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiVersionRange {
    /// The API.
    pub api: ApiKey,
    /// Lowest version to advertise.
    pub advertised_min: i16,
    /// Lowest supported version. Older versions are rejected.
    pub supported_min: i16,
    /// Highest supported and advertised version.
    pub max: i16,
    /// Lowest flexible version (KIP-482); above `max` if there is none.
    pub flexible_min: i16,
}

/// A request or response body.
pub trait Message: Value + Default {
    /// The API of this message.
    const API: ApiKey;

    /// Decodes a complete message body.
    ///
    /// # Errors
    /// Fails if the version is unsupported, or the body is malformed or has trailing bytes.
    fn decode(body: Bytes, version: i16, limits: DecodeLimits) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body, limits);
        let message = Self::read_body(&mut reader, version)?;
        reader.finish()?;
        Ok(message)
    }

    /// Decodes a body at the current position of `reader`, leaving any following bytes unread.
    ///
    /// # Errors
    /// Same as [`Message::decode`], except that trailing bytes are allowed.
    fn read_body(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let encoding = Self::API
            .encoding(version)
            .ok_or(DecodeError::UnsupportedVersion {
                api_key: Self::API.code(),
                version,
            })?;
        Self::read(reader, encoding, false)
    }

    /// Appends the body to `writer`. Errors are returned by [`Writer::finish`].
    fn write_body(&self, writer: &mut Writer, version: i16) {
        match Self::API.encoding(version) {
            Some(encoding) => self.write(writer, encoding, false),
            None => writer.reject(EncodeError::UnsupportedVersion {
                api_key: Self::API.code(),
                version,
            }),
        }
    }

    /// Encodes the body without a header or length prefix.
    ///
    /// # Errors
    /// Fails if the version is unsupported or cannot represent the message.
    fn encode(&self, version: i16) -> Result<EncodedBytes, EncodeError> {
        let mut writer = Writer::body();
        self.write_body(&mut writer, version);
        writer.finish()
    }
}

/// A request body.
pub trait Request: Message {
    /// The corresponding response type.
    type Response: Response;

    /// The highest version that can express this particular request.
    fn version_max(&self) -> i16 {
        Self::API.versions().max
    }
}

/// A response body.
pub trait Response: Message {
    /// How long the broker stops reading from the connection because of a quota, in milliseconds
    /// (KIP-219). Zero if the response has no such field.
    fn throttle_time_ms(&self) -> i32 {
        0
    }

    /// Sets the throttle time, if the response has such a field.
    fn set_throttle_time_ms(&mut self, _throttle_time_ms: i32) {}
}

/// Implements the throttle time accessors of [`Response`] for the APIs that have the field.
macro_rules! throttle_accessors {
    (SaslHandshake) => {};
    (SaslAuthenticate) => {};
    (DescribeQuorum) => {};
    (WriteTxnMarkers) => {};
    ($api:ident) => {
        fn throttle_time_ms(&self) -> i32 {
            self.throttle_time_ms
        }

        fn set_throttle_time_ms(&mut self, throttle_time_ms: i32) {
            self.throttle_time_ms = throttle_time_ms;
        }
    };
}

const fn fields_of<M: Message>() -> &'static [Field] {
    match M::LAYOUT {
        Layout::Structure(fields) => fields,
        _ => &[],
    }
}

macro_rules! apis {
    ($(
        $(#[$meta:meta])*
        $name:ident = $key:literal, advertised $advertised:literal to $max:literal,
            supported from $supported:literal, flexible from $flexible:literal:
            $request:ident => $response:ident $(, limited by $limit:ident)?;
    )*) => {
        /// The supported Kafka APIs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(i16)]
        pub enum ApiKey {
            $($(#[$meta])* $name = $key,)*
        }

        /// The version ranges of all supported APIs, ordered by key.
        pub const API_VERSIONS: &[ApiVersionRange] = &[$(ApiVersionRange {
            api: ApiKey::$name,
            advertised_min: $advertised,
            supported_min: $supported,
            max: $max,
            flexible_min: $flexible,
        },)*];

        impl ApiKey {
            /// Returns the API for a numeric key, or `None` if it is unsupported.
            pub const fn from_code(code: i16) -> Option<Self> {
                match code {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The versions of this API.
            #[inline]
            pub const fn versions(self) -> ApiVersionRange {
                match self {
                    $(Self::$name => ApiVersionRange {
                        api: self,
                        advertised_min: $advertised,
                        supported_min: $supported,
                        max: $max,
                        flexible_min: $flexible,
                    },)*
                }
            }

            /// The fields of this API's request.
            pub const fn request_fields(self) -> &'static [Field] {
                match self {
                    $(Self::$name => const { fields_of::<$request>() },)*
                }
            }

            /// The Kafka name of this API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }

        $(
            impl Message for $request {
                const API: ApiKey = ApiKey::$name;
            }

            impl Request for $request {
                type Response = $response;

                $(fn version_max(&self) -> i16 {
                    self.$limit().unwrap_or($max)
                })?
            }

            impl Message for $response {
                const API: ApiKey = ApiKey::$name;
            }

            impl Response for $response {
                throttle_accessors!($name);
            }

            impl From<$response> for AnyResponse {
                fn from(response: $response) -> Self {
                    Self::$name(response)
                }
            }
        )*

        /// A request of any kind.
        #[derive(Debug, Clone, PartialEq)]
        #[allow(clippy::large_enum_variant, reason = "short-lived and never stored")]
        pub enum AnyRequest {
            $($(#[$meta])* $name($request),)*
        }

        impl AnyRequest {
            /// Decodes a request body.
            ///
            /// # Errors
            /// See [`Message::decode`].
            pub fn decode(
                api: ApiKey,
                version: i16,
                body: Bytes,
                limits: DecodeLimits,
            ) -> Result<Self, DecodeError> {
                match api {
                    $(ApiKey::$name => $request::decode(body, version, limits).map(Self::$name),)*
                }
            }

            /// The API of this request.
            pub const fn api(&self) -> ApiKey {
                match self {
                    $(Self::$name(_) => ApiKey::$name,)*
                }
            }
        }

        /// A response of any kind.
        #[derive(Debug, Clone, PartialEq)]
        #[allow(clippy::large_enum_variant, reason = "short-lived and never stored")]
        pub enum AnyResponse {
            $($(#[$meta])* $name($response),)*
        }

        impl AnyResponse {
            /// Decodes a response body.
            ///
            /// # Errors
            /// See [`Message::decode`].
            pub fn decode(
                api: ApiKey,
                version: i16,
                body: Bytes,
                limits: DecodeLimits,
            ) -> Result<Self, DecodeError> {
                match api {
                    $(ApiKey::$name => $response::decode(body, version, limits).map(Self::$name),)*
                }
            }

            /// A response in which every field has its default value.
            pub(crate) fn empty(api: ApiKey) -> Self {
                match api {
                    $(ApiKey::$name => Self::$name($response::default()),)*
                }
            }

            /// See [`Value::fail`].
            pub(crate) fn fail(&mut self, failure: &Failure) -> bool {
                match self {
                    $(Self::$name(response) => response.fail(failure),)*
                }
            }

            /// The API of this response.
            pub const fn api(&self) -> ApiKey {
                match self {
                    $(Self::$name(_) => ApiKey::$name,)*
                }
            }

            /// Appends the body to `writer`.
            pub fn write_body(&self, writer: &mut Writer, version: i16) {
                match self {
                    $(Self::$name(response) => response.write_body(writer, version),)*
                }
            }
        }

        /// Calls `visitor` for every message type at every supported version.
        #[cfg(test)]
        pub(crate) fn for_each_message(visitor: &mut impl crate::tests::MessageVisitor) {
            for range in API_VERSIONS {
                for version in range.supported_min..=range.max {
                    match range.api {
                        $(ApiKey::$name => {
                            visitor.visit::<$request>(version, true);
                            visitor.visit::<$response>(version, false);
                        })*
                    }
                }
            }
        }
    };
}

apis! {
    /// Appends record batches.
    Produce = 0, advertised 0 to 13, supported from 3, flexible from 9:
        ProduceRequest => ProduceResponse;
    /// Reads record batches.
    Fetch = 1, advertised 4 to 18, supported from 4, flexible from 12:
        FetchRequest => FetchResponse, limited by version_limit;
    /// Looks up offsets by timestamp.
    ListOffsets = 2, advertised 0 to 11, supported from 0, flexible from 6:
        ListOffsetsRequest => ListOffsetsResponse;
    /// Describes brokers and topics.
    Metadata = 3, advertised 0 to 13, supported from 0, flexible from 9:
        MetadataRequest => MetadataResponse;
    /// Commits the offsets of a group.
    OffsetCommit = 8, advertised 2 to 10, supported from 2, flexible from 8:
        OffsetCommitRequest => OffsetCommitResponse, limited by version_limit;
    /// Fetches the committed offsets of groups.
    OffsetFetch = 9, advertised 1 to 10, supported from 1, flexible from 6:
        OffsetFetchRequest => OffsetFetchResponse;
    /// Finds the coordinator of a group or transactional id.
    FindCoordinator = 10, advertised 0 to 6, supported from 0, flexible from 3:
        FindCoordinatorRequest => FindCoordinatorResponse;
    /// Joins a group.
    JoinGroup = 11, advertised 0 to 9, supported from 0, flexible from 6:
        JoinGroupRequest => JoinGroupResponse;
    /// Keeps a member alive.
    Heartbeat = 12, advertised 0 to 4, supported from 0, flexible from 4:
        HeartbeatRequest => HeartbeatResponse;
    /// Leaves a group.
    LeaveGroup = 13, advertised 0 to 5, supported from 0, flexible from 4:
        LeaveGroupRequest => LeaveGroupResponse;
    /// Distributes assignments.
    SyncGroup = 14, advertised 0 to 5, supported from 0, flexible from 4:
        SyncGroupRequest => SyncGroupResponse;
    /// Describes groups.
    DescribeGroups = 15, advertised 0 to 6, supported from 0, flexible from 5:
        DescribeGroupsRequest => DescribeGroupsResponse;
    /// Lists groups.
    ListGroups = 16, advertised 0 to 5, supported from 0, flexible from 3:
        ListGroupsRequest => ListGroupsResponse;
    /// Chooses an authentication mechanism. It has no flexible version.
    SaslHandshake = 17, advertised 0 to 1, supported from 0, flexible from 2:
        SaslHandshakeRequest => SaslHandshakeResponse;
    /// Lists the supported API versions.
    ApiVersions = 18, advertised 0 to 4, supported from 0, flexible from 3:
        ApiVersionsRequest => ApiVersionsResponse;
    /// Creates topics.
    CreateTopics = 19, advertised 0 to 7, supported from 0, flexible from 5:
        CreateTopicsRequest => CreateTopicsResponse;
    /// Deletes topics.
    DeleteTopics = 20, advertised 0 to 6, supported from 0, flexible from 4:
        DeleteTopicsRequest => DeleteTopicsResponse, limited by version_limit;
    /// Deletes records at the start of partitions.
    DeleteRecords = 21, advertised 0 to 2, supported from 0, flexible from 2:
        DeleteRecordsRequest => DeleteRecordsResponse;
    /// Allocates producer ids.
    InitProducerId = 22, advertised 0 to 5, supported from 0, flexible from 2:
        InitProducerIdRequest => InitProducerIdResponse;
    /// Looks up the end offsets of leader epochs.
    OffsetForLeaderEpoch = 23, advertised 2 to 4, supported from 2, flexible from 4:
        OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse;
    /// Adds partitions to a transaction.
    AddPartitionsToTxn = 24, advertised 0 to 3, supported from 0, flexible from 3:
        AddPartitionsToTxnRequest => AddPartitionsToTxnResponse;
    /// Adds a group's offsets to a transaction.
    AddOffsetsToTxn = 25, advertised 0 to 4, supported from 0, flexible from 3:
        AddOffsetsToTxnRequest => AddOffsetsToTxnResponse;
    /// Commits or aborts a transaction.
    EndTxn = 26, advertised 0 to 5, supported from 0, flexible from 3:
        EndTxnRequest => EndTxnResponse;
    /// Aborts a hanging transaction in partitions.
    WriteTxnMarkers = 27, advertised 1 to 2, supported from 1, flexible from 1:
        WriteTxnMarkersRequest => WriteTxnMarkersResponse;
    /// Commits the offsets of a group in a transaction.
    TxnOffsetCommit = 28, advertised 0 to 5, supported from 0, flexible from 3:
        TxnOffsetCommitRequest => TxnOffsetCommitResponse;
    /// Lists ACLs.
    DescribeAcls = 29, advertised 1 to 3, supported from 1, flexible from 2:
        DescribeAclsRequest => DescribeAclsResponse;
    /// Creates ACLs.
    CreateAcls = 30, advertised 1 to 3, supported from 1, flexible from 2:
        CreateAclsRequest => CreateAclsResponse;
    /// Deletes ACLs.
    DeleteAcls = 31, advertised 1 to 3, supported from 1, flexible from 2:
        DeleteAclsRequest => DeleteAclsResponse;
    /// Reads settings.
    DescribeConfigs = 32, advertised 1 to 4, supported from 1, flexible from 4:
        DescribeConfigsRequest => DescribeConfigsResponse;
    /// Replaces settings.
    AlterConfigs = 33, advertised 0 to 2, supported from 0, flexible from 2:
        AlterConfigsRequest => AlterConfigsResponse;
    /// Moves replicas between log directories.
    AlterReplicaLogDirs = 34, advertised 1 to 2, supported from 1, flexible from 2:
        AlterReplicaLogDirsRequest => AlterReplicaLogDirsResponse;
    /// Describes a broker's log directories.
    DescribeLogDirs = 35, advertised 1 to 5, supported from 1, flexible from 2:
        DescribeLogDirsRequest => DescribeLogDirsResponse;
    /// Carries the messages of an authentication mechanism.
    SaslAuthenticate = 36, advertised 0 to 2, supported from 0, flexible from 2:
        SaslAuthenticateRequest => SaslAuthenticateResponse;
    /// Adds partitions.
    CreatePartitions = 37, advertised 0 to 3, supported from 0, flexible from 2:
        CreatePartitionsRequest => CreatePartitionsResponse;
    /// Deletes groups.
    DeleteGroups = 42, advertised 0 to 2, supported from 0, flexible from 2:
        DeleteGroupsRequest => DeleteGroupsResponse;
    /// Elects leaders.
    ElectLeaders = 43, advertised 0 to 2, supported from 0, flexible from 2:
        ElectLeadersRequest => ElectLeadersResponse;
    /// Changes individual settings.
    IncrementalAlterConfigs = 44, advertised 0 to 1, supported from 0, flexible from 1:
        IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse;
    /// Reassigns partitions to other brokers.
    AlterPartitionReassignments = 45, advertised 0 to 1, supported from 0, flexible from 0:
        AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse;
    /// Lists ongoing partition reassignments.
    ListPartitionReassignments = 46, advertised 0 to 0, supported from 0, flexible from 0:
        ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse;
    /// Deletes committed offsets of a group. It has no flexible version.
    OffsetDelete = 47, advertised 0 to 0, supported from 0, flexible from 1:
        OffsetDeleteRequest => OffsetDeleteResponse;
    /// Lists quotas.
    DescribeClientQuotas = 48, advertised 0 to 1, supported from 0, flexible from 1:
        DescribeClientQuotasRequest => DescribeClientQuotasResponse;
    /// Changes quotas.
    AlterClientQuotas = 49, advertised 0 to 1, supported from 0, flexible from 1:
        AlterClientQuotasRequest => AlterClientQuotasResponse;
    /// Lists the SCRAM mechanisms and iteration counts of users.
    DescribeUserScramCredentials = 50, advertised 0 to 0, supported from 0, flexible from 0:
        DescribeUserScramCredentialsRequest => DescribeUserScramCredentialsResponse;
    /// Sets and deletes SCRAM credentials.
    AlterUserScramCredentials = 51, advertised 0 to 0, supported from 0, flexible from 0:
        AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse;
    /// Describes the metadata quorum.
    DescribeQuorum = 55, advertised 0 to 2, supported from 0, flexible from 0:
        DescribeQuorumRequest => DescribeQuorumResponse;
    /// Describes brokers.
    DescribeCluster = 60, advertised 0 to 2, supported from 0, flexible from 0:
        DescribeClusterRequest => DescribeClusterResponse;
    /// Lists the active producers of partitions.
    DescribeProducers = 61, advertised 0 to 0, supported from 0, flexible from 0:
        DescribeProducersRequest => DescribeProducersResponse;
    /// Describes transactional ids.
    DescribeTransactions = 65, advertised 0 to 0, supported from 0, flexible from 0:
        DescribeTransactionsRequest => DescribeTransactionsResponse;
    /// Lists transactional ids.
    ListTransactions = 66, advertised 0 to 2, supported from 0, flexible from 0:
        ListTransactionsRequest => ListTransactionsResponse;
    /// Maintains the membership and the assignment of a consumer group member.
    ConsumerGroupHeartbeat = 68, advertised 0 to 1, supported from 0, flexible from 0:
        ConsumerGroupHeartbeatRequest => ConsumerGroupHeartbeatResponse;
    /// Describes groups that use the consumer protocol.
    ConsumerGroupDescribe = 69, advertised 0 to 1, supported from 0, flexible from 0:
        ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse;
    /// Lists the resources that have settings.
    ListConfigResources = 74, advertised 0 to 1, supported from 0, flexible from 0:
        ListConfigResourcesRequest => ListConfigResourcesResponse;
    /// Describes topics and partitions, with pagination.
    DescribeTopicPartitions = 75, advertised 0 to 0, supported from 0, flexible from 0:
        DescribeTopicPartitionsRequest => DescribeTopicPartitionsResponse;
    /// Maintains the membership and the assignment of a share group member.
    ShareGroupHeartbeat = 76, advertised 1 to 1, supported from 1, flexible from 0:
        ShareGroupHeartbeatRequest => ShareGroupHeartbeatResponse;
    /// Describes share groups.
    ShareGroupDescribe = 77, advertised 1 to 1, supported from 1, flexible from 0:
        ShareGroupDescribeRequest => ShareGroupDescribeResponse;
    /// Acquires records for a share group member.
    ShareFetch = 78, advertised 1 to 2, supported from 1, flexible from 0:
        ShareFetchRequest => ShareFetchResponse;
    /// Acknowledges acquired records.
    ShareAcknowledge = 79, advertised 1 to 2, supported from 1, flexible from 0:
        ShareAcknowledgeRequest => ShareAcknowledgeResponse;
    /// Reads the start offsets and the lag of share groups.
    DescribeShareGroupOffsets = 90, advertised 0 to 1, supported from 0, flexible from 0:
        DescribeShareGroupOffsetsRequest => DescribeShareGroupOffsetsResponse;
    /// Sets the start offsets of a share group.
    AlterShareGroupOffsets = 91, advertised 0 to 0, supported from 0, flexible from 0:
        AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse;
    /// Deletes a share group's state for topics.
    DeleteShareGroupOffsets = 92, advertised 0 to 0, supported from 0, flexible from 0:
        DeleteShareGroupOffsetsRequest => DeleteShareGroupOffsetsResponse;
    /// Opens an upload session for a large payload. A corelog extension.
    OpenUpload = 10000, advertised 0 to 0, supported from 0, flexible from 0:
        OpenUploadRequest => OpenUploadResponse;
    /// Returns the download URL of a large payload. A corelog extension.
    LocateObject = 10001, advertised 0 to 0, supported from 0, flexible from 0:
        LocateObjectRequest => LocateObjectResponse;
    /// Describes topics for a mirror. A corelog extension.
    DescribeMirror = 10002, advertised 0 to 0, supported from 0, flexible from 0:
        DescribeMirrorRequest => DescribeMirrorResponse;
    /// Gives a mirror the partitions of its source. A corelog extension.
    GrowMirror = 10003, advertised 0 to 0, supported from 0, flexible from 0:
        GrowMirrorRequest => GrowMirrorResponse;
    /// Appends batches to a mirror at their own offsets. A corelog extension.
    AppendMirror = 10004, advertised 0 to 0, supported from 0, flexible from 0:
        AppendMirrorRequest => AppendMirrorResponse;
}

impl ApiKey {
    /// The numeric key.
    pub const fn code(self) -> i16 {
        self as i16
    }

    /// Whether corelog defines this API, and not Apache Kafka.
    pub const fn is_extension(self) -> bool {
        self.code() >= Self::OpenUpload.code()
    }

    /// Whether this crate implements the given version.
    #[inline]
    pub const fn supports_version(self, version: i16) -> bool {
        let range = self.versions();
        range.supported_min <= version && version <= range.max
    }

    /// Returns the encoding of the given version, or `None` if it is unsupported.
    #[inline]
    pub const fn encoding(self, version: i16) -> Option<Encoding> {
        if !self.supports_version(version) {
            return None;
        }
        let flexible = version >= self.versions().flexible_min;
        Some(Encoding { version, flexible })
    }

    /// The request header version: 2 (with tagged fields) for flexible versions, otherwise 1.
    /// Header version 0 has no client id and is used only by an unsupported inter-broker request.
    #[inline]
    pub const fn request_header_version(self, version: i16) -> i16 {
        if version >= self.versions().flexible_min {
            2
        } else {
            1
        }
    }

    /// The response header version: 1 (with tagged fields) for flexible versions, otherwise 0.
    /// ApiVersions always uses 0, because the client does not yet know which versions the broker
    /// supports.
    #[inline]
    pub const fn response_header_version(self, version: i16) -> i16 {
        match self {
            Self::ApiVersions => 0,
            _ if version >= self.versions().flexible_min => 1,
            _ => 0,
        }
    }
}
