//! Fault rates of the virtual disk.

use corelog_engine::disk::DiskRequest;

use super::rng::Rng;

/// A silent failure of a write that is reported durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFault {
    /// The data is never written.
    Lost,
    /// The data is written elsewhere in the partition's directory.
    Misdirected,
}

/// Disk fault rates, each expressed as one in N requests. Zero disables the fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Durable requests that fail.
    pub failed_one_in: u64,
    /// Reads that fail.
    pub failed_read_one_in: u64,
    /// Writes that are lost.
    pub lost_one_in: u64,
    /// Writes that are misdirected.
    pub misdirected_one_in: u64,
}

impl DiskFaults {
    /// Whether this request fails.
    pub fn fails(&self, request: &DiskRequest, rng: &mut Rng) -> bool {
        match request {
            DiskRequest::Read { .. } => rng.one_in(self.failed_read_one_in),
            // A failed directory listing implies a broken machine, which is not simulated.
            DiskRequest::List { .. } | DiskRequest::Yield { .. } => false,
            _ => rng.one_in(self.failed_one_in),
        }
    }

    /// Samples a silent fault if the request is a write.
    pub fn write_fault(&self, request: &DiskRequest, rng: &mut Rng) -> Option<WriteFault> {
        if !matches!(request, DiskRequest::Write { .. }) {
            return None;
        }
        if rng.one_in(self.lost_one_in) {
            Some(WriteFault::Lost)
        } else if rng.one_in(self.misdirected_one_in) {
            Some(WriteFault::Misdirected)
        } else {
            None
        }
    }
}
