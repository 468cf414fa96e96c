//! Regression seeds. A seed reproduces its original failure only while the plan derived from it
//! ([`super::plan`]) is unchanged.

/// Seeds and the bugs that they exposed.
pub const KNOWN_SEEDS: &[(u64, &str)] = &[
    (
        610,
        "consumers received a log start offset that was not durable and decreased after a crash",
    ),
    (
        4940,
        "a shutdown mistook a file of the superseded checkpoint for its own and referenced a \
         producer snapshot that a crash left unwritten",
    ),
];
