//! Reads with the broker's authority, for the checks of a change that needs no Read access. No record may reach the client.

use std::time::Duration;

use bytes::Bytes;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::metadata::Isolation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Fetch, FetchPartition, Request, Response};
use corelog_runtime::timeout;

use crate::reservation::{Pool, Reservation};
use crate::service::Service;

/// How long a read waits for memory, and then for the object store, in milliseconds.
const READ_WAIT_MS: u64 = 2_000;

/// Reads at least one batch from `start`, or from the log start if that is later. Also returns a reservation of `bytes_max`.
pub(crate) async fn read_as_broker(
    service: &Service,
    partition: PartitionId,
    start: Offset,
    bytes_max: usize,
) -> Result<(Vec<Bytes>, Reservation), Rejection> {
    let reserve = service.shard.pools.reserve(Pool::Responses, bytes_max);
    let reserved = timeout(Duration::from_millis(READ_WAIT_MS), reserve).await;
    let reservation = reserved.ok_or(Rejection::Overloaded)?;
    let fetch = Fetch {
        partitions: vec![FetchPartition {
            partition,
            offset: start,
            bytes_max,
            leader_epoch: None,
            last_fetched_epoch: None,
            skips_deleted: true,
        }],
        bytes_min: 1,
        bytes_max,
        wait_until: service.shard.now().monotonic.plus_ms(READ_WAIT_MS),
        client_zone: None,
        isolation: Isolation::ReadUncommitted,
        reader: None,
        watcher: None,
        session: None,
    };
    let response = service.send_as_broker(partition, Request::Fetch(fetch));
    let Response::Fetched(mut parts) = response.await? else {
        return Err(Rejection::NotLeader);
    };
    let part = parts.pop().ok_or(Rejection::NotLeader)?;
    let regions = part.result.map_err(|error| error.rejection)?.batches;
    if regions.is_empty() {
        return Err(Rejection::RequestTimedOut);
    }
    Ok((regions, reservation))
}
