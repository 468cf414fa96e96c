//! The events, commands and effects of the controller.

use alloc::string::String;
use alloc::vec::Vec;

use minicbor::{Decode, Decoder, Encode, decode};

use crate::ids::{BrokerId, CoreIndex, IncarnationId, LogId, Offset, PartitionId, TopicId};
use crate::load::{ClusterLoad, ClusterSizes};
use crate::metadata::MetadataRecord;
use crate::partition::protocol::{ControlRequest, ReplicaReport};
use crate::rejection::DetailedRejection;
use crate::vitals::ClusterVitals;

/// An input to [`Controller::step`](super::Controller::step).
#[derive(Debug)]
pub enum ControllerEvent {
    /// This broker gained (`true`) or lost (`false`) leadership of the consensus group.
    LeadershipChanged(bool),
    /// The next record of the metadata log. Records must arrive in order and without gaps.
    Metadata(MetadataRecord),
    /// A heartbeat, which renews the broker's session.
    Heartbeat {
        /// The broker.
        broker: BrokerId,
        /// The incarnation that sent the heartbeat.
        incarnation: IncarnationId,
    },
    /// The connection to a broker closed, and its host confirmed that the process has exited.
    ProcessExited {
        /// The broker.
        broker: BrokerId,
        /// The incarnation that exited.
        incarnation: IncarnationId,
    },
    /// A report from a replica.
    Replica {
        /// The partition.
        partition: PartitionId,
        /// The log id of the reporting replica.
        log_id: LogId,
        /// The report.
        report: ReplicaReport,
    },
    /// An admin command.
    Command {
        /// A correlation id chosen by the caller.
        id: u64,
        /// The command.
        command: AdminCommand,
    },
    /// The current load reports. They replace all earlier ones.
    Load(ClusterLoad),
    /// The sizes of all logs, at the interval from [`Controller::log_sizes_interval_ms`](super::Controller::log_sizes_interval_ms).
    LogSizes(ClusterSizes),
    /// The current vitals of the brokers, about twice a second. A standby needs them too.
    Vitals(ClusterVitals),
    /// The deadline from [`Controller::next_wake`](super::Controller::next_wake) has passed.
    Tick,
}

/// An operator's command to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AdminCommand {
    /// Transfers the leadership of a partition.
    #[n(0)]
    MoveLeader {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The new leader.
        #[n(1)]
        to: BrokerId,
    },
    /// Moves a replica to another broker.
    #[n(1)]
    MoveReplica {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The source broker.
        #[n(1)]
        from: BrokerId,
        /// The target broker.
        #[n(2)]
        to: BrokerId,
    },
    /// Adds a replica to a partition.
    #[n(2)]
    AddReplica {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The target broker. Its zone must not have a replica of the partition, unless all zones have one.
        #[n(1)]
        to: BrokerId,
    },
    /// Adds, moves, removes and reorders replicas until the partition has exactly these.
    #[n(3)]
    Reassign {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The target brokers, the preferred leader first.
        #[n(1)]
        replicas: Vec<BrokerId>,
        /// Whether the topic's default durability becomes `one-disk`. That happens only if the reassignment starts.
        #[cbor(n(2), skip_if = "crate::encoding::is_false")]
        lowers_durability: bool,
    },
    /// Cancels pending replica removals, and moves whose new replica is still a learner.
    #[n(4)]
    CancelMoves {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
    },
    /// Avoids a broker for new replicas and leaders, or ends that.
    #[n(5)]
    Cordon {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// `false` cancels the cordon.
        #[n(1)]
        cordoned: bool,
    },
    /// Moves all replicas off a broker.
    #[n(6)]
    Decommission(#[n(0)] BrokerId),
    /// Lets a broker keep its remaining replicas, and receive new ones.
    #[n(9)]
    CancelDecommission(#[n(0)] BrokerId),
    /// Restores a partition that lost its quorum from the surviving replicas. May lose records.
    #[n(7)]
    UnsafeRecover {
        /// The partition.
        #[n(0)]
        partition: PartitionId,
        /// The brokers whose replicas are kept. The brokers of all other voters must be down.
        #[n(1)]
        survivors: Vec<BrokerId>,
        /// The first offset that may be lost: the largest high watermark among the survivors.
        #[cbor(n(2), decode_with = "unchecked_offset")]
        accept_loss_from: Offset,
    },
    /// Sets a broker's pool label. The controller then moves replicas to match their tenants' pools.
    #[n(8)]
    SetPool {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// The pool, or `None` to share the broker among the tenants without one.
        #[n(1)]
        pool: Option<String>,
    },
    /// Moves all leaders off a broker and keeps them away, or lets them return.
    #[n(20)]
    Drain {
        /// The broker.
        #[n(0)]
        broker: BrokerId,
        /// `false` cancels the drain.
        #[n(1)]
        drained: bool,
    },
    /// Moves replicas until the brokers of each zone and pool are even.
    #[n(35)]
    Rebalance,
    /// Withdraws the unfinished moves of a rebalance, and suspends automatic ones until [`Self::Rebalance`].
    #[n(36)]
    CancelRebalance,
    /// Lets the controller move the replicas of a partition again that an operator has placed.
    #[n(38)]
    Unpin(#[n(0)] PartitionId),
    /// Adds replicas to all partitions of a topic.
    #[n(37)]
    RaiseReplication {
        /// The topic.
        #[n(0)]
        topic: TopicId,
        /// The new replication factor.
        #[n(1)]
        factor: u8,
    },
}

/// Leaves the range check to the controller, which can report the error to the operator.
fn unchecked_offset<C>(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Offset, decode::Error> {
    decoder.u64().map(Offset)
}

/// An output of [`Controller::step`](super::Controller::step), which the caller performs.
#[derive(Debug)]
pub enum ControllerEffect {
    /// Appends the records to the metadata log as one entry. The proposal may be lost or delayed,
    /// in which case the controller checks the image and proposes again.
    Propose(Vec<MetadataRecord>),
    /// Sends a request to a replica.
    SendRequest {
        /// The replica's broker.
        broker: BrokerId,
        /// The core that owns the replica.
        core: CoreIndex,
        /// The partition.
        partition: PartitionId,
        /// The request.
        request: ControlRequest,
    },
    /// Responds to an admin command. Success means that the command is in the metadata, although
    /// replica moves may still be running. A leader move succeeds only once the target leads.
    Respond {
        /// The command's correlation id.
        id: u64,
        /// The outcome.
        result: Result<(), DetailedRejection>,
    },
}
