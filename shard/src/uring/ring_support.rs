//! Asks the kernel for an io_uring, to learn whether it gives any and what it can do.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use corelog_tuning::probe::RingAnswer;

/// Asks the kernel for a small ring and gives it back, so that its refusal comes with the remedy.
///
/// # Errors
/// The refusal, with the remedy.
pub fn check_rings() -> io::Result<()> {
    let refused = |refusal: io::Error| {
        io::Error::other(format!(
            "io_uring is unavailable: {refusal}. It requires Linux 5.11 or later, the sysctl kernel.io_uring_disabled = 0, \
             and a seccomp profile that allows io_uring_setup, io_uring_enter and io_uring_register. Set io_backend = \"epoll\" \
             to run a broker without it"
        ))
    };
    super::ring::make(1).map(drop).map_err(refused)
}

/// What the kernel has of io_uring.
pub fn ask_for_ring() -> RingAnswer {
    match open_ring() {
        Err(refusal) => RingAnswer::Refused {
            is_forbidden: refusal.kind() == io::ErrorKind::PermissionDenied,
            says: refusal.to_string(),
        },
        Ok((ring, features)) => RingAnswer::Given {
            features,
            operations: operations_of(&ring),
        },
    }
}

/// A ring of one entry, and the bits of the features that the kernel names.
#[allow(unsafe_code)]
fn open_ring() -> io::Result<(OwnedFd, u32)> {
    /// `struct io_uring_params`; zeros ask for nothing special.
    const PARAMETERS_WORDS: usize = 30;
    /// Where the kernel writes its features.
    const FEATURES_WORD: usize = 5;
    let mut parameters = [0_u32; PARAMETERS_WORDS];
    // SAFETY: the pointer is to as many live bytes as the kernel reads and writes.
    let ring = unsafe { libc::syscall(libc::SYS_io_uring_setup, 1, parameters.as_mut_ptr()) };
    if ring < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and nobody else's.
    let ring = unsafe { OwnedFd::from_raw_fd(ring as RawFd) };
    Ok((ring, parameters[FEATURES_WORD]))
}

/// Numbers of the operations that the kernel knows; none if it does not list them.
#[allow(unsafe_code)]
fn operations_of(ring: &OwnedFd) -> Vec<u8> {
    /// `IORING_REGISTER_PROBE`.
    const LIST_OPERATIONS: libc::c_long = 8;
    /// `struct io_uring_probe` has a head of two words, then one word for each operation.
    const HEAD_WORDS: usize = 2;
    const OPERATIONS_MAX: usize = 256;
    /// `IO_URING_OP_SUPPORTED`, the lowest of the flags, which stand behind two bytes.
    const KNOWN_BYTE: usize = 2;
    let mut list = [0_u64; HEAD_WORDS + OPERATIONS_MAX];
    // SAFETY: the pointer is to as many live bytes as the kernel writes for so many operations.
    let result = unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            ring.as_raw_fd(),
            LIST_OPERATIONS,
            list.as_mut_ptr(),
            OPERATIONS_MAX,
        )
    };
    if result < 0 {
        return Vec::new();
    }
    let operations = list.iter().skip(HEAD_WORDS).map(|word| word.to_ne_bytes());
    let known = operations.filter(|operation| operation[KNOWN_BYTE] & 1 == 1);
    known.map(|operation| operation[0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_runs_the_tests_has_what_the_reactor_needs() {
        let RingAnswer::Given {
            features,
            operations,
        } = ask_for_ring()
        else {
            panic!("these tests need io_uring");
        };
        assert_ne!(features, 0);
        let (nop, recv) = (0, 27);
        assert!(operations.contains(&nop) && operations.contains(&recv));
        assert!(check_rings().is_ok());
    }
}
