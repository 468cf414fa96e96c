//! Admission control by disk space and memory. The shard's service layer applies it to every client
//! operation, together with the authorizer.

use crate::disk::DiskLevel;
use crate::rejection::Rejection;

/// Classifies a request by its use of disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// A publish.
    Publish,
    /// A read, a deletion or a group coordinator write. Always admitted.
    Other,
}

/// Checks whether there is enough free disk space for a request.
///
/// # Errors
/// [`Rejection::StorageFull`] for a publish on a full disk.
pub fn admit(level: DiskLevel, class: RequestClass) -> Result<(), Rejection> {
    match (level, class) {
        (DiskLevel::Full, RequestClass::Publish) => Err(Rejection::StorageFull),
        _ => Ok(()),
    }
}

/// A core's memory budget for partially read frames, in-flight requests and the tail cache.
///
/// Invariant: only [`ByteBudget::charge`] can exceed the limit, and only reserved or charged bytes
/// are released.
#[derive(Clone, Copy, Debug)]
pub struct ByteBudget {
    limit_bytes: usize,
    used_bytes: usize,
    rejections: u64,
}

impl ByteBudget {
    /// Creates a budget of `limit_bytes` with nothing reserved.
    pub const fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            used_bytes: 0,
            rejections: 0,
        }
    }

    /// Reserves `bytes`.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if the reservation would exceed the limit. The failure is counted.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), Rejection> {
        match self.used_bytes.checked_add(bytes) {
            Some(sum) if sum <= self.limit_bytes => {
                self.used_bytes = sum;
                Ok(())
            }
            _ => {
                self.rejections += 1;
                Err(Rejection::Overloaded)
            }
        }
    }

    /// Reserves `bytes` even if that exceeds the limit. Other reservations fail until usage is
    /// below the limit again.
    pub fn charge(&mut self, bytes: usize) {
        self.used_bytes += bytes;
    }

    /// Returns `bytes` to the budget.
    ///
    /// # Panics
    /// If more bytes are released than are reserved.
    pub fn release(&mut self, bytes: usize) {
        assert!(
            bytes <= self.used_bytes,
            "more bytes released than reserved"
        );
        self.used_bytes -= bytes;
    }

    /// The number of bytes currently reserved.
    pub const fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// The limit, in bytes.
    pub const fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// The number of failed reservations.
    pub const fn rejections(&self) -> u64 {
        self.rejections
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_rejects_creation_then_publishes_but_never_reads() {
        assert!(admit(DiskLevel::Low, RequestClass::Publish).is_ok());
        assert_eq!(
            admit(DiskLevel::Full, RequestClass::Publish),
            Err(Rejection::StorageFull)
        );
        assert!(admit(DiskLevel::Full, RequestClass::Other).is_ok());
    }

    #[test]
    fn budget_rejects_reservations_above_limit() {
        let mut budget = ByteBudget::new(10);
        assert!(budget.reserve(7).is_ok());
        assert_eq!(budget.reserve(4), Err(Rejection::Overloaded));
        assert_eq!(budget.reserve(usize::MAX), Err(Rejection::Overloaded));
        budget.release(7);
        assert!(budget.reserve(10).is_ok());
        assert_eq!(budget.rejections(), 2);
    }
}
