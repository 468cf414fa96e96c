//! Conversions between the enums of the API and those of the engine.

use corelog_api::{
    Open, acls, dead_letters, groups, messages, problem, share, tenants, topics, transactions,
    users,
};
use corelog_engine::transaction::{Outcome, TransactionState};
use corelog_engine::{metadata, rejection, request, tenant};

/// An enum in a request.
pub trait ToEngine {
    /// The engine's enum.
    type Engine;

    /// Converts the value.
    fn to_engine(self) -> Self::Engine;
}

/// An enum of the engine that responses contain.
pub(super) trait ToApi {
    type Api;

    fn to_api(self) -> Open<Self::Api>;
}

/// Implements both conversions for enums with the same variants.
macro_rules! same_variants {
    ($($api:ty = $engine:ty { $($variant:ident),* })*) => {$(
        impl ToEngine for $api {
            type Engine = $engine;

            fn to_engine(self) -> $engine {
                match self { $(Self::$variant => <$engine>::$variant),* }
            }
        }

        impl ToApi for $engine {
            type Api = $api;

            fn to_api(self) -> Open<$api> {
                Open::Known(match self { $(Self::$variant => <$api>::$variant),* })
            }
        }
    )*};
}

same_variants! {
    groups::OrderSource = metadata::order::OrderSource { Group, Topic, Default }
    acls::AclOperation = tenant::AclOperation {
        All, Read, Write, Create, Delete, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs,
        IdempotentWrite
    }
    acls::PatternType = tenant::PatternType { Literal, Prefixed }
    acls::Permission = tenant::Permission { Allow, Deny }
    acls::ResourceType = tenant::ResourceType { Topic, Group, Cluster, TransactionalId }
    dead_letters::DeadLetterState = corelog_engine::share::DeadLetterState { Waiting, Redriven, Skipped, Discarded, Obsolete }
    groups::GroupType = metadata::GroupType { Classic, Consumer, Share }
    messages::Isolation = metadata::Isolation { ReadUncommitted, ReadCommitted }
    problem::Retry = rejection::Retry { Never, AfterRefresh, Later }
    share::ErrorClass = corelog_engine::share::ErrorClass { Transient, Permanent, LeaseExpired }
    share::KeyState = corelog_engine::share::KeyState { Retrying, Deferred, Redriven, Leased, DeadLettered, Delayed, Held, Lost }
    share::Stall = corelog_engine::share::Stall {
        Paused, FailedMessage, StateLimit, DeadLetterRate, DeadLetterTopic, Unreadable, Draining, Gap, Outage, OrderChange, DiskSpace
    }
    tenants::Priority = tenant::Priority { Low, Normal }
    topics::Durability = metadata::Durability { OneDisk, TwoBrokers, TwoZones }
    messages::MessageTransaction = corelog_engine::trace::Transaction { Committed, Aborted, Undecided }
    corelog_api::trace::TraceState = corelog_engine::trace::State {
        Unread, Delayed, Leased, Retrying, Blocked, DeadLettered, Redriven, Done, Skipped, Expired, Unknown
    }
    users::Role = tenant::Role { User, Admin, Operator, Monitor }
}

impl ToApi for request::GroupState {
    type Api = groups::GroupState;

    fn to_api(self) -> Open<groups::GroupState> {
        Open::Known(match self {
            Self::Empty => groups::GroupState::Empty,
            Self::PreparingRebalance => groups::GroupState::PreparingRebalance,
            Self::CompletingRebalance => groups::GroupState::CompletingRebalance,
            Self::Assigning => groups::GroupState::Assigning,
            Self::Reconciling => groups::GroupState::Reconciling,
            Self::Stable => groups::GroupState::Stable,
            // The API reports a group that does not exist with status 404.
            Self::Dead => return Open::Unknown(self.name().to_owned()),
        })
    }
}

impl ToApi for TransactionState {
    type Api = transactions::TransactionState;

    fn to_api(self) -> Open<transactions::TransactionState> {
        Open::Known(match self {
            Self::Empty => transactions::TransactionState::Empty,
            Self::Ongoing => transactions::TransactionState::Ongoing,
            Self::Prepare(Outcome::Commit) => transactions::TransactionState::PrepareCommit,
            Self::Prepare(Outcome::Abort) => transactions::TransactionState::PrepareAbort,
            Self::Complete(Outcome::Commit) => transactions::TransactionState::CompleteCommit,
            Self::Complete(Outcome::Abort) => transactions::TransactionState::CompleteAbort,
        })
    }
}
