//! Compares the kernel's io_uring support with the reactor's requirements.

use serde::Serialize;

use super::readings::Readings;

/// The result of creating an io_uring instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingProbe {
    /// Setup failed.
    Unavailable {
        /// The error message.
        error: String,
        /// Whether setup failed with a permission error.
        is_forbidden: bool,
    },
    /// Setup succeeded.
    Available {
        /// The `IORING_FEAT_*` flags.
        features: u32,
        /// The supported opcodes. Empty if the kernel cannot list them.
        operations: Vec<u8>,
    },
}

/// The io_uring support of the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum RingSupport {
    /// io_uring is unavailable.
    Unavailable {
        /// The error message.
        reason: String,
        /// Whether setup failed with a permission error.
        is_forbidden: bool,
        /// The sysctl `kernel.io_uring_disabled`, where it exists.
        disabled: Option<u8>,
        /// Whether the process's system calls are filtered.
        has_seccomp: Option<bool>,
    },
    /// io_uring is available.
    Available {
        /// The features that the kernel reports.
        features: Vec<&'static str>,
        /// Number of supported operations.
        operations: usize,
        /// Operations that the broker's reactor needs and the kernel lacks.
        missing: Vec<&'static str>,
    },
}

/// Feature names, indexed by bit position.
const FEATURES: [&str; 18] = [
    "single_mmap",
    "nodrop",
    "submit_stable",
    "rw_cur_pos",
    "cur_personality",
    "fast_poll",
    "poll_32bits",
    "sqpoll_nonfixed",
    "ext_arg",
    "native_workers",
    "rsrc_tags",
    "cqe_skip",
    "linked_file",
    "reg_reg_ring",
    "recvsend_bundle",
    "min_timeout",
    "rw_attr",
    "no_iowait",
];

/// The opcodes that the reactor uses.
const REQUIRED_OPERATIONS: [(u8, &str); 7] = [
    (3, "fsync"),
    (4, "read_fixed"),
    (5, "write_fixed"),
    (6, "poll_add"),
    (7, "poll_remove"),
    (22, "read"),
    (23, "write"),
];

impl RingSupport {
    /// Combines the probe result with the sysctl and seccomp state.
    pub fn from_probe(readings: &Readings, probe: RingProbe) -> Self {
        match probe {
            RingProbe::Unavailable {
                error,
                is_forbidden,
            } => Self::Unavailable {
                reason: error,
                is_forbidden,
                disabled: readings.number("/proc/sys/kernel/io_uring_disabled"),
                has_seccomp: readings
                    .field("/proc/self/status", "Seccomp")
                    .map(|mode| mode != "0"),
            },
            RingProbe::Available {
                features,
                operations,
            } => Self::Available {
                features: feature_names(features),
                operations: operations.len(),
                missing: missing(&operations),
            },
        }
    }
}

fn feature_names(features: u32) -> Vec<&'static str> {
    let named = FEATURES.iter().enumerate();
    named
        .filter(|(bit, _)| features >> bit & 1 == 1)
        .map(|(_, name)| *name)
        .collect()
}

fn missing(operations: &[u8]) -> Vec<&'static str> {
    if operations.is_empty() {
        // A kernel without opcode probing is too old for the reactor.
        return vec!["opcode probing"];
    }
    REQUIRED_OPERATIONS
        .iter()
        .filter(|(opcode, _)| !operations.contains(opcode))
        .map(|(_, name)| *name)
        .collect()
}
