//! The bodies of `/v1/store`, which need no conversion.

pub use corelog_api::store::{
    AbortRestoreRequest, FindingKind, RestoredTopic, StoreCheckRequest as CheckBody, StoreFinding,
    StoreProgress, StoreRestoreRequest as RestoreBody, StoredTopic, StoredTopicList,
};
