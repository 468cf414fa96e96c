//! What a change would give up. The request contains the body of another one, and therefore does not implement `Debug`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::open::Open;

/// The body of `changes:preview`, which is the request that would make the change.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PreviewChangeRequest {
    /// The method, in upper case.
    pub method: String,
    /// The percent-encoded path, with its query.
    pub path: String,
    /// The JSON body, if the request has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Object>))]
    pub body: Option<Value>,
}

/// What a change would delete, skip, stop protecting, revive, reorder or revoke.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChangePreview {
    /// Empty if the change needs no confirmation.
    pub consequences: Vec<Consequence>,
    /// The consequences as one text, for a person who must confirm them. Null if there are none.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub warning: Option<String>,
    /// Effects that give up nothing now, but that the person may not expect.
    pub notes: Vec<String>,
    /// The `If-Match` header with which the change fails unless the topic or the group is the one that was counted.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub if_match: Option<String>,
    /// The body to send instead, so that the change stops at the offsets that were counted.
    #[cfg_attr(feature = "openapi", schema(required, value_type = Option<Object>))]
    pub body: Option<Value>,
}

/// One thing that a change would give up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Consequence {
    #[cfg_attr(feature = "openapi", schema(value_type = ConsequenceKind))]
    pub kind: Open<ConsequenceKind>,
    /// A clause with the names, the counts and any remedy. It may refer to the one before it.
    pub text: String,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub topic: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub group: Option<String>,
    /// An upper bound of what the text counts first. Null if it is unknown.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub count: Option<u64>,
    /// Whether a script may continue after a warning. A person is still asked.
    pub is_advisory: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConsequenceKind {
    /// Messages, or the state of a group, are deleted.
    Delete,
    /// A group passes messages that it has not processed.
    Skip,
    /// Messages that are kept for a group can be deleted later.
    Unprotect,
    /// Messages that were given up are delivered.
    Revive,
    /// Later messages of a key can overtake earlier ones.
    Reorder,
    /// A login or a role is lost.
    Revoke,
}
