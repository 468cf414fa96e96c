//! Pages of listings that are ordered by partition and offset.

use corelog_engine::ids::{Offset, PartitionIndex};

/// A position in a topic. Positions are ordered by partition, then by offset.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, minicbor::Encode, minicbor::Decode,
)]
pub struct PagePosition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionIndex,
    /// The offset in that partition.
    #[n(1)]
    pub offset: Offset,
}

/// A validated request for a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositionPage {
    /// Where the page starts, unless it is the first.
    pub start: Option<PagePosition>,
    /// Maximum number of entries.
    pub size: usize,
}
