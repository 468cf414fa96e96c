//! Loads the disk from a backing directory on mount and saves the durable state to it on unmount.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::disk::{Disk, NodeKind};
use super::file::File;
use super::namespace::{Inode, ROOT};

/// Imports a directory tree as durable state. Skips nodes other than regular files and directories.
///
/// # Errors
/// Fails if the tree cannot be read.
pub fn load(disk: &mut Disk, directory: &Path) -> io::Result<()> {
    load_into(disk, ROOT, directory)
}

fn load_into(disk: &mut Disk, parent: Inode, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            let inode = disk.import(parent, &entry.file_name(), NodeKind::Directory);
            load_into(disk, inode, &entry.path())?;
        } else if kind.is_file() {
            let file = File::from_durable(&fs::read(entry.path())?);
            disk.import(parent, &entry.file_name(), NodeKind::File(file));
        }
    }
    Ok(())
}

/// Replaces the contents of a directory with the disk's durable state.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn store(disk: &Disk, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    store_from(disk, ROOT, directory)
}

fn store_from(disk: &Disk, parent: Inode, directory: &Path) -> io::Result<()> {
    for (name, inode) in disk.list_durable(parent) {
        let path = directory.join::<&OsStr>(&name);
        match &disk.node(inode)?.kind {
            NodeKind::Directory => {
                fs::create_dir(&path)?;
                store_from(disk, inode, &path)?;
            }
            NodeKind::File(file) => {
                let content = file.durable();
                fs::write(&path, content.read(0, content.length() as usize))?;
            }
        }
    }
    Ok(())
}
