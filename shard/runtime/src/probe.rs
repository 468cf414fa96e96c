//! Probes the availability and capabilities of io_uring.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

/// What the kernel's io_uring supports.
#[derive(Clone, Debug)]
pub struct RingCapabilities {
    /// The `IORING_FEAT_*` flags.
    pub features: u32,
    /// The supported opcodes. Empty if the kernel cannot list them.
    pub operations: Vec<u8>,
}

/// Checks that io_uring is usable by creating and closing a small ring.
///
/// # Errors
/// The kernel's error, with instructions for enabling io_uring.
pub fn check_io_uring() -> io::Result<()> {
    let with_remedy = |error: io::Error| {
        io::Error::other(format!(
            "io_uring is unavailable: {error}. It requires Linux 5.11 or later, the sysctl kernel.io_uring_disabled = 0, \
             and a seccomp profile that allows io_uring_setup, io_uring_enter and io_uring_register. Set io_backend = \"epoll\" \
             to run a broker without it"
        ))
    };
    super::ring::build_ring(1).map(drop).map_err(with_remedy)
}

/// Returns the io_uring features and opcodes that the kernel supports.
///
/// # Errors
/// The kernel's error if io_uring is unavailable.
pub fn probe_io_uring() -> io::Result<RingCapabilities> {
    let (ring, features) = open_ring()?;
    Ok(RingCapabilities {
        features,
        operations: supported_opcodes(&ring),
    })
}

/// Creates a one-entry ring and returns it with its `IORING_FEAT_*` flags.
#[allow(unsafe_code)]
fn open_ring() -> io::Result<(OwnedFd, u32)> {
    /// Size of `struct io_uring_params` in 32-bit words. All zeros selects the defaults.
    const PARAMETERS_WORDS: usize = 30;
    /// Index of the `features` field.
    const FEATURES_WORD: usize = 5;
    let mut parameters = [0_u32; PARAMETERS_WORDS];
    // SAFETY: the pointer refers to a writable buffer of the size of `io_uring_params`.
    let ring = unsafe { libc::syscall(libc::SYS_io_uring_setup, 1, parameters.as_mut_ptr()) };
    if ring < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created and has no other owner.
    let ring = unsafe { OwnedFd::from_raw_fd(ring as RawFd) };
    Ok((ring, parameters[FEATURES_WORD]))
}

/// Returns the supported opcodes, or an empty list if the kernel cannot report them.
#[allow(unsafe_code)]
fn supported_opcodes(ring: &OwnedFd) -> Vec<u8> {
    /// `IORING_REGISTER_PROBE`.
    const REGISTER_PROBE: libc::c_long = 8;
    /// `struct io_uring_probe` has a header of two 64-bit words, followed by one word per opcode.
    const HEADER_WORDS: usize = 2;
    const OPERATIONS_MAX: usize = 256;
    /// Byte offset of an opcode's flags, whose lowest bit is `IO_URING_OP_SUPPORTED`.
    const FLAGS_OFFSET: usize = 2;
    let mut list = [0_u64; HEADER_WORDS + OPERATIONS_MAX];
    // SAFETY: the buffer is large enough for the header and `OPERATIONS_MAX` entries.
    let result = unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            ring.as_raw_fd(),
            REGISTER_PROBE,
            list.as_mut_ptr(),
            OPERATIONS_MAX,
        )
    };
    if result < 0 {
        return Vec::new();
    }
    let operations = list
        .iter()
        .skip(HEADER_WORDS)
        .map(|word| word.to_ne_bytes());
    let supported = operations.filter(|operation| operation[FLAGS_OFFSET] & 1 == 1);
    supported.map(|operation| operation[0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_reports_features_and_opcodes() {
        let RingCapabilities {
            features,
            operations,
        } = probe_io_uring().expect("these tests need io_uring");
        assert_ne!(features, 0);
        let nop = 0;
        let recv = 27;
        assert!(operations.contains(&nop) && operations.contains(&recv));
        assert!(check_io_uring().is_ok());
    }
}
