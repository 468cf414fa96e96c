//! The rows of the fault matrix.

use serde::Serialize;

/// What a row injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    CrashBeforeReplication,
    CrashAfterCommit,
    CrashBeforeResponse,
    ZoneLoss,
    NetworkPartition,
    FullDisk,
    StaleLeader,
    SickBroker,
    RollingRestart,
    ScaleOut,
    HotKey,
    TriplePeak,
    ConsumerCrash { has_committed: bool },
    StaleCommit,
    PoisonMessage,
    FailedPublish,
    ObjectReadFailure,
    Redrive,
}

/// What a fault applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A broker that leads the row's partitions and groups. It is killed, and loses its latest counts.
    KilledLeader,
    /// Such a broker, which keeps running.
    Leader,
    /// A broker that is restarted right after a scrape.
    RestartedBroker,
    /// The set of brokers.
    Membership,
    /// The load, the clients or the object store.
    Clients,
}

/// A row of the fault matrix.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The name for `--row`.
    pub name: &'static str,
    /// How the fault is injected.
    pub injection: &'static str,
    #[serde(skip)]
    pub(super) fault: Fault,
    #[serde(skip)]
    pub(super) target: Target,
}

/// All rows, in the order in which they run.
pub static ROWS: [Row; 19] = [
    Row {
        name: "crash-before-replication",
        injection: "A proxy holds the leader's appends to its followers. Once it has appended a batch, it gets SIGKILL.",
        fault: Fault::CrashBeforeReplication,
        target: Target::KilledLeader,
    },
    Row {
        name: "crash-after-commit",
        injection: "A proxy holds the followers' acknowledgments. Once a majority has a batch, the leader gets SIGKILL.",
        fault: Fault::CrashAfterCommit,
        target: Target::KilledLeader,
    },
    Row {
        name: "crash-before-response",
        injection: "A proxy holds the leader's responses. Once its high watermark has advanced, it gets SIGKILL.",
        fault: Fault::CrashBeforeResponse,
        target: Target::KilledLeader,
    },
    Row {
        name: "zone-loss",
        injection: "The only broker of a zone gets SIGKILL, and a proxy keeps its connections open and silent.",
        fault: Fault::ZoneLoss,
        target: Target::KilledLeader,
    },
    Row {
        name: "network-partition",
        injection: "A proxy holds all traffic between the leader and the other brokers. Clients still reach it.",
        fault: Fault::NetworkPartition,
        target: Target::Leader,
    },
    Row {
        name: "full-disk",
        injection: "A broker restarts with disk_full_free_bytes above the size of its disk. As root, it then leads on a volume that is filled until writes fail.",
        fault: Fault::FullDisk,
        target: Target::RestartedBroker,
    },
    Row {
        name: "stale-leader",
        injection: "The leader gets SIGSTOP. After the failover it gets SIGCONT and a publish, at first without contact to its peers.",
        fault: Fault::StaleLeader,
        target: Target::Leader,
    },
    Row {
        name: "sick-broker",
        injection: "SIGSTOP and SIGCONT let the leader run for 100 of every 400 ms.",
        fault: Fault::SickBroker,
        target: Target::Leader,
    },
    Row {
        name: "rolling-restart",
        injection: "Each broker in turn gets SIGTERM and is started again, the leader first.",
        fault: Fault::RollingRestart,
        target: Target::KilledLeader,
    },
    Row {
        name: "hot-key",
        injection: "Nine of ten records have the same key.",
        fault: Fault::HotKey,
        target: Target::Clients,
    },
    Row {
        name: "triple-peak",
        injection: "The producers triple their rate.",
        fault: Fault::TriplePeak,
        target: Target::Clients,
    },
    Row {
        name: "consumer-crash-before-commit",
        injection: "A share worker and a group member abandon their messages before their business commit.",
        fault: Fault::ConsumerCrash {
            has_committed: false,
        },
        target: Target::Clients,
    },
    Row {
        name: "consumer-crash-after-commit",
        injection: "A share worker and a group member abandon their messages after their business commit.",
        fault: Fault::ConsumerCrash {
            has_committed: true,
        },
        target: Target::Clients,
    },
    Row {
        name: "stale-commit",
        injection: "Former members and generations commit while a new member waits for its partition, and afterward.",
        fault: Fault::StaleCommit,
        target: Target::Clients,
    },
    Row {
        name: "poison-message",
        injection: "A worker fails one message until it is dead-lettered. The message is then skipped.",
        fault: Fault::PoisonMessage,
        target: Target::Clients,
    },
    Row {
        name: "upload-without-publish",
        injection: "A payload is uploaded, and its publish is rejected for an invalid timestamp.",
        fault: Fault::FailedPublish,
        target: Target::Clients,
    },
    Row {
        name: "object-read-failure",
        injection: "The file of a large payload is moved out of the object store, and later moved back.",
        fault: Fault::ObjectReadFailure,
        target: Target::Clients,
    },
    Row {
        name: "redrive",
        injection: "A dead letter that blocks its key is redriven twice to a repaired worker.",
        fault: Fault::Redrive,
        target: Target::Clients,
    },
    Row {
        name: "scale-out",
        injection: "A second broker joins each zone, a rebalance fills the three, and they are decommissioned again.",
        fault: Fault::ScaleOut,
        target: Target::Membership,
    },
];

impl Row {
    /// Whether a soak can repeat the row without end. A scale-out leaves its brokers in the metadata.
    pub fn is_repeatable(&self) -> bool {
        self.fault != Fault::ScaleOut
    }
}
