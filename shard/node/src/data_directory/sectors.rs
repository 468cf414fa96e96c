//! Refuses a drive whose sectors are larger than the blocks of a log. Every direct write to it would fail.

use std::fs;
use std::io;
use std::path::Path;

use corelog_runtime::{BLOCK_BYTES, nearest_existing_directory, probe_direct_io};
use corelog_shard::cpus::device_number;

/// Checks the drive of the directory `path`, which need not exist. Other faults are left to whoever opens the directory.
pub(super) fn reject_large_sectors(path: &Path) -> io::Result<()> {
    match nearest_existing_directory(path).and_then(|existing| sector_bytes(&existing)) {
        Some(bytes) if bytes as usize > BLOCK_BYTES => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} is on a drive with sectors of {bytes} bytes, but a broker writes blocks of {BLOCK_BYTES}: use another drive, \
                 or format this one with sectors of at most {BLOCK_BYTES} bytes",
                path.display()
            ),
        )),
        _ => Ok(()),
    }
}

fn sector_bytes(directory: &Path) -> Option<u32> {
    if let Some(alignment) = probe_direct_io(directory).ok()? {
        return Some(alignment.offset_bytes);
    }
    // The kernel or the file system does not report the alignment. A partition has the queue of its disk.
    let device = device_number(directory).ok()?;
    let device = format!("/sys/dev/block/{}:{}", device.major, device.minor);
    let read = |queue| fs::read_to_string(format!("{device}/{queue}/logical_block_size")).ok();
    let text = read("queue").or_else(|| read("../queue"))?;
    text.trim().parse().ok()
}
