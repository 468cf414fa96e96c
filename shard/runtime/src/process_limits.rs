//! Resource limits of the process.

/// A resource limited by `setrlimit`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resource {
    /// Memory locked into RAM.
    LockedMemory,
    /// Open files and connections.
    Descriptors,
    /// Virtual memory.
    AddressSpace,
    /// Private writable memory.
    Data,
}

impl Resource {
    fn as_raw(self) -> libc::__rlimit_resource_t {
        match self {
            Self::LockedMemory => libc::RLIMIT_MEMLOCK,
            Self::Descriptors => libc::RLIMIT_NOFILE,
            Self::AddressSpace => libc::RLIMIT_AS,
            Self::Data => libc::RLIMIT_DATA,
        }
    }
}

/// Returns the soft and hard limits, or zeros if `getrlimit` fails.
#[allow(unsafe_code)]
pub(super) fn get_limit(resource: Resource) -> (u64, u64) {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is to a live `rlimit`, which the call fills.
    let result = unsafe { libc::getrlimit(resource.as_raw(), &raw mut limit) };
    if result == 0 {
        (limit.rlim_cur, limit.rlim_max)
    } else {
        (0, 0)
    }
}

/// Raises the soft limit and returns whether that succeeded.
#[allow(unsafe_code)]
pub(super) fn raise_limit(resource: Resource, soft: u64, hard: u64) -> bool {
    let limit = libc::rlimit {
        rlim_cur: soft,
        rlim_max: hard,
    };
    // SAFETY: the pointer is to a live `rlimit`, which the call only reads.
    unsafe { libc::setrlimit(resource.as_raw(), &raw const limit) == 0 }
}

/// Raises the soft limit of open files to the hard limit, and returns the limit in effect.
pub fn raise_descriptor_limit() -> u64 {
    let (soft, hard) = get_limit(Resource::Descriptors);
    if soft < hard && raise_limit(Resource::Descriptors, hard, hard) {
        hard
    } else {
        soft
    }
}

/// The soft limits `RLIMIT_AS` and `RLIMIT_DATA`, in bytes. A limit that cannot be read is zero.
pub fn memory_rlimits() -> [u64; 2] {
    [Resource::AddressSpace, Resource::Data].map(|resource| get_limit(resource).0)
}
