//! The broker's only source of operating system randomness.

/// Returns a random 128-bit ID.
///
/// # Panics
/// If the system's random number generator fails, because IDs would no longer be unique.
pub fn random_id() -> [u8; 16] {
    let mut bytes = [0; 16];
    let filled = getrandom::fill(&mut bytes);
    assert!(
        filled.is_ok(),
        "failed to read random bytes from the operating system"
    );
    bytes
}
