//! Regression seeds. A seed reproduces its original failure only while the plan derived from it
//! ([`super::plan`]) is unchanged.

/// Seeds and the bugs that they exposed.
pub const KNOWN_SEEDS: &[(u64, &str)] = &[
    (
        61,
        "with one of two logs lost, the leader could not commit, so the learner that it needed \
         was never promoted",
    ),
    (
        291,
        "a voter change that had lost its new voter still got a leader, which blocked further changes",
    ),
    (
        58,
        "the checker reported corruption on the leader's disk as a missing batch",
    ),
    (1368, "the checker read a partially written batch"),
    (
        896,
        "remounted disks contained a replaced log, and the checker did not expect that log to stop",
    ),
    (
        1936,
        "the checker treated an in-flight publish as permanently uncommitted",
    ),
    (
        2620,
        "stale disks were remounted over intact ones during the liveness phase",
    ),
    (
        5306,
        "a learner for a set with too few intact voters blocked the learner that would have \
         repaired the set",
    ),
    (
        7238,
        "elections to replace a healthy voter were abandoned indefinitely while another voter was lost",
    ),
    (
        21_820,
        "a process exited during the first step of its first core, but its other cores still started",
    ),
    (
        47_813,
        "a replica moved back to a broker that had missed the removal of its old log, and the \
         leftover files were reported as corruption",
    ),
    (
        74_370,
        "a batch was served with a corrupt leader epoch, which no checksum covers",
    ),
    (
        77_154,
        "the log start offset advanced while its batch was read for a reset follower, which \
         then received no batches",
    ),
    (
        92_618,
        "one of two replicas was corrupted after its checkpoint while the other was down; the \
         checker required more than is guaranteed",
    ),
    (
        3_160,
        "a pending set could not commit while its new voter was down, and was not withdrawn \
         although the old set could commit",
    ),
    (
        36_997,
        "a broker that had lost all its logs was decommissioned, and their replacements could \
         not be placed",
    ),
    (
        1_041_018,
        "a disk was unmounted before its log was in the metadata, a second log was created with \
         the same ID, and after the remount the first log responded in its place",
    ),
    (
        5004430,
        "the simulator wiped one voter and then another voter's replacement before the new set \
         had committed, which requires manual recovery",
    ),
];
