//! The conclusions that the canary draws about messages. `docs/canary.md` defines them.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    Verified,
    UnknownStored,
    UnknownNotStored,
    Expired,
    Evicted,
    Missing,
    Corrupt,
    Deleted,
    Skipped,
    ResultLost,
    CommitLost,
    StoredTwice,
    StoredAfterFailure,
    Redelivered,
    Reordered,
}

/// A guarantee that does not hold.
pub struct Violation {
    /// One of [`Finding::VIOLATIONS`].
    pub kind: &'static str,
    /// What happened to the affected messages.
    pub description: &'static str,
}

impl Finding {
    /// The kinds that [`Finding::violation`] returns.
    pub const VIOLATIONS: [&str; 3] = ["loss", "duplicate", "order"];

    /// The guarantee that the finding violates, if any.
    pub fn violation(self) -> Option<Violation> {
        let (kind, description) = match self {
            Self::Missing => ("loss", "missing from the log"),
            Self::Corrupt => ("loss", "in a corrupt batch"),
            Self::Deleted => ("loss", "deleted before the retention time"),
            Self::Skipped => ("loss", "skipped by the group"),
            Self::ResultLost => ("loss", "committed, but the result is gone"),
            Self::CommitLost => ("loss", "the group lost a committed offset"),
            Self::StoredTwice => ("duplicate", "stored twice"),
            Self::StoredAfterFailure => ("duplicate", "stored although the publish failed"),
            Self::Reordered => ("order", "stored out of order"),
            Self::Verified
            | Self::UnknownStored
            | Self::UnknownNotStored
            | Self::Expired
            | Self::Evicted
            | Self::Redelivered => return None,
        };
        Some(Violation { kind, description })
    }
}
