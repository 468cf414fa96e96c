#![allow(clippy::unwrap_used)]

use corelog_engine::disk::{LogFile, directory_path};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::identity_file::StoreIdentity;
use corelog_engine::time::Wall;

use super::*;
use crate::data_directory::mounts::reject_unmounted_on;
use crate::data_directory::transfer::DirectoryMove;
use crate::data_directory::{journal, objects, read_or_create_identity};

const CLUSTER: ClusterId = ClusterId([9; 16]);

/// The formatted drives `a` to `d`, which are removed on drop.
struct Mounts(PathBuf);

impl Mounts {
    fn new() -> Self {
        let root = std::env::temp_dir().join(format!("corelog-drives-{}", DriveId(random_id())));
        for name in ["a", "b", "c", "d"] {
            format_drive(&root.join(name)).unwrap();
        }
        Self(root)
    }

    /// Starts and stops a broker with one mount for each letter of `names`.
    fn open_as(&self, broker: u32, names: &str, removed: &[String]) -> io::Result<Members> {
        self.open_with(broker, names, removed, None)
    }

    fn open_with(
        &self,
        broker: u32,
        names: &str,
        removed: &[String],
        find_cluster: Option<FindCluster<'_>>,
    ) -> io::Result<Members> {
        self.open_without(
            &BrokenDrives::default(),
            broker,
            names,
            removed,
            find_cluster,
        )
    }

    fn open_without(
        &self,
        broken: &BrokenDrives,
        broker: u32,
        names: &str,
        removed: &[String],
        find_cluster: Option<FindCluster<'_>>,
    ) -> io::Result<Members> {
        let paths = Vec::from_iter(names.chars().map(|name| self.0.join(name.to_string())));
        let identify =
            |path: &Path| read_or_create_identity(path, BrokerId(broker), Some(CLUSTER), Wall(1));
        DriveSet::open(
            &paths,
            removed,
            broken,
            BrokerId(broker),
            find_cluster,
            identify,
        )
        .map(|set| set.members)
    }

    /// The drives `a` and `b` of a broker that shares its metadata with others.
    fn of_member() -> Self {
        let mounts = Self::new();
        for drive in mounts.open("ab").drives {
            let mut identity = read_identity(&drive.path).unwrap().unwrap();
            identity.store = Some(StoreIdentity {
                offsets_topic: TopicId([1; 16]),
                index: 1,
                is_shared: true,
            });
            write_identity(&drive, identity).unwrap();
        }
        mounts
    }

    fn open_in_cluster(&self, names: &str) -> io::Result<Members> {
        self.open_with(1, names, &[], Some(&|| Ok(CLUSTER)))
    }

    /// Runs `action` while every access to `file` fails, because it is a directory.
    fn while_broken<T>(&self, file: &str, action: impl FnOnce() -> T) -> T {
        let file = self.0.join(file);
        let aside = self.0.join("intact");
        let exists = fs::rename(&file, &aside).is_ok();
        fs::create_dir(&file).unwrap();
        let result = action();
        fs::remove_dir(&file).unwrap();
        if exists {
            fs::rename(aside, file).unwrap();
        }
        result
    }

    fn is_stale(&self, name: &str) -> bool {
        metadata_store::is_stale(&self.0.join(name)).unwrap()
    }

    fn open(&self, names: &str) -> Members {
        self.open_as(1, names, &[]).unwrap()
    }

    #[track_caller]
    fn expect_error(&self, names: &str, expected: &str) {
        let error = self.open_as(1, names, &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    fn swap(&self, first: &str, second: &str) {
        for (from, to) in [(first, "aside"), (second, first), ("aside", second)] {
            fs::rename(self.0.join(from), self.0.join(to)).unwrap();
        }
    }

    fn is_empty(&self, name: &str) -> bool {
        list_names(&self.0.join(name))
            .unwrap()
            .iter()
            .all(|name| name == FORMATTED_NAME)
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn single_directory_has_no_drive_id_until_it_is_adopted() {
    let mounts = Mounts::new();
    let old = mounts.0.join("b");
    let cluster = read_or_create_identity(&old, BrokerId(1), None, Wall(1))
        .unwrap()
        .cluster;
    let id = |path: &Path| read_identity(path).unwrap().unwrap().drive;
    assert_eq!(mounts.open("b").drives[0].id, DriveId::ZERO);
    assert_eq!(id(&old), None);

    let members = mounts.open("abc");
    assert_eq!((members.home(), members.drives.len()), (old.as_path(), 3));
    for drive in &members.drives {
        assert_eq!(id(&drive.path), Some(drive.id));
        assert_eq!(
            read_identity(&drive.path).unwrap().unwrap().cluster,
            cluster
        );
    }
}

/// Every path below `directory`, with its contents if it is a file.
fn contents(directory: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.push((path.clone(), fs::read(path).ok()));
    }
    found.sort();
    found
}

#[test]
fn drive_of_an_earlier_format_is_refused_before_any_drive_changes() {
    for (names, file, version) in [
        ("b", IDENTITY_NAME, 2),
        ("ab", IDENTITY_NAME, 3),
        ("ab", LIST_NAME, 1),
    ] {
        let mounts = Mounts::new();
        let earlier = mounts.0.join("b");
        mounts.open(names);
        read_or_create_identity(&earlier, BrokerId(1), None, Wall(1)).unwrap();
        let mut bytes = fs::read(earlier.join(file)).unwrap();
        bytes[8] = version;
        for name in [IDENTITY_NAME, "lock"] {
            fs::remove_file(earlier.join(name)).unwrap();
        }
        fs::write(earlier.join(file), bytes).unwrap();

        let before = contents(&mounts.0);
        let expected = format!("has format version {version}, but this build requires at least");
        for names in ["b", "ab", "abc"] {
            mounts.expect_error(names, &expected);
        }
        let offline = [
            format_drive(&earlier).map(drop),
            crate::data_directory::loss::accept(&earlier, &[], false).map(drop),
        ];
        for result in offline {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(&expected), "{error}");
        }
        assert!(contents(&mounts.0) == before, "{names}: {file}");
    }
}

#[test]
fn drives_are_recognized_by_either_file_on_any_mount() {
    let mounts = Mounts::new();
    let before = mounts.open("ab").drives;
    mounts.swap("a", "b");
    fs::write(mounts.0.join("a").join(LIST_NAME), "damaged").unwrap();
    fs::remove_file(mounts.0.join("b").join(IDENTITY_NAME)).unwrap();
    let after = mounts.open("ab").drives;
    assert_eq!(
        (after[0].id, &after[0].path),
        (before[0].id, &before[1].path)
    );
    assert_eq!(
        DriveSet::open_offline(&after[1].path)
            .unwrap()
            .members
            .drives,
        after
    );
}

#[test]
fn missing_mount_is_an_error_until_its_drive_is_removed() {
    let mounts = Mounts::new();
    let missing = mounts.open("ab").drives[0].id.to_string();
    mounts.expect_error("abx", "Mount the drive");
    mounts.swap("a", "d");
    for names in ["ab", "b", "xb"] {
        mounts.expect_error(names, &missing);
    }
    assert!(mounts.is_empty("a"));

    assert_eq!(
        mounts
            .open_as(1, "ab", &[missing])
            .unwrap()
            .working()
            .count(),
        2
    );
    mounts.expect_error("abd", "was removed from this broker");
}

#[test]
fn foreign_and_repeated_drives_are_rejected() {
    for (broker, expected) in [(1, "belongs to another broker"), (2, "belongs to broker 2")] {
        let mounts = Mounts::new();
        mounts.open("ab");
        mounts.open_as(broker, "cd", &[]).unwrap();
        mounts.expect_error("abc", expected);
        mounts.expect_error("ad", expected);
        mounts.expect_error("aba", "a second mount");
    }
}

#[test]
fn failed_drive_may_be_absent_and_does_not_return_as_the_home() {
    let mounts = Mounts::new();
    let mut members = mounts.open("ab");
    members.drives[0].is_failed = true;
    members.generation += 1;
    members.write_to(&members.drives[1]).unwrap();
    mounts.swap("a", "d");
    assert_eq!(mounts.open("ab").working().count(), 1);
    assert!(mounts.is_empty("a"));

    mounts.swap("a", "d");
    let members = mounts.open("ab");
    assert_eq!(members.working().count(), 2);
    assert_eq!(members.home(), mounts.0.join("b"));
}

#[test]
fn broken_drive_fails_once_its_cluster_can_replace_the_metadata() {
    for file in [
        "a/corelog.drives",
        "a/corelog.identity",
        "a/lock",
        "a/drive-probe",
        "a/control/metadata.generation",
        "a/control/metadata.redb",
    ] {
        let mounts = Mounts::of_member();
        mounts.while_broken(file, || {
            mounts.expect_error("ab", "`seed_brokers`");
            let foreign = mounts.open_with(1, "ab", &[], Some(&|| Ok(ClusterId::ZERO)));
            assert!(foreign.is_err() && !mounts.is_stale("b"), "{file}");

            let members = mounts.open_in_cluster("ab").unwrap();
            assert_eq!(members.home(), mounts.0.join("b"), "{file}");
            assert!(members.drives[1].is_failed && members.drives[1].is_released);
            assert!(mounts.is_stale("b"), "{file}");
            // The broker has crashed before it had a new store.
            mounts.open_in_cluster("ab").unwrap();
        });
    }
}

#[test]
fn drive_that_breaks_after_its_checks_is_broken_in_the_next_attempt() {
    for (faulty, good) in [("a", "b"), ("b", "a")] {
        let mounts = Mounts::of_member();
        let file = format!("{faulty}/{LIST_NAME}.aside");
        let error = mounts.while_broken(&file, || mounts.open_in_cluster("ab").unwrap_err());
        let broken = BrokenDrives::of(&error);
        let error = mounts
            .open_without(&broken, 1, "ab", &[], None)
            .unwrap_err();
        assert!(error.to_string().contains("`seed_brokers`"), "{error}");
        assert!(!mounts.is_stale(good));

        let members = mounts.open_without(&broken, 1, "ab", &[], Some(&|| Ok(CLUSTER)));
        let members = members.unwrap();
        assert_eq!(members.home(), mounts.0.join(good));
        assert!(members.drives[1].is_failed && members.drives[1].is_released);
        assert!(mounts.is_stale(good) && !mounts.is_stale(faulty));
    }
}

#[test]
fn drive_that_breaks_while_it_is_added_joins_after_its_repair() {
    for name in ["lock", "corelog.drives.aside", "corelog.identity.aside"] {
        let mounts = Mounts::new();
        mounts.open("ab");
        let members = mounts.while_broken(&format!("c/{name}"), || mounts.open("abcd"));
        assert_eq!(members.working().count(), 3, "{name}");
        assert_eq!(mounts.open("abd").working().count(), 3, "{name}");
        assert_eq!(mounts.open("abcd").working().count(), 4, "{name}");
        assert!(!mounts.is_stale("a"), "{name}");
    }
}

#[test]
fn drive_does_not_return_with_a_list_of_accepted_losses() {
    let mounts = Mounts::of_member();
    let list = mounts.0.join("a/loss.accepted");
    fs::write(&list, "").unwrap();
    mounts.while_broken("a/drive-probe", || mounts.open_in_cluster("ab").unwrap());
    assert_eq!(mounts.open_in_cluster("ab").unwrap().working().count(), 1);
    fs::remove_file(list).unwrap();
    assert_eq!(mounts.open_in_cluster("ab").unwrap().working().count(), 2);
}

#[test]
fn step_breaks_no_drive_without_a_device_error() {
    let mounts = Mounts::new();
    let home = mounts.open("ab").drives.remove(0);
    let count = |error: io::Error| {
        let error = home.run(move |_| Err::<(), _>(error)).unwrap_err();
        BrokenDrives::of(&error).count()
    };
    assert_eq!(count(io::Error::from_raw_os_error(libc::EIO)), 1);
    for code in [libc::ENOENT, libc::ENOSPC, libc::EACCES, libc::EMFILE] {
        assert_eq!(count(io::Error::from_raw_os_error(code)), 0, "{code}");
    }
    assert_eq!(count(io::Error::other("a newer build wrote the store")), 0);
}

#[test]
fn directory_is_not_adopted_while_another_has_files() {
    let mounts = Mounts::new();
    mounts.open("cd");
    for name in ["a", "b"] {
        read_or_create_identity(&mounts.0.join(name), BrokerId(1), None, Wall(1)).unwrap();
    }
    for names in ["ab", "ba", "acd", "cda"] {
        mounts.open_as(1, names, &[]).unwrap_err();
        for name in ["a", "b"] {
            assert_eq!(Label::read(&mounts.0.join(name)).unwrap().id(), None);
        }
    }
}

#[test]
fn missing_mount_is_not_taken_for_a_broken_drive() {
    let mounts = Mounts::of_member();
    mounts.swap("a", "d");
    mounts.while_broken("c/corelog.drives", || {
        for names in ["b", "ab", "xb", "abc", "xbc"] {
            let error = mounts.open_in_cluster(names).unwrap_err().to_string();
            assert!(error.contains("is missing"), "{names}: {error}");
        }
    });
    assert!(!mounts.is_stale("b"));

    // The drive is broken at its new mount point.
    let members = mounts.while_broken("d/corelog.drives", || mounts.open_in_cluster("bd"));
    assert_eq!(members.unwrap().working().count(), 1);
}

#[test]
fn drives_that_ran_without_each_other_are_not_trusted() {
    let mounts = Mounts::of_member();
    for file in ["a/corelog.drives", "b/corelog.drives"] {
        mounts.while_broken(file, || mounts.open_in_cluster("ab").unwrap());
    }
    for name in ["a", "b"] {
        // A rebuilt store has no mark.
        fs::remove_file(mounts.0.join(name).join("control/metadata.generation")).unwrap();
    }
    assert_eq!(mounts.open_in_cluster("ab").unwrap().working().count(), 2);
    assert!(mounts.is_stale("a") && mounts.is_stale("b"));
}

#[test]
fn interrupted_move_leaves_exactly_one_current_directory() {
    let id = PartitionId {
        topic: TopicId([7; 16]),
        partition: PartitionIndex(3),
    };
    let steps: [fn(&mut DirectoryMove) -> io::Result<()>; 4] = [
        DirectoryMove::copy_rest,
        |moving| moving.retire_original().map(drop),
        |moving| moving.publish_copy(),
        |moving| moving.remove_original(),
    ];
    for done in 0..=steps.len() {
        let mounts = Mounts::new();
        mounts.open("ab");
        let roots = ["a", "b"].map(|name| mounts.0.join(name));
        let logs = roots.each_ref().map(|root| root.join(directory_path(&id)));
        let segment = |drive: usize, base| logs[drive].join(LogFile::Segment(Offset(base)).name());
        fs::create_dir_all(&logs[0]).unwrap();
        for base in 0..3 {
            fs::write(segment(0, base), "old").unwrap();
            fs::write(segment(0, base).with_extension("seal"), "").unwrap();
        }
        let mut moving = DirectoryMove::new(id, &roots[0], &roots[1]);
        let error = moving.copy_sealed(&|| Ok(u64::MAX), &|| 8).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        moving.copy_sealed(&|| Ok(u64::MAX), &|| 9).unwrap();
        // Retention, a repair and a roll.
        fs::remove_file(segment(0, 0)).unwrap();
        fs::write(segment(0, 1), "new").unwrap();
        fs::write(segment(0, 3), "new").unwrap();
        for step in &steps[..done] {
            step(&mut moving).unwrap();
        }

        // Starts without one of the drives must not destroy their half.
        for root in &roots {
            let drive = Drive {
                path: root.clone(),
                ..Drive::default()
            };
            transfer::settle(&[&drive], false).unwrap();
        }
        mounts.open("ab");
        let owner = usize::from(done >= 2);
        let contents =
            [0, 1, 2, 3].map(|base| fs::read_to_string(segment(owner, base)).unwrap_or_default());
        assert_eq!(contents, ["", "new", "old", "new"], "after step {done}");
        assert!(!logs[1 - owner].exists(), "after step {done}");
        assert!(mounts.is_empty("a/outgoing") && mounts.is_empty("b/incoming"));
    }
}

#[test]
fn original_is_kept_if_the_target_of_its_move_is_removed() {
    let id = PartitionId {
        topic: TopicId([7; 16]),
        partition: PartitionIndex(3),
    };
    let mounts = Mounts::new();
    let drives = mounts.open("ab").drives;
    let mut moving = DirectoryMove::new(id, &drives[0].path, &drives[1].path);
    moving.copy_sealed(&|| Ok(u64::MAX), &|| u64::MAX).unwrap();
    moving.copy_rest().unwrap();
    moving.retire_original().unwrap();
    mounts.open_as(1, "a", &[drives[1].id.to_string()]).unwrap();
    assert!(!mounts.is_empty("a/lost"));
}

#[test]
fn objects_of_a_former_default_store_are_found_on_any_drive() {
    let mounts = Mounts::new();
    let members = mounts.open("ab");
    let [home, other] = ["a", "b"].map(|name| mounts.0.join(name));
    assert_eq!(objects::store_drive(&members).unwrap().path, home);
    fs::create_dir_all(other.join("objects/cluster")).unwrap();
    fs::write(other.join("objects/cluster/payload"), "content").unwrap();
    assert_eq!(objects::store_drive(&members).unwrap().path, other);
}

#[test]
fn unformatted_directory_is_not_added() {
    let mounts = Mounts::new();
    let paths = ["a", "b", "u"].map(|name| mounts.0.join(name));
    fs::create_dir(&paths[2]).unwrap();
    let drives = mounts.open("ab").drives;
    mounts.expect_error("abu", "is not formatted");
    assert!(next_start::check(&drives, &paths, &[]).is_err());
    assert_eq!(
        paths.map(|path| format_drive(&path).unwrap()),
        [false, false, true]
    );
    assert_eq!(mounts.open("abu").drives.len(), 3);
}

#[test]
fn configured_mount_points_must_be_mounted() {
    let mounts = Mounts::new();
    let host = mounts.0.canonicalize().unwrap();
    let root = host.display();
    let write = |name: &str, content: String| {
        fs::create_dir_all(host.join(name).parent().unwrap()).unwrap();
        fs::write(host.join(name), content).unwrap();
    };
    write(
        "etc/fstab",
        format!("w / xfs\nx {root}/a/ xfs\ny {root}/b xfs\n#z {root}/d xfs\n"),
    );
    write(
        "etc/systemd/system/c.mount",
        format!("[Mount]\nWhere={root}/c\n"),
    );
    write("proc/self/mounts", format!("y {root}/b xfs rw 0 0\n"));
    std::os::unix::fs::symlink("a", host.join("link")).unwrap();
    for name in ["a", "a/data", "link/data", "c"] {
        let error = reject_unmounted_on(&host, &host.join(name)).unwrap_err();
        assert!(error.to_string().contains("is not mounted"), "{error}");
    }
    for name in ["ab", "b", "b/data", "d"] {
        reject_unmounted_on(&host, &host.join(name)).unwrap();
    }
}

#[test]
fn returning_drive_that_fails_reads_stays_failed_or_is_named() {
    let mounts = Mounts::new();
    let mut members = mounts.open("ab");
    let fail = |_: &Drive| Err(io::Error::from_raw_os_error(libc::EIO));
    let error = journal::on_each_drive(&members, fail).unwrap_err();
    let remedy = format!("{} to `removed_drives`", members.drives[0].id);
    assert!(error.to_string().contains(&remedy), "{error}");

    members.drives[1].is_failed = true;
    members.generation += 1;
    members.write_to(&members.drives[0]).unwrap();
    fs::write(mounts.0.join("b/topics"), "not a directory").unwrap();
    assert_eq!(mounts.open("ab").working().count(), 1);
}

#[test]
fn throttled_copy_ends_when_it_is_cancelled() {
    let id = PartitionId {
        topic: TopicId([7; 16]),
        partition: PartitionIndex(3),
    };
    let mounts = Mounts::new();
    let [from, to] = ["a", "b"].map(|name| mounts.0.join(name));
    let log = from.join(directory_path(&id));
    fs::create_dir_all(&log).unwrap();
    fs::write(log.join(LogFile::Seal(Offset(0)).name()), [0; 600]).unwrap();
    let rate = std::cell::Cell::new(Some(1));
    let bytes_per_s = || rate.take().ok_or_else(|| io::Error::other("cancelled"));
    let result = DirectoryMove::new(id, &from, &to).copy_sealed(&bytes_per_s, &|| u64::MAX);
    assert_eq!(result.unwrap_err().to_string(), "cancelled");
}

#[test]
fn restart_check_agrees_with_the_next_start() {
    // The directory `l` is a link to `b`, and `x` does not exist.
    for (names, is_removed, is_failed, problem) in [
        ("ba", false, false, None),
        ("abc", false, false, None),
        ("al", false, false, None),
        ("a", true, false, None),
        ("ax", false, true, None),
        ("a", false, false, Some("no longer configured")),
        ("ac", false, false, Some("no longer configured")),
        ("abx", false, false, Some("create the directory")),
        ("abb", false, false, Some("is repeated")),
        ("abl", false, false, Some("is not empty")),
        ("ab", true, false, Some("is in both")),
    ] {
        let mounts = Mounts::new();
        std::os::unix::fs::symlink("b", mounts.0.join("l")).unwrap();
        let mut members = mounts.open("ab");
        members.drives[1].is_failed = is_failed;
        members.write_to(&members.drives[0]).unwrap();
        let removed = Vec::from_iter(is_removed.then(|| members.drives[1].id.to_string()));
        let paths = Vec::from_iter(names.chars().map(|name| mounts.0.join(name.to_string())));
        let checked = next_start::check(&members.drives, &paths, &removed);
        let started = mounts.open_as(1, names, &removed);
        assert_eq!(checked.is_ok(), started.is_ok(), "{names}: {started:?}");
        match problem {
            Some(text) => assert!(checked.unwrap_err().to_string().contains(text), "{names}"),
            None => checked.unwrap(),
        }
    }
}

#[test]
fn restart_check_does_not_read_the_current_drives() {
    let mounts = Mounts::new();
    let drives = mounts.open("ab").drives;
    drop(mounts);
    let paths = Vec::from_iter(drives.iter().map(|drive| drive.path.clone()));
    next_start::check(&drives, &paths, &[]).unwrap();
}

#[test]
fn replacement_that_is_not_mounted_leaves_the_store_trusted() {
    let mounts = Mounts::new();
    let drives = mounts.open("ab").drives;
    let home = &drives[0].path;
    let removed = [drives[1].id.to_string()];
    fs::write(metadata_store::path(home), "").unwrap();
    mounts.open_as(1, "ax", &removed).unwrap_err();
    assert!(!metadata_store::is_stale(home).unwrap());
    mounts.open_as(1, "ac", &removed).unwrap();
    assert!(metadata_store::is_stale(home).unwrap());
}

#[test]
fn directory_that_accept_loss_has_emptied_needs_no_formatting() {
    let mounts = Mounts::new();
    fs::create_dir_all(mounts.0.join("u").join(LOST_NAME)).unwrap();
    assert_eq!(mounts.open("ua").drives.len(), 2);
}

#[test]
fn limit_on_open_files_fails_no_drive() {
    assert!(is_device_error(&io::Error::from_raw_os_error(libc::EIO)));
    assert!(!is_device_error(&io::Error::from_raw_os_error(
        libc::EMFILE
    )));
}
