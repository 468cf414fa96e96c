//! The requests of the catalog to the leaders of other partitions.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::ReferenceBounds;
use crate::partition::operation::{Fetch, FetchedPartition};
use crate::rejection::Rejection;
use crate::share::{ShareAction, ShareResponse};

/// A question about the references that a log may still have.
#[derive(Debug)]
pub(crate) enum CatalogCall {
    /// Reads the pinned offsets of a compacted partition.
    Fetch(Fetch),
    ReferenceBounds,
    /// Asks a retry log which messages it holds.
    Share(ShareAction),
}

/// The response to a [`CatalogCall`].
#[derive(Debug)]
pub(crate) enum CallResponse {
    Fetched(Vec<FetchedPartition>),
    ReferenceBounds(ReferenceBounds),
    Share(Box<ShareResponse>),
}

pub(super) type CallResult = Result<CallResponse, Rejection>;
