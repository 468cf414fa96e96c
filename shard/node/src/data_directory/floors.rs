//! The file of the [`LogFloors`].

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use corelog_engine::disk::CONTROL_NAME;
use corelog_engine::log::{FLOORS_NAME, LogFloors};

use super::{Members, write_durably};

/// Maximum size of the file, in bytes. It suffices for five million logs.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Reads the floors. The file holds no records, so a missing or corrupt one is no loss.
pub(super) fn read(root: &Path) -> io::Result<LogFloors> {
    let path = root.join(CONTROL_NAME).join(FLOORS_NAME);
    let mut bytes = Vec::new();
    match File::open(&path) {
        Ok(file) => file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LogFloors::default()),
        Err(error) => return Err(error),
    };
    Ok(LogFloors::decode(&bytes).unwrap_or_else(|reason| {
        let path = path.display();
        tracing::warn!(%path, reason, "ignoring a corrupt file; this start cannot notice an older copy of a log");
        LogFloors::default()
    }))
}

/// Reads the floors from the first drive that can.
pub(super) fn read_any(members: &Members) -> io::Result<LogFloors> {
    let mut floors = members.drives[0].run(|root| Ok(read(root)))?;
    for drive in members.working().skip(1) {
        if let Err(error) = floors {
            floors = drive.run(|root| Ok(read(root)))?.or(Err(error));
        }
    }
    floors
}

/// Durably replaces the floors of the data directory `root`.
///
/// # Errors
/// File system errors. The previous floors remain valid.
pub fn write_floors(root: &Path, floors: &LogFloors) -> io::Result<()> {
    write_durably(&root.join(CONTROL_NAME), FLOORS_NAME, &floors.encode())
}
