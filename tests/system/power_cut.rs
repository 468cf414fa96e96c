//! Verifies with real system calls that the power-cut file system loses exactly the state that was
//! not made durable.
//!
//! Requires /dev/fuse and permission to mount.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::disk::{DiskRequest, FileId, LogFile};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_harness::loop_disk::LoopDisk;
use corelog_harness::power_cut::{Options, PowerCut, control};
use corelog_harness::scratch::Scratch;
use corelog_runtime::{CoreOptions, run_core, spawn_local};
use corelog_shard::disk::Disk;

/// A file system mounted in a scratch directory. It is unmounted before the directory is removed.
struct Fixture {
    disk: Option<PowerCut>,
    scratch: Scratch,
}

impl Fixture {
    fn new(options: Options) -> Self {
        let scratch = Scratch::new("power-cut").unwrap();
        fs::create_dir(scratch.path().join("mount")).unwrap();
        let disk = PowerCut::mount(&scratch.path().join("mount"), options).unwrap();
        Self {
            disk: Some(disk),
            scratch,
        }
    }

    fn strict() -> Self {
        Self::new(Options::default())
    }

    fn disk(&self) -> &PowerCut {
        self.disk.as_ref().unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.disk().path().join(name)
    }

    fn cut_and_restore(&self) {
        self.disk().cut();
        self.disk().restore();
    }

    /// Creates a file and syncs both its content and its directory entry.
    fn create_durable_file(&self, name: &str, content: &[u8]) {
        let path = self.path(name);
        let mut file = File::create(&path).unwrap();
        file.write_all(content).unwrap();
        file.sync_all().unwrap();
        sync_directory(path.parent().unwrap());
    }
}

fn sync_directory(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

fn open(path: &Path, flags: i32) -> File {
    OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(path)
        .unwrap()
}

#[test]
#[ignore = "requires root, FUSE"]
fn unsynced_write_is_lost() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"kept");
    let file = open(&fixture.path("log"), 0);
    file.write_all_at(b"lost", 4).unwrap();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"keptlost");
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"kept");
}

#[test]
#[ignore = "requires root, FUSE"]
fn synced_data_survives() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"");
    let file = open(&fixture.path("log"), 0);
    file.write_all_at(b"first", 0).unwrap();
    file.sync_data().unwrap();
    file.write_all_at(b"second", 5).unwrap();
    file.sync_all().unwrap();
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"firstsecond");
}

#[test]
#[ignore = "requires root, FUSE"]
fn new_file_is_lost_without_directory_sync() {
    let fixture = Fixture::strict();
    let file = File::create(fixture.path("new")).unwrap();
    file.write_all_at(b"synced", 0).unwrap();
    file.sync_all().unwrap();
    fixture.cut_and_restore();
    let error = fs::read(fixture.path("new")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[test]
#[ignore = "requires root, FUSE"]
fn new_directory_and_contents_are_lost_without_parent_sync() {
    let fixture = Fixture::strict();
    fs::create_dir(fixture.path("topic")).unwrap();
    fixture.create_durable_file("topic/log", b"synced");
    fixture.cut_and_restore();
    assert!(!fixture.path("topic").exists());

    fs::create_dir(fixture.path("topic")).unwrap();
    fixture.create_durable_file("topic/log", b"synced");
    sync_directory(fixture.disk().path());
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("topic/log")).unwrap(), b"synced");
}

#[test]
#[ignore = "requires root, FUSE"]
fn rename_is_undone_without_directory_sync() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("meta", b"old");
    fixture.create_durable_file("meta.new", b"new");
    fs::rename(fixture.path("meta.new"), fixture.path("meta")).unwrap();
    assert_eq!(fs::read(fixture.path("meta")).unwrap(), b"new");
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("meta")).unwrap(), b"old");

    fs::rename(fixture.path("meta.new"), fixture.path("meta")).unwrap();
    sync_directory(fixture.disk().path());
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("meta")).unwrap(), b"new");
    assert!(!fixture.path("meta.new").exists());
}

#[test]
#[ignore = "requires root, FUSE"]
fn unlink_is_undone_without_directory_sync() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("segment", b"data");
    fs::remove_file(fixture.path("segment")).unwrap();
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("segment")).unwrap(), b"data");

    fs::remove_file(fixture.path("segment")).unwrap();
    sync_directory(fixture.disk().path());
    fixture.cut_and_restore();
    assert!(!fixture.path("segment").exists());
}

#[test]
#[ignore = "requires root, FUSE"]
fn truncation_is_undone_without_a_sync() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"0123456789");
    let file = open(&fixture.path("log"), 0);
    file.set_len(4).unwrap();
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"0123456789");

    let file = open(&fixture.path("log"), 0);
    file.set_len(4).unwrap();
    file.sync_all().unwrap();
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"0123");
}

#[test]
#[ignore = "requires root, FUSE"]
fn durable_write_survives_without_a_sync() {
    for flag in [libc::O_DSYNC, libc::O_SYNC] {
        let fixture = Fixture::strict();
        fixture.create_durable_file("log", b"");
        open(&fixture.path("log"), flag)
            .write_all_at(b"kept", 0)
            .unwrap();
        fixture.cut_and_restore();
        assert_eq!(fs::read(fixture.path("log")).unwrap(), b"kept");
    }
}

#[test]
#[ignore = "requires root, FUSE"]
fn rwf_dsync_write_is_durable() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"");
    let file = open(&fixture.path("log"), 0);
    let mut bytes = *b"kept";
    let iovec = libc::iovec {
        iov_base: bytes.as_mut_ptr().cast(),
        iov_len: bytes.len(),
    };
    // SAFETY: `iovec` points at `bytes`, which outlives the call, and the descriptor is open.
    #[allow(unsafe_code)]
    let written =
        unsafe { libc::pwritev2(file.as_raw_fd(), &raw const iovec, 1, 0, libc::RWF_DSYNC) };
    assert_eq!(written, 4);
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"kept");
}

#[test]
#[ignore = "requires root, FUSE"]
fn direct_write_is_not_durable_and_must_be_aligned() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", &[1; 4096]);
    // FUSE does not require an aligned buffer.
    let file = open(&fixture.path("log"), libc::O_DIRECT);
    file.write_all_at(&[2; 4096], 0).unwrap();
    let error = file.write_all_at(&[2; 100], 0).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EINVAL));
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), [1; 4096]);
}

#[test]
#[ignore = "requires root, FUSE"]
fn unsynced_write_can_be_torn_at_sectors() {
    let mut torn = 0;
    for seed in 0..12 {
        let fixture = Fixture::new(Options {
            seed: Some(seed),
            ..Options::default()
        });
        fixture.create_durable_file("log", &[1; 8192]);
        open(&fixture.path("log"), 0)
            .write_all_at(&[2; 8192], 0)
            .unwrap();
        fixture.cut_and_restore();
        let after = fs::read(fixture.path("log")).unwrap();
        assert!(
            after
                .chunks(512)
                .all(|sector| sector.iter().all(|byte| *byte == sector[0]))
        );
        let new_bytes = after.iter().filter(|byte| **byte == 2).count();
        torn += u32::from(new_bytes != 0 && new_bytes != after.len());
    }
    assert!(torn > 0, "no seed tore the write");
}

#[test]
#[ignore = "requires root, FUSE"]
fn in_flight_durable_write_fails_and_may_tear_on_power_loss() {
    let mut torn = 0;
    for seed in 0..8 {
        let fixture = Fixture::new(Options {
            seed: Some(seed),
            sync_delay: Duration::from_millis(300),
            ..Options::default()
        });
        fixture.create_durable_file("log", &[1; 8192]);
        let file = open(&fixture.path("log"), libc::O_DSYNC);
        let writer = std::thread::spawn(move || file.write_at(&[2; 8192], 0));
        while fixture.disk().in_flight_count() == 0 {
            std::thread::yield_now();
        }
        fixture.cut_and_restore();
        let error = writer.join().unwrap().unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
        let after = fs::read(fixture.path("log")).unwrap();
        let new_bytes = after.iter().filter(|byte| **byte == 2).count();
        torn += u32::from(new_bytes != 0 && new_bytes != after.len());
    }
    assert!(torn > 0, "no seed tore the write");
}

#[test]
#[ignore = "requires root, FUSE"]
fn io_fails_without_power_and_old_handles_stay_invalid() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"kept");
    let mut file = open(&fixture.path("log"), 0);
    fixture.disk().cut();
    let mut byte = [0];
    assert_eq!(
        file.read(&mut byte).unwrap_err().raw_os_error(),
        Some(libc::EIO)
    );
    assert_eq!(
        fs::metadata(fixture.path("log"))
            .unwrap_err()
            .raw_os_error(),
        Some(libc::EIO)
    );
    fixture.disk().restore();
    assert_eq!(
        file.write(b"x").unwrap_err().raw_os_error(),
        Some(libc::EIO)
    );
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"kept");
}

#[test]
#[ignore = "requires root, FUSE"]
fn failed_sync_loses_data_although_next_sync_succeeds() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"");
    let file = open(&fixture.path("log"), 0);
    file.write_all_at(b"gone", 0).unwrap();
    fixture.disk().fail_syncs(1);
    assert_eq!(
        file.sync_data().unwrap_err().raw_os_error(),
        Some(libc::EIO)
    );
    file.sync_data().unwrap();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"gone");
    fixture.cut_and_restore();
    assert_eq!(fs::read(fixture.path("log")).unwrap(), b"");
}

#[test]
#[ignore = "requires root, FUSE"]
fn full_disk_rejects_growth_but_allows_overwrite_and_delete() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", &[1; 8192]);
    fixture.disk().limit_free_bytes(Some(0));
    let file = open(&fixture.path("log"), 0);
    let error = file.write_all_at(&[2; 4096], 8192).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
    file.write_all_at(&[2; 4096], 0).unwrap();
    fs::remove_file(fixture.path("log")).unwrap();
    fixture.disk().limit_free_bytes(None);
    fs::write(fixture.path("other"), [3; 8192]).unwrap();
}

#[test]
#[ignore = "requires root, FUSE"]
fn preallocation_locks_and_listing_work() {
    let fixture = Fixture::strict();
    fixture.create_durable_file("log", b"");
    let file = open(&fixture.path("log"), 0);
    // SAFETY: plain system calls on an open descriptor.
    #[allow(unsafe_code)]
    let allocated = unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, 65_536) };
    assert_eq!(allocated, 0);
    assert_eq!(file.metadata().unwrap().len(), 65_536);
    file.try_lock().unwrap();
    let second = open(&fixture.path("log"), 0);
    assert!(second.try_lock().is_err());
    for number in 0..300 {
        File::create(fixture.path(&format!("file-{number:03}"))).unwrap();
    }
    assert_eq!(fs::read_dir(fixture.disk().path()).unwrap().count(), 301);
}

#[test]
#[ignore = "requires root, FUSE"]
fn backing_directory_receives_only_durable_state() {
    let backing = Scratch::new("power-cut-backing").unwrap();
    let directory = backing.path();
    fs::write(directory.join("before"), b"kept").unwrap();
    let mut fixture = Fixture::new(Options {
        backing: Some(directory.to_owned()),
        ..Options::default()
    });
    fixture.create_durable_file("after", b"synced");
    fs::write(fixture.path("unsynced"), b"lost").unwrap();
    let _open = File::open(fixture.path("after")).unwrap();
    fixture.disk.take().unwrap().unmount().unwrap();
    assert_eq!(fs::read(directory.join("before")).unwrap(), b"kept");
    assert_eq!(fs::read(directory.join("after")).unwrap(), b"synced");
    assert!(!directory.join("unsynced").exists());
}

#[test]
#[ignore = "requires root, FUSE"]
fn control_socket_toggles_power_and_reports_stats() {
    let fixture = Fixture::strict();
    let socket = fixture.scratch.path().join("control");
    std::thread::scope(|scope| {
        scope.spawn(|| fixture.disk().serve_control(&socket).unwrap());
        while !socket.exists() {
            std::thread::yield_now();
        }
        fs::write(fixture.path("log"), b"lost").unwrap();
        assert_eq!(control::send(&socket, "cut").unwrap(), "ok");
        assert!(fs::read(fixture.path("log")).is_err());
        assert!(
            control::send(&socket, "status")
                .unwrap()
                .starts_with("power=cut")
        );
        assert_eq!(control::send(&socket, "restore").unwrap(), "ok");
        assert!(!fixture.path("log").exists());
        assert!(
            control::send(&socket, "stats")
                .unwrap()
                .contains("\"cuts\":1")
        );
        assert!(
            control::send(&socket, "explode")
                .unwrap()
                .starts_with("error")
        );
        assert_eq!(control::send(&socket, "unmount").unwrap(), "ok");
    });
}

/// The power-cut file system has no `syncfs`, so this examines the device of a real one.
#[test]
#[ignore = "requires root, loop devices"]
fn logs_that_share_their_syncs_are_on_the_device() {
    let volume = LoopDisk::mount().unwrap();
    assert_new_logs_reach(&volume, volume.path());

    let linked = LoopDisk::mount().unwrap();
    let root = volume.path().join("with-link");
    fs::create_dir(&root).unwrap();
    fs::create_dir(linked.path().join("topics")).unwrap();
    symlink(linked.path().join("topics"), root.join("topics")).unwrap();
    assert_new_logs_reach(&linked, root);
}

/// Creates many logs at once in the data directory `root`, and reads them from the device of `volume`.
fn assert_new_logs_reach(volume: &LoopDisk, root: PathBuf) {
    const BYTES: u64 = 8_192;
    let files = || {
        (0..200).map(|index| FileId {
            partition: PartitionId {
                topic: TopicId([1; 16]),
                partition: PartitionIndex(index),
            },
            file: [LogFile::State, LogFile::Segment(Offset::ZERO)][index as usize % 2],
        })
    };
    let create_all = move || async move {
        let disk = Rc::new(Disk::new(&root, 8));
        let create = |file| {
            let disk = Rc::clone(&disk);
            let request = DiskRequest::Create {
                file,
                zeroed_bytes: BYTES,
            };
            spawn_local(async move { disk.perform(request).await })
        };
        for creation in files().map(create).collect::<Vec<_>>() {
            creation.await.unwrap();
        }
    };
    let core = run_core(CoreOptions::default(), create_all).unwrap();
    core.join().unwrap();

    let survivor = volume.mount_copy_of_device().unwrap();
    for file in files() {
        let content = fs::read(survivor.path().join(file.path())).unwrap();
        assert_eq!(content, [0; BYTES as usize]);
    }
}
