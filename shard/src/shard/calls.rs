//! Performs the requests that retry logs send to partition leaders. They have no client, so they are not
//! authorized, but their CPU time and storage count toward the tenant of the target.

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::effect::{CallId, Event};
use corelog_engine::fairness::Share;
use corelog_engine::ids::PartitionId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestResult};
use corelog_runtime::{clock, spawn_local, tenants, timeout};
use futures_lite::future::yield_now;

use super::Shard;
use crate::forwarding::Origin;
use crate::mesh::Owner;
use crate::quotas::Meter;

/// Sends the request in a task, which passes the response to the engine. The engine limits the calls
/// of each retry log.
pub(super) fn spawn(shard: &Rc<Shard>, id: CallId, partition: PartitionId, request: Box<Request>) {
    let shard = Rc::clone(shard);
    spawn_local(async move {
        let share = shard.image(|image| image.share_of_topic(partition.topic));
        tenants::assign(share);
        // A cached read completes at once, so a scan would otherwise never enter the tenant's run queue.
        yield_now().await;
        let result = call(&shard, share, partition, *request).await;
        shard.step(Event::Response { id, result });
    })
    .detach();
}

async fn call(shard: &Rc<Shard>, share: Share, id: PartitionId, request: Request) -> RequestResult {
    let owner = shard.image(|image| {
        let partition = image
            .partition(id)
            .ok_or(Rejection::UnknownTopicOrPartition)?;
        let replica = image
            .active_leader(partition)
            .or(partition.replica_on(shard.context.settings.broker));
        replica
            .map(|replica| Owner {
                broker: replica.broker,
                core: replica.core,
            })
            .ok_or(Rejection::NotLeader)
    })?;
    if let Request::Publish(publish) = &request {
        let meter = Meter::new(&shard.quotas, share.tenant);
        let bytes = publish.batches.bytes().len();
        meter.admit_batch(bytes, bytes)?;
        meter.charge_stored(bytes);
    }
    let now = clock::monotonic();
    let limit = Duration::from_millis(request.response_deadline(now).ms_since(now));
    let response = shard.send_from(Origin::Broker(share.tenant), owner, request);
    timeout(limit, response)
        .await
        .unwrap_or(Err(Rejection::RequestTimedOut))
}
