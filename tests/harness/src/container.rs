//! Runs a process under the restrictions of a default container, without a container engine.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use libc::{c_long, c_ulong, sock_filter};

/// If this variable is set, every broker under test starts under [`Sandbox::DOCKER`].
pub const CONTAINER_VARIABLE: &str = "CORELOG_TEST_CONTAINER";

/// The capabilities that Docker grants by default, as a bit mask. It excludes `CAP_IPC_LOCK`, `CAP_SYS_NICE` and
/// `CAP_SYS_RESOURCE`.
const CAPABILITIES: u64 = 0xa804_25fb;

/// The lowest locked-memory limit in common use.
const LOCKED_BYTES: u64 = 64 << 10;

/// A seccomp filter, applied together with a container's capabilities and locked-memory limit.
#[derive(Clone, Copy, Debug)]
pub struct Sandbox {
    /// The system calls that the filter matches.
    pub denied: &'static [c_long],
    /// The `SECCOMP_RET_*` action for them.
    pub action: u32,
}

impl Sandbox {
    /// The calls that a storage server might make and that Docker's default profile rejects with `EPERM`.
    pub const DOCKER: Self = Self::failing(
        libc::EPERM,
        &[
            libc::SYS_io_uring_setup,
            libc::SYS_io_uring_enter,
            libc::SYS_io_uring_register,
            libc::SYS_bpf,
            libc::SYS_get_mempolicy,
            libc::SYS_mbind,
            libc::SYS_mount,
            libc::SYS_move_pages,
            libc::SYS_perf_event_open,
            libc::SYS_quotactl,
            libc::SYS_set_mempolicy,
            libc::SYS_setns,
            libc::SYS_unshare,
            libc::SYS_userfaultfd,
        ],
    );

    /// A filter that fails the `denied` calls with `errno`.
    pub const fn failing(errno: i32, denied: &'static [c_long]) -> Self {
        Self {
            denied,
            action: libc::SECCOMP_RET_ERRNO | errno as u32,
        }
    }

    /// The sandbox selected by [`CONTAINER_VARIABLE`], if any.
    pub fn from_environment() -> Option<Self> {
        std::env::var_os(CONTAINER_VARIABLE).map(|_| Self::DOCKER)
    }

    /// Restricts the process that `command` starts, and its children. Spawning fails if the kernel rejects the filter.
    #[allow(unsafe_code)]
    pub fn apply(self, command: &mut Command) {
        let mut filter = self.compile();
        let restrict = move || {
            let program = libc::sock_fprog {
                len: filter.len() as u16,
                filter: filter.as_mut_ptr(),
            };
            let limit = libc::rlimit {
                rlim_cur: LOCKED_BYTES,
                rlim_max: LOCKED_BYTES,
            };
            let on: c_ulong = 1;
            let unused: c_ulong = 0;
            // SAFETY: the kernel only reads `limit` and `program`, which outlive the calls.
            let failed = unsafe {
                for capability in (0..64_u64).filter(|bit| CAPABILITIES >> bit & 1 == 0) {
                    // Fails for unknown capabilities, and for users who have none to drop.
                    libc::prctl(libc::PR_CAPBSET_DROP, capability);
                }
                libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const limit) != 0
                    || libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused) != 0
                    || libc::prctl(
                        libc::PR_SET_SECCOMP,
                        c_ulong::from(libc::SECCOMP_MODE_FILTER),
                        &raw const program,
                    ) != 0
            };
            if failed {
                Err(io::Error::last_os_error())
            } else {
                Ok(())
            }
        };
        // SAFETY: the closure neither allocates nor locks, so it may run between fork and exec.
        unsafe { command.pre_exec(restrict) };
    }

    /// The filter as classic BPF over `seccomp_data`, whose first word is the call number (seccomp(2)).
    fn compile(self) -> Vec<sock_filter> {
        let instruction = |code: u32, k, jf| sock_filter {
            code: code as u16,
            jt: 0,
            jf,
            k,
        };
        let mut filter = vec![instruction(
            libc::BPF_LD | libc::BPF_W | libc::BPF_ABS,
            0,
            0,
        )];
        for call in self.denied {
            filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, *call as u32, 1));
            filter.push(instruction(libc::BPF_RET, self.action, 0));
        }
        filter.push(instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
        filter
    }
}
