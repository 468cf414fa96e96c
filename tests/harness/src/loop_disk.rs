//! A real file system whose writes can be made to hang or fail. Requires root and loop devices.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;

use crate::scratch::Scratch;

const IMAGE_BYTES: u64 = 2 << 30;

/// An ext4 volume in a sparse file.
#[derive(Debug)]
pub struct LoopDisk(Scratch);

/// Blocks all writes until it is dropped. A process that waits for one cannot be killed.
#[derive(Debug)]
pub struct Freeze<'a>(&'a LoopDisk);

impl LoopDisk {
    /// Creates and mounts a volume.
    ///
    /// # Errors
    /// Fails if the process lacks privileges or a required program is missing.
    pub fn mount() -> io::Result<Self> {
        Self::mount_with_root_reserve(5)
    }

    /// Like [`LoopDisk::mount`], with this percentage of the blocks reserved for root.
    ///
    /// # Errors
    /// See [`LoopDisk::mount`].
    pub fn mount_with_root_reserve(percent: u8) -> io::Result<Self> {
        let disk = Self(Scratch::new("loop-disk")?);
        let reserve = format!("-m{percent}");
        File::create(disk.0.path().join("image"))?.set_len(IMAGE_BYTES)?;
        fs::create_dir(disk.path())?;
        disk.run("mkfs.ext4", &["-q", "-b4096", "-N16384", &reserve, "image"])?;
        disk.run("mount", &["-o", "loop", "image", "volume"])?;
        Ok(disk)
    }

    /// Like [`LoopDisk::mount`], on a device with sectors of `bytes`. Above the page size, this needs Linux 6.19.
    ///
    /// # Errors
    /// See [`LoopDisk::mount`].
    pub fn mount_with_sectors(bytes: u32) -> io::Result<Self> {
        let disk = Self(Scratch::new("loop-disk")?);
        File::create(disk.0.path().join("image"))?.set_len(IMAGE_BYTES)?;
        fs::create_dir(disk.path())?;
        // A device that is in use is detached when it is unmounted.
        let script = format!(
            r#"mkfs.ext4 -qF -b{bytes} -N16384 image
               device=$(losetup --find --show --sector-size {bytes} image)
               trap 'losetup --detach "$device"' EXIT
               mount "$device" volume"#
        );
        disk.run("sh", &["-ec", &script])?;
        Ok(disk)
    }

    /// Mounts a copy of what has reached the device, which is what a power cut would leave. Nothing may write meanwhile.
    ///
    /// # Errors
    /// See [`LoopDisk::mount`].
    pub fn mount_copy_of_device(&self) -> io::Result<Self> {
        let copy = Self(Scratch::new("loop-disk")?);
        let image = self.0.path().join("image");
        fs::create_dir(copy.path())?;
        copy.run(
            "cp",
            &["--sparse=always", &image.to_string_lossy(), "image"],
        )?;
        copy.run("mount", &["-o", "loop", "image", "volume"])?;
        Ok(copy)
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.0.path().join("volume")
    }

    /// Makes writes hang.
    ///
    /// # Errors
    /// Fails if `fsfreeze` fails.
    pub fn freeze(&self) -> io::Result<Freeze<'_>> {
        self.run("fsfreeze", &["--freeze", "volume"])?;
        Ok(Freeze(self))
    }

    /// Shrinks the device to nothing, so that its data is gone and all I/O fails.
    ///
    /// # Errors
    /// Fails if `losetup` fails.
    pub fn destroy(&self) -> io::Result<()> {
        // A write between the two steps extends the image again.
        let script = r#"device=$(losetup --noheadings --output NAME --associated image)
                        until [ "$(blockdev --getsize64 "$device")" = 0 ]; do
                            truncate --size 0 image
                            losetup --set-capacity "$device"
                        done"#;
        self.run("sh", &["-ec", script])
    }

    /// Allocates all free space.
    ///
    /// # Errors
    /// Fails if `fallocate` does not end with `ENOSPC`.
    pub fn fill(&self) -> io::Result<()> {
        let script = format!(
            "LC_ALL=C fallocate --length {IMAGE_BYTES} volume/filler 2>&1 | grep 'No space'"
        );
        self.run("sh", &["-c", &script])
    }

    /// Takes all free inodes, in a directory that [`LoopDisk::release_inodes`] removes.
    ///
    /// # Errors
    /// Fails if the files do not end with `ENOSPC`.
    pub fn fill_inodes(&self) -> io::Result<()> {
        let directory = self.path().join("inodes");
        fs::create_dir_all(&directory)?;
        let mut names = (fs::read_dir(&directory)?.count()..).map(|index| index.to_string());
        match names.find_map(|name| File::create(directory.join(name)).err()) {
            Some(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            _ => Ok(()),
        }
    }

    /// Releases the inodes of [`LoopDisk::fill_inodes`].
    ///
    /// # Errors
    /// Fails if they were not taken.
    pub fn release_inodes(&self) -> io::Result<()> {
        fs::remove_dir_all(self.path().join("inodes"))
    }

    /// Allocates `bytes` of the volume's 2 GiB.
    ///
    /// # Errors
    /// Fails if `fallocate` fails.
    pub fn occupy(&self, bytes: u64) -> io::Result<()> {
        self.run(
            "fallocate",
            &["--length", &bytes.to_string(), "volume/filler"],
        )
    }

    /// Releases the space of [`LoopDisk::fill`] or [`LoopDisk::occupy`].
    ///
    /// # Errors
    /// Fails if the volume was not filled.
    pub fn release(&self) -> io::Result<()> {
        fs::remove_file(self.path().join("filler"))
    }

    fn run(&self, program: &str, arguments: &[&str]) -> io::Result<()> {
        let output = Command::new(program)
            .args(arguments)
            .current_dir(self.0.path())
            .output()?;
        if output.status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("{program} failed: {output:?}")))
        }
    }
}

impl Drop for Freeze<'_> {
    fn drop(&mut self) {
        let _ = self.0.run("fsfreeze", &["--unfreeze", "volume"]);
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = self.run("umount", &["--lazy", "volume"]);
    }
}
