//! Checks the size of a request before it is decoded (`docs/limits.md`).
//!
//! An entry of one byte can take hundreds in its decoded form, in its handler and in its result. The
//! entries of a request therefore reserve memory in addition to its frame.

use bytes::Bytes;

use corelog_wire::frame::encode_any_response;
use corelog_wire::rejection::reject;
use corelog_wire::schema::{Measurement, measure};
use corelog_wire::{ApiKey, DecodeError, Limit, NAME_BYTES_MAX};

use super::response_queue::ResponseQueue;
use crate::counters::AdmissionRejection;
use crate::kafka::call::{Call, Disconnect, ResponseAction};
use crate::reservation::{Pool, Reservation};
use crate::service::IN_FLIGHT_REQUESTS_MAX;

/// The memory that is reserved for each entry, in bytes.
const ENTRY_BYTES: usize = 512;

/// The additional memory of an entry while it is a request of its own to a core, in bytes.
const IN_FLIGHT_BYTES: usize = 2 << 10;

/// How often the group id of an offset is copied on its way to the log.
const GROUP_ID_COPIES: usize = 10;

/// The most memory that these copies can take, in bytes, because a coordinator limits the size of an append.
const GROUP_ID_COPIES_BYTES_MAX: usize = 64 << 20;

/// A request whose entries take at most this many bytes never waits for their memory.
const UNRESERVED_BYTES_MAX: usize = 128 << 10;

/// A request whose entries take more than the budget divided by this number waits for the earlier responses of
/// its connection.
const PIPELINED_DIVISOR: usize = 64;

/// The most entries that a request may have.
pub(super) fn entries_max(call: &Call) -> usize {
    call.shard.settings().resources.memory_bytes / ENTRY_BYTES
}

/// Counts the entries of a request, and finds a limit that it exceeds.
pub(super) fn check(call: &Call, api: ApiKey, body: &Bytes) -> Result<Measurement, DecodeError> {
    measure(api, call.version, body.clone(), entries_max(call))
}

/// The memory that the entries of a request must reserve, in bytes, if they are not few.
#[inline(always)]
pub(super) fn entry_bytes(api: ApiKey, size: &Measurement) -> Option<usize> {
    let mut bytes = size.entries * ENTRY_BYTES;
    if fans_out(api) {
        bytes += size.entries.min(IN_FLIGHT_REQUESTS_MAX) * IN_FLIGHT_BYTES;
    }
    if let ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit | ApiKey::OffsetDelete = api {
        let copies_bytes = size.entries * GROUP_ID_COPIES * size.group_id_bytes.min(NAME_BYTES_MAX);
        bytes += copies_bytes.min(GROUP_ID_COPIES_BYTES_MAX);
    }
    (bytes > UNRESERVED_BYTES_MAX).then_some(bytes)
}

/// Waits for the result of [`entry_bytes`].
pub(super) async fn reserve_entries(
    call: &mut Call,
    api: ApiKey,
    bytes: usize,
    queue: &ResponseQueue,
) -> Box<Reservation> {
    let pool = match api {
        ApiKey::Fetch | ApiKey::ShareFetch => Pool::FetchEntries,
        _ => Pool::Entries,
    };
    // Behind a response that the client does not read, the memory would stay reserved until the write times out.
    if bytes > call.shard.settings().resources.memory_bytes / PIPELINED_DIVISOR {
        queue.drained().await;
    }
    call.covered_bytes += bytes;
    Box::new(call.shard.pools.reserve(pool, bytes).await)
}

/// Whether the handler sends one request to a core for each entry.
const fn fans_out(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::ListOffsets
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::DeleteRecords
            | ApiKey::OffsetCommit
            | ApiKey::DeleteGroups
            | ApiKey::DescribeShareGroupOffsets
            | ApiKey::AlterShareGroupOffsets
    )
}

/// Rejects a request that exceeds `limit`.
pub(super) fn respond(call: &Call, api: ApiKey, body: Bytes, limit: Limit) -> ResponseAction {
    let reason = AdmissionRejection::RequestLimit(limit.label());
    call.shard.counters.record_rejection(reason);
    tracing::warn!(
        peer = %call.peer,
        tenant = call.service.principal().tenant,
        api = api.name(),
        limit = limit.label(),
        reason = %limit,
        "rejected a Kafka request that exceeds a limit (see docs/limits.md)"
    );
    // Encoding fails if the response must repeat a string that is too long for the protocol.
    let encoded = reject(api, call.version, body, limit).and_then(|response| {
        encode_any_response(call.correlation_id, call.version, &response).ok()
    });
    match encoded {
        Some(encoded) => ResponseAction::Send(encoded, None),
        None => ResponseAction::Close(Disconnect::Limit(limit.into())),
    }
}
