//! The open transactions of a partition.

/// The transactional id whose coordinator will end an open transaction.
#[derive(Clone, Debug)]
pub enum TransactionOwner {
    /// An id that the principal may describe.
    Id(String),
    /// Any other id. Its partitions are hidden too, so it is assumed to own every open transaction of its producer.
    Hidden,
}

impl TransactionOwner {
    /// The id, unless it is hidden.
    pub fn id(&self) -> Option<&str> {
        match self {
            Self::Id(id) => Some(id),
            Self::Hidden => None,
        }
    }
}
