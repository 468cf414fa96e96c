//! The bodies of `/v1/store`, which need no conversion.

pub use corelog_api::store::{
    FindingKind, RestoredTopic, StoreCheckRequest as CheckBody, StoreFinding, StoreProgress,
    StoreRestoreRequest as RestoreBody, StoredTopic, StoredTopicList,
};
