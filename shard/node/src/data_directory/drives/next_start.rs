//! Compares the drives of a running broker with the configuration of its next start.

use std::io;
use std::path::PathBuf;

use corelog_engine::ids::DriveId;

use super::{Drive, Label, absolute_paths, check_new_drive, invalid};

/// Checks that a start with `paths` and `removed` would find the current `drives`. It reads only directories that are new,
/// because a drive may hang.
pub(crate) fn check(drives: &[Drive], paths: &[PathBuf], removed: &[String]) -> io::Result<()> {
    let paths = absolute_paths(paths)?;
    let mut unlisted = Vec::new();
    let mut keeps_failed_drive = false;
    for drive in drives {
        let is_removed = removed.contains(&drive.id.to_string());
        let entries = paths.iter().filter(|path| **path == drive.path).count();
        let path = drive.path.display();
        match (entries, is_removed) {
            _ if drive.is_failed => keeps_failed_drive |= !is_removed,
            (0, true) | (1, false) => {}
            (0, false) => unlisted.push(drive),
            (_, true) => {
                return Err(invalid(format!(
                    "{path} is in both `data_dirs` and `removed_drives`: take it out of one"
                )));
            }
            (_, false) => {
                return Err(invalid(format!(
                    "{path} is repeated: list each drive once in `data_dirs`"
                )));
            }
        }
    }
    // Any other directory may be the mount point of the failed drive, which a start does not need.
    if keeps_failed_drive && unlisted.is_empty() {
        return Ok(());
    }
    let is_new = |path: &&PathBuf| drives.iter().all(|drive| drive.path != **path);
    for path in paths.iter().filter(is_new) {
        let label = Label::read(path).map_err(|error| {
            invalid(format!(
                "{}: {error}. Mount the drive and create the directory with `corelog cluster drive format`, or take it out of `data_dirs`",
                path.display()
            ))
        })?;
        if label.is_empty() {
            check_new_drive(path)?;
            continue;
        }
        let id = label.id().unwrap_or(DriveId::ZERO);
        if unlisted.iter().all(|drive| drive.id != id) {
            return Err(invalid(format!(
                "{} is not empty: take it out of `data_dirs`, or empty it to add it as a new drive",
                path.display()
            )));
        }
        unlisted.retain(|drive| drive.id != id);
    }
    let Some(Drive { id, path, .. }) = unlisted.first() else {
        return Ok(());
    };
    let mut message = format!(
        "{} is in use, but no longer configured: list it in `data_dirs`",
        path.display()
    );
    if drives.len() > 1 {
        message += &format!(", or drain it and then add {id} to `removed_drives`");
    }
    Err(invalid(message))
}
