//! Read-only operations that a partition's leader evaluates from memory.
//!
//! One row of the table at the end of this file defines a query completely: its
//! [`QueryOperation`], its encoding between brokers and its evaluation. The core checks
//! leadership and the leases first.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::Replica;
use crate::ids::PartitionId;
use crate::producer::ActiveProducer;
use crate::tenant::TopicAccess;
use crate::time::Monotonic;

/// A [`Query`] of one partition, paired with its own response type.
pub trait QueryOperation {
    /// The result of the query.
    type Response;

    /// The kind of the query.
    const QUERY: Query;

    /// The target partition.
    fn partition(&self) -> PartitionId;

    /// Unwraps the response, or returns `None` if it belongs to another kind of query.
    fn from_response(response: QueryResponse) -> Option<Self::Response>;
}

macro_rules! queries {
    ($(
        $(#[$doc:meta])*
        $name:ident = $number:tt => $response:ty, $access:ident, |$leader:ident $(, $now:ident)?| $body:expr;
    )*) => {
        /// The kind of a query.
        #[derive(Clone, Copy, Debug, Encode, Decode)]
        pub enum Query {
            $($(#[$doc])* #[n($number)] $name,)*
        }

        /// The response to the [`Query`] of the same name.
        #[derive(Clone, Debug, Encode, Decode)]
        pub enum QueryResponse {
            $($(#[$doc])* #[n($number)] $name(#[n(0)] $response),)*
        }

        impl Query {
            /// The access to the topic that the caller must have.
            pub const fn access(self) -> TopicAccess {
                match self {
                    $(Self::$name => TopicAccess::$access,)*
                }
            }

            pub(crate) fn evaluate(self, leader: &Replica, now: Monotonic) -> QueryResponse {
                match self {
                    $(Self::$name => {
                        let $leader = leader;
                        $(let $now = now;)?
                        QueryResponse::$name($body)
                    })*
                }
            }
        }

        $(
            $(#[$doc])*
            #[derive(Debug)]
            pub struct $name(pub PartitionId);

            impl QueryOperation for $name {
                type Response = $response;

                const QUERY: Query = Query::$name;

                fn partition(&self) -> PartitionId {
                    self.0
                }

                fn from_response(response: QueryResponse) -> Option<$response> {
                    match response {
                        QueryResponse::$name(response) => Some(response),
                        _ => None,
                    }
                }
            }
        )*
    };
}

// The numbers are part of the peer protocol, and are never changed or reused.
queries! {
    /// All tracked producers, ordered by id (KIP-664).
    DescribeProducers = 0 => Vec<ActiveProducer>, Read,
        |leader| leader.producers().active().collect();
    /// The transactions that have no marker yet, ordered by producer id (KIP-664).
    DescribeOpenTransactions = 1 => Vec<crate::producer::OpenTransaction>, Read,
        |leader| leader.producers().transactions().open().collect();
    /// The hot keys of the last measurement window, the hottest first.
    DescribeHotKeys = 2 => Vec<crate::load::HotKey>, Read,
        |leader| leader.store.meter.hot_keys().to_vec();
    /// The offsets and the mirrored source, or `None` until the leader knows its high watermark.
    DescribeMirror = 3 => Option<super::mirror::MirrorPosition>, Describe,
        |leader| leader.mirror_position();
    /// The latest publish that was rejected for its partitioner.
    DescribeConflict = 4 => Option<crate::metadata::placement::RecentConflict>, Describe,
        |leader| leader.recent_conflict;
    /// Where clients have recently started to read, oldest first.
    DescribeReaders = 5 => super::readers::RecentStarts, Read,
        |leader, now| leader.readers.starts(leader.store.log_start(), now);
}
