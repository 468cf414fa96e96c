//! The results of a listing.

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The path, relative to the prefix of the store.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The time of the write by the store's clock, in milliseconds since the Unix epoch.
    pub modified_ms: i64,
}

/// A page of a listing.
pub(crate) struct Page {
    pub prefix: String,
    /// Only greater paths are listed.
    pub after: String,
    pub limit: usize,
    pub objects: Vec<ObjectInfo>,
}

impl Page {
    pub fn new(prefix: &str, after: Option<&str>, limit: usize) -> Self {
        Self {
            prefix: String::from(prefix),
            after: String::from(after.unwrap_or_default()),
            limit,
            objects: Vec::new(),
        }
    }
}
