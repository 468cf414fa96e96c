//! The client's only source of operating system randomness.

/// Returns a cryptographically secure random number.
///
/// # Panics
/// If the operating system's random source fails. There is no safe fallback.
pub(super) fn random() -> u64 {
    let result = getrandom::u64();
    assert!(
        result.is_ok(),
        "failed to read random bytes from the operating system"
    );
    result.unwrap_or_default()
}

/// Like [`random`], with 128 bits.
pub(super) fn random_u128() -> u128 {
    u128::from(random()) << u64::BITS | u128::from(random())
}
