//! The futures for requests sent to the core that owns a partition.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use corelog_engine::ids::{BrokerId, CoreIndex};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupResult, RequestId, RequestResult, Response};
use corelog_runtime::channel::{LocalReplyReceiver, ReplyReceiver};

use super::Shard;
use crate::mesh::Owner;

pub(super) enum ResponseState {
    Local(LocalReplyReceiver<RequestResult>),
    Remote(ReplyReceiver<RequestResult>),
    /// A publish on another core, which may have appended it even if it exits without a response.
    Publishing(ReplyReceiver<RequestResult>),
    /// A group of publishes that another broker has forwarded.
    Group(PendingGroup),
    Rejected(Rejection),
    Completed,
}

/// Resolves to the response to a request. Dropping it completes a waiting fetch early.
pub struct PendingResponse {
    pub(super) shard: Option<Rc<Shard>>,
    pub(super) owner: Owner,
    pub(super) id: RequestId,
    pub(super) state: ResponseState,
}

impl std::fmt::Debug for PendingResponse {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "PendingResponse({:?} from {:?})",
            self.id, self.owner
        )
    }
}

impl PendingResponse {
    /// Creates the response to a request that was rejected before it was sent.
    pub fn rejected(rejection: Rejection) -> Self {
        Self {
            shard: None,
            owner: Owner {
                broker: BrokerId::ZERO,
                core: CoreIndex::ZERO,
            },
            id: RequestId(0),
            state: ResponseState::Rejected(rejection),
        }
    }

    /// Creates the future for a request forwarded to another broker.
    pub(super) fn forwarded(
        shard: Rc<Shard>,
        owner: Owner,
        id: RequestId,
        receiver: LocalReplyReceiver<RequestResult>,
    ) -> Self {
        Self {
            shard: Some(shard),
            owner,
            id,
            state: ResponseState::Local(receiver),
        }
    }

    /// The rejection, if the request was never sent.
    pub fn rejection(&self) -> Option<Rejection> {
        match self.state {
            ResponseState::Rejected(rejection) => Some(rejection),
            _ => None,
        }
    }

    /// The request ID.
    pub fn id(&self) -> RequestId {
        self.id
    }

    /// The broker and core that the request was sent to.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Makes a waiting fetch respond immediately with the available records.
    pub fn complete_early(&self) {
        if let Some(shard) = &self.shard
            && matches!(
                self.state,
                ResponseState::Local(_) | ResponseState::Remote(_)
            )
        {
            if self.owner.broker == shard.settings().broker {
                shard.complete_early(self.owner.core, self.id);
            } else {
                shard.forwarder.complete_early(self.owner, self.id);
            }
        }
    }
}

impl Future for PendingResponse {
    type Output = RequestResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<RequestResult> {
        let polled = match &mut self.state {
            ResponseState::Local(receiver) => Pin::new(receiver).poll(context),
            ResponseState::Remote(receiver) => Pin::new(receiver).poll(context),
            ResponseState::Publishing(receiver) => Pin::new(receiver)
                .poll(context)
                .map(|response| Ok(response.unwrap_or(Err(Rejection::RequestTimedOut)))),
            ResponseState::Group(group) => Pin::new(group)
                .poll(context)
                .map(|result| Ok(result.map(Response::PublishResults))),
            ResponseState::Rejected(rejection) => return Poll::Ready(Err(*rejection)),
            ResponseState::Completed => return Poll::Ready(Err(Rejection::NotLeader)),
        };
        match polled {
            Poll::Pending => Poll::Pending,
            Poll::Ready(response) => {
                self.state = ResponseState::Completed;
                Poll::Ready(response.unwrap_or(Err(Rejection::NotLeader)))
            }
        }
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        self.complete_early();
    }
}

/// Resolves to the results of a group of publishes.
#[derive(Debug)]
pub enum PendingGroup {
    /// The group is on this core.
    Local(LocalReplyReceiver<GroupResult>),
    /// The group is on another core of this broker.
    Remote(ReplyReceiver<GroupResult>),
    /// The group is on another broker.
    Forwarded(Box<PendingResponse>),
}

impl Future for PendingGroup {
    type Output = GroupResult;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<GroupResult> {
        Poll::Ready(match &mut *self {
            Self::Local(receiver) => {
                ready!(Pin::new(receiver).poll(context)).unwrap_or(Err(Rejection::NotLeader))
            }
            // A core may have appended the publishes even if it exits without a response.
            Self::Remote(receiver) => {
                ready!(Pin::new(receiver).poll(context)).unwrap_or(Err(Rejection::RequestTimedOut))
            }
            Self::Forwarded(response) => {
                ready!(Pin::new(response).poll(context)).and_then(|response| match response {
                    Response::PublishResults(results) => Ok(results),
                    Response::Published(published) => Ok(vec![Ok(published)]),
                    // If a faulty peer has sent another response, the outcome is unknown.
                    _ => Err(Rejection::RequestTimedOut),
                })
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use corelog_runtime::channel::reply;
    use futures_lite::future::block_on;

    use super::*;

    #[test]
    fn publish_without_a_response_has_an_unknown_outcome() {
        let (sender, receiver) = reply();
        drop(sender);
        let mut pending = PendingResponse::rejected(Rejection::NotLeader);
        pending.state = ResponseState::Publishing(receiver);
        assert_eq!(block_on(pending).err(), Some(Rejection::RequestTimedOut));
    }
}
