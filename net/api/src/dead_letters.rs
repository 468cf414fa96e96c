//! Dead letters and redrives.
//!
//! The parameter `M` of a type is the message. A broker substitutes a type that it encodes without a copy.

use serde::{Deserialize, Serialize};

use crate::field::Field;
use crate::listing::listing;
use crate::messages::Message;
use crate::open::Open;
use crate::parameter::Query;
#[cfg(feature = "openapi")]
use crate::schema;
use crate::share::ErrorClass;

/// The fields that [`DeadLetterQuery`] and [`RedriveRequest`] share.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Selection {
    pub topic: String,
    pub dead_letter_topic: Option<String>,
    pub from_ms: Option<u64>,
    pub to_ms: Option<u64>,
    pub error_class: Option<ErrorClass>,
    pub message_key: Option<String>,
    pub message_key_base64: Option<String>,
    pub partition: Option<u32>,
    pub from_offset: Option<u64>,
    pub to_offset: Option<u64>,
}

/// Defines a request with the fields of a [`Selection`]. `serde(flatten)` supports neither
/// `deny_unknown_fields` nor numbers in a query.
macro_rules! with_selection {
    ($(#[$($attribute:tt)*])* pub struct $name:ident { $($fields:tt)* }) => {
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        $(#[$($attribute)*])*
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The source topic.
            pub topic: String,
            /// A former dead-letter topic of the group, to read instead of the current one.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub dead_letter_topic: Option<String>,
            /// The earliest failure time, in milliseconds since the Unix epoch.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub from_ms: Option<u64>,
            /// The exclusive end of the failure times.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub to_ms: Option<u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            pub error_class: Option<ErrorClass>,
            #[serde(skip_serializing_if = "Option::is_none")]
            pub message_key: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            pub message_key_base64: Option<String>,
            /// The source partition.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub partition: Option<u32>,
            /// The first source offset.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub from_offset: Option<u64>,
            /// The exclusive end of the source offsets.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub to_offset: Option<u64>,
            $($fields)*
        }

        impl $name {
            /// The dead letters to which the request refers.
            pub fn selection(&self) -> Selection {
                Selection {
                    topic: self.topic.clone(),
                    dead_letter_topic: self.dead_letter_topic.clone(),
                    from_ms: self.from_ms,
                    to_ms: self.to_ms,
                    error_class: self.error_class,
                    message_key: self.message_key.clone(),
                    message_key_base64: self.message_key_base64.clone(),
                    partition: self.partition,
                    from_offset: self.from_offset,
                    to_offset: self.to_offset,
                }
            }
        }

        impl From<Selection> for $name {
            fn from(selection: Selection) -> Self {
                Self {
                    topic: selection.topic,
                    dead_letter_topic: selection.dead_letter_topic,
                    from_ms: selection.from_ms,
                    to_ms: selection.to_ms,
                    error_class: selection.error_class,
                    message_key: selection.message_key,
                    message_key_base64: selection.message_key_base64,
                    partition: selection.partition,
                    from_offset: selection.from_offset,
                    to_offset: selection.to_offset,
                    ..Self::default()
                }
            }
        }
    };
}

with_selection! {
    #[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
    pub struct DeadLetterQuery {
        /// If true, only those that are `waiting`, `obsolete` or of unknown status. If false, only the others.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub open: Option<bool>,
        /// Maximum number of dead letters per page.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[cfg_attr(feature = "openapi", param(inline, value_type = Option<schema::PageSize>))]
        pub page_size: Option<usize>,
        /// The `next_page_token` of the previous page.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub page_token: Option<String>,
    }
}

impl Query for DeadLetterQuery {}

with_selection! {
    /// The body of `POST redrives`.
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
    pub struct RedriveRequest {
        #[serde(skip_serializing_if = "Option::is_none")]
        pub rate_per_s: Option<u32>,
        /// Counts the matching dead letters without delivering them.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub dry_run: Option<bool>,
        /// The `scope` of a dry run, so that the request includes no dead letter that was stored since.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scope: Option<RedriveScope>,
        /// Delivers to this group instead, and changes nothing in the real one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub shadow_group: Option<String>,
    }
}

with_selection! {
    /// The body of `dead-letters:discard`.
    #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
    pub struct DiscardRequest {
        /// Counts the open dead letters that match, without discarding them.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub dry_run: Option<bool>,
        /// The `scope` of a dry run, so that the request includes no dead letter that was stored since.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scope: Option<RedriveScope>,
        /// The `next_page_token` of the previous response.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub page_token: Option<String>,
    }
}

impl DiscardRequest {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run == Some(true)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DiscardResponse {
    /// The dead letters that this request has discarded, or would discard.
    pub discarded: u64,
    pub dry_run: bool,
    /// What the request covers. Send it with the later pages, and after a dry run with the request that discards.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub scope: RedriveScope,
    /// The latest failure among them.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub last_failed_ms: Option<u64>,
    /// Null once all dead letters are examined. Otherwise repeat the request with it.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

/// What has become of a dead letter. Retention waits for one that is `waiting` or `obsolete`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DeadLetterState {
    /// It waits for a redrive.
    Waiting,
    Redriven,
    /// Its key or partition has continued without it.
    Skipped,
    Discarded,
    /// Only a shadow group can receive it, for example after a reset or a change of the order.
    Obsolete,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(bound = ""))]
pub struct DeadLetterList<M = Message> {
    pub dead_letter_topic: String,
    /// The other topics to which the group has sent dead letters. Name one as `dead_letter_topic` to reach those.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_dead_letter_topics: Vec<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<DeadLetter>))]
    pub dead_letters: Vec<DeadLetter<M>>,
    /// Null on the last page. Earlier pages may be empty.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
    /// Dead letters of the group and topic that are not included, because the dead-letter topic has not accepted them yet.
    /// Null after the first page, and while a partition of the group is unavailable.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub dead_letters_pending: Option<u64>,
}

/// A failed message at its source position, with its history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(bound = ""))]
pub struct DeadLetter<M = Message> {
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(inline, value_type = Message))]
    pub message: M,
    pub attempts: u32,
    pub first_seen_ms: u64,
    pub failed_ms: u64,
    #[cfg_attr(feature = "openapi", schema(value_type = ErrorClass))]
    pub error_class: Open<ErrorClass>,
    pub error: String,
    /// The first failure and the last seven.
    pub history: Vec<FailedAttempt>,
    /// The number of redrives before this failure.
    pub redrives: u32,
    /// Whether this dead letter was redriven. Null while that is unknown.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub redriven: Option<bool>,
    /// Null while the group's partition is unavailable.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required, value_type = Option<DeadLetterState>))]
    pub status: Option<Open<DeadLetterState>>,
    /// Whether the message was too large to be copied.
    pub content_omitted: bool,
    pub dead_letter_partition: u32,
    pub dead_letter_offset: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailedAttempt {
    pub attempt: u32,
    pub failed_ms: u64,
    #[cfg_attr(feature = "openapi", schema(value_type = ErrorClass))]
    pub error_class: Open<ErrorClass>,
    pub error: String,
}

/// The body of `messages:dead-letter`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DeadLetterRequest {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadLetterResponse {
    #[cfg_attr(feature = "openapi", schema(value_type = String, pattern = "^(stored|duplicate)$"))]
    pub status: Open<DeadLetterStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeadLetterStatus {
    Stored,
    Duplicate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RedriveState {
    Running,
    Paused,
    Canceled,
    /// It has ended, and has queued at least one message.
    Completed,
    /// It has ended without queuing a message.
    NothingRedriven,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Redrive {
    pub id: String,
    pub group: String,
    pub topic: String,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub shadow_group: Option<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = RedriveState))]
    pub state: Open<RedriveState>,
    pub rate_per_s: u32,
    pub created_ms: u64,
    pub filter: DeadLetterFilter,
    pub scope: RedriveScope,
    pub progress: RedriveProgress,
    /// Dead letters of the group and topic that are not included, because the dead-letter topic has not accepted them yet.
    /// Only in the response that starts the redrive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letters_pending: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadLetterFilter {
    pub from_ms: Option<u64>,
    pub to_ms: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(value_type = Option<ErrorClass>))]
    pub error_class: Option<Open<ErrorClass>>,
    pub message_key: Option<String>,
    pub message_key_base64: Option<String>,
    pub partition: Option<u32>,
    pub from_offset: Option<u64>,
    pub to_offset: Option<u64>,
}

/// The offsets of the dead-letter topic when the request was made.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RedriveScope {
    /// Null if the topic was deleted.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub dead_letter_topic: Option<String>,
    pub ranges: Vec<ScopeRange>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeRange {
    pub partition: u32,
    pub start_offset: u64,
    pub end_offset: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RedriveProgress {
    /// Dead letters that were made available to the group again.
    pub redriven: u64,
    /// Matching dead letters that were already redriven, skipped or reset.
    pub ignored: u64,
    /// Matching dead letters that need another redrive with a wider filter.
    pub deferred: u64,
    /// Records of the scope that were deleted before they were read.
    pub expired: u64,
    pub partitions: usize,
    pub partitions_completed: usize,
    /// Source partitions that are missing from the counts.
    pub partitions_unavailable: usize,
}

/// The response to a dry run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RedrivePreview {
    /// Always true.
    pub dry_run: bool,
    /// The scope that a redrive would have.
    pub scope: RedriveScope,
    /// The number of dead letters that match the filter.
    pub matched: usize,
    /// How many of them a redrive has already delivered.
    pub already_redriven: usize,
    /// How many of them a redrive would deliver now. It ignores the others, for example after a skip or a reset.
    pub eligible: usize,
    /// Whether the counts are incomplete, because the scope is large or a retry log is unavailable.
    pub truncated: bool,
    /// Dead letters of the group and topic that are not included, because the dead-letter topic has not accepted them yet.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub dead_letters_pending: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RedriveList {
    pub redrives: Vec<Redrive>,
}

/// The body of `dead-letters:correct`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CorrectionRequest<'a> {
    /// The source topic.
    pub topic: String,
    /// A former dead-letter topic of the group, to read instead of the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<String>,
    pub dead_letter_partition: u32,
    pub dead_letter_offset: u64,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub payload: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub payload_base64: Field<'a>,
}

/// The body of a request without parameters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct EmptyRequest {}

listing!(DeadLetterList, dead_letters: DeadLetter, next_page_token);
listing!(RedriveList, redrives: Redrive);
