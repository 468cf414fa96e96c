//! The bodies of `/v1/store`, which need no conversion.

pub use corelog_api::store::{
    AbortRestoreRequest, FindingKind, RestoredTopic, StoreCheckRequest, StoreFinding,
    StoreProgress, StoreRestoreRequest, StoredTopic, StoredTopicList,
};
