//! Keeps the other users of a machine out of stored data.
//!
//! The umask of a broker protects what it creates. This module closes the directories that exist already, such as those of a copy
//! or an earlier version. The owner's group keeps its access, so that an operator can admit a backup or a log shipper.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use corelog_engine::disk::{CONTROL_NAME, JOURNALS_NAME, REMOVED_NAME};

use super::objects::DEFAULT_DIRECTORY;
use super::transfer::{INCOMING_NAME, OUTGOING_NAME};
use super::{AUDIT_NAME, LOST_NAME, TOPICS_NAME};

/// The permissions of users who are neither the owner nor in the group.
pub const OTHERS: u32 = 0o007;

/// Closes the subdirectories of a drive that hold records or names. The drive's own directory may serve other purposes too.
pub(super) fn close_drive(root: &Path) {
    for name in [
        AUDIT_NAME,
        CONTROL_NAME,
        DEFAULT_DIRECTORY,
        INCOMING_NAME,
        JOURNALS_NAME,
        LOST_NAME,
        OUTGOING_NAME,
        REMOVED_NAME,
        TOPICS_NAME,
    ] {
        close(&root.join(name));
    }
}

/// Takes the permissions of other users from a directory, if it exists.
pub(crate) fn close(directory: &Path) {
    // A directory that this user cannot inspect fails its first read or write, with a better message.
    let Ok(metadata) = fs::metadata(directory) else {
        return;
    };
    let mode = metadata.permissions().mode();
    // A broker must also start on a read-only file system, or in a directory of another owner.
    if mode & OTHERS != 0
        && let Err(error) = fs::set_permissions(directory, Permissions::from_mode(mode & !OTHERS))
        && error.kind() != io::ErrorKind::NotFound
    {
        let directory = directory.display();
        tracing::warn!(%directory, %error, "failed to close a directory to other users; run `chmod o=` on it as its owner");
    }
}
