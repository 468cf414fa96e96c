//! Serves a connection on which another broker forwards requests.
//!
//! Invariant: a request on behalf of a client passes through the service layer, with the client's principal.

mod service;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use corelog_engine::ids::CoreIndex;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{RequestId, RequestResult};
use corelog_engine::tenant::Principal;
use corelog_net::peer::forward::{self, ForwardedRequest, ForwardedResponse};
use corelog_runtime::channel::{Sender, bounded};
use corelog_runtime::{Stream, spawn_local, tenants};
use futures_lite::FutureExt;

use crate::forwarding::{QUEUED_FRAMES_MAX, with_queued};
use crate::links::read_frame;
use crate::service::{Routing, Service};
use crate::shard::Shard;

/// Serves requests forwarded by another broker until the connection closes.
///
/// # Errors
/// Always returns the error that closed the connection.
pub async fn serve(shard: &Rc<Shard>, stream: &Stream) -> io::Result<()> {
    let (responses, response_queue) = bounded::<Bytes>(QUEUED_FRAMES_MAX);
    let writer = stream.clone();
    let write_task = spawn_local(async move {
        while let Ok(frame) = response_queue.recv().await {
            let mut frames = with_queued(frame, &response_queue);
            if writer.write_all_parts(&mut frames).await.is_err() {
                return;
            }
        }
    });
    // Maps the remote core's request IDs to the local cores and IDs.
    let local_ids: Rc<RefCell<HashMap<RequestId, (CoreIndex, RequestId)>>> = Rc::default();
    let mut received = BytesMut::new();
    let anonymous = Service::new(shard, Principal::anonymous(), Routing::Broker);
    let close_error = loop {
        tenants::yield_if_due().await;
        let frame = match read_frame(&shard.pools, stream, &mut received).await {
            Ok(frame) => frame,
            Err(error) => break error,
        };
        let (id, request, service) = match forward::decode_request(&frame, shard.now().monotonic) {
            Ok(ForwardedRequest::CompleteEarly(id)) => {
                let local_id = local_ids.borrow().get(&id).copied();
                local_id
                    .into_iter()
                    .for_each(|(core, local_id)| shard.complete_early(core, local_id));
                continue;
            }
            Ok(ForwardedRequest::Request(id, request)) => (id, request, Some(anonymous.clone())),
            Ok(ForwardedRequest::Internal(id, request)) => (id, request, None),
            Ok(ForwardedRequest::Authenticated(id, request, principal)) => (
                id,
                request,
                Some(Service::new(shard, principal, Routing::Broker)),
            ),
            Ok(ForwardedRequest::Fenced(id, request, principal, fence)) => {
                let service = Service::new(shard, principal, Routing::Broker);
                (id, request, Some(service.with_fence(fence)))
            }
            // The connection carries the requests of all tenants, so only this one fails.
            Err(error) => {
                let Some(id) = forward::request_id(&frame) else {
                    break io::Error::other(error);
                };
                tracing::warn!(%error, "rejected a forwarded request");
                respond(&responses, id, Err(Rejection::InvalidRequest)).await;
                continue;
            }
        };
        let (local_id, pending) = match service {
            Some(service) => {
                let (id, pending) = service.serve_forwarded(*request);
                (id, pending.boxed_local())
            }
            None => {
                let pending = shard.relay(*request);
                (
                    Some((pending.owner().core, pending.id())),
                    pending.boxed_local(),
                )
            }
        };
        local_ids
            .borrow_mut()
            .extend(local_id.map(|local_id| (id, local_id)));
        let responses = responses.clone();
        let local_ids = Rc::clone(&local_ids);
        spawn_local(async move {
            let result = pending.await;
            local_ids.borrow_mut().remove(&id);
            respond(&responses, id, result).await;
        })
        .detach();
    };
    // A waiting share fetch would otherwise lease messages that cannot be sent.
    for (core, local_id) in local_ids.take().into_values() {
        shard.complete_early(core, local_id);
    }
    write_task.cancel().await;
    Err(close_error)
}

/// Queues the response to a request, unless the connection has closed.
async fn respond(responses: &Sender<Bytes>, id: RequestId, result: RequestResult) {
    let frame = forward::encode_response(&ForwardedResponse { id, result }).or_else(|error| {
        // The response is too large. Without another one, the sender would wait until the connection closes.
        tracing::error!(%error, "failed to encode the response to a forwarded request");
        let result = Err(Rejection::RequestTimedOut);
        forward::encode_response(&ForwardedResponse { id, result })
    });
    if let Ok(frame) = frame {
        drop(responses.send(frame).await);
    }
}
