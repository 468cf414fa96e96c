//! Single texts as kernels write them.

use super::readings::{cgroup_limits, cpu_list};
use super::*;

#[test]
fn lists_of_cpus_are_read_and_nonsense_is_not() {
    assert_eq!(cpu_list("0-2,8\n"), Some(vec![0, 1, 2, 8]));
    assert_eq!(cpu_list("7"), Some(vec![7]));
    for text in ["", "3-1", "0-99999999", "a", "-"] {
        assert_eq!(cpu_list(text), None, "{text}");
    }
}

#[test]
fn limits_are_looked_for_in_all_groups_above() {
    assert_eq!(
        cgroup_limits("0::/a/b\n"),
        [
            "/sys/fs/cgroup/a/b/cpu.max",
            "/sys/fs/cgroup/a/b/memory.max",
            "/sys/fs/cgroup/a/cpu.max",
            "/sys/fs/cgroup/a/memory.max",
            "/sys/fs/cgroup/cpu.max",
            "/sys/fs/cgroup/memory.max",
        ]
    );
    let older = cgroup_limits("4:memory:/a\n2:cpu,cpuacct:/\n1:name=systemd:/\n");
    assert_eq!(
        older,
        [
            "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
            "/sys/fs/cgroup/cpu/cpu.cfs_quota_us",
            "/sys/fs/cgroup/cpu/cpu.cfs_period_us",
        ]
    );
}

#[test]
fn an_older_group_without_limits_has_none() {
    let readings = readings(
        "\
/proc/self/cgroup:
    4:memory:/
    2:cpu:/
/proc/meminfo:
    MemTotal:        8000000 kB
/sys/fs/cgroup/memory/memory.limit_in_bytes = 9223372036854771712
/sys/fs/cgroup/cpu/cpu.cfs_quota_us = -1
/sys/fs/cgroup/cpu/cpu.cfs_period_us = 100000
",
    );
    assert_eq!(Processors::of(&readings, None).quota_cpus, None);
    assert_eq!(Memory::of(&readings).limit_bytes, None);
}

#[test]
fn the_innermost_mount_counts_also_with_blanks_in_its_path() {
    let readings = readings(
        "\
/proc/self/mountinfo:
    22 1 8:1 / / rw - ext4 /dev/sda1 rw
    30 22 8:2 / /srv rw - ext4 /dev/sda2 rw
    31 30 8:3 / /srv/two\\040words rw,relatime shared:9 master:2 - xfs /dev/sda3 rw,relatime
",
    );
    let at = |path: &str, number| {
        let mount = Storage::of(&readings, path, number).mount.unwrap();
        (mount.at, mount.options.len())
    };
    assert_eq!(at("/srv/two words/a", (8, 3)), ("/srv/two words".into(), 2));
    assert_eq!(at("/srv/other", (8, 2)), ("/srv".into(), 1));
    assert_eq!(at("/srvother", (8, 1)), ("/".into(), 1));
}

#[test]
fn an_old_kernel_is_told_what_its_io_uring_lacks() {
    let none = Readings::default();
    let ring = |operations: Vec<u8>| {
        let features = 0b101;
        let answer = RingAnswer::Given {
            features,
            operations,
        };
        Ring::of(&none, answer)
    };
    let Ring::Works {
        features, missing, ..
    } = ring((0..22).collect())
    else {
        panic!("there is a ring");
    };
    assert_eq!(features, ["single_mmap", "submit_stable"]);
    assert_eq!(missing, ["read", "write"]);
    let mut tried = all_well((0, 0));
    tried.io_uring = RingAnswer::Given {
        features: 0,
        operations: Vec::new(),
    };
    let report = Report::new(&none, tried);
    assert_eq!(judged(&report), [(Grade::Slows, "io_uring")]);
    assert!(remedy(&report, "io_uring").contains("5.11"));
}

#[test]
fn direct_io_that_a_broker_cannot_use_stops_it() {
    for direct_io in [
        DirectIo::Refused {
            says: String::from("Invalid argument (os error 22)"),
        },
        DirectIo::Works {
            offset_align_bytes: Some(16_384),
            memory_align_bytes: Some(512),
        },
    ] {
        let mut tried = all_well((0, 0));
        tried.folder.direct_io = direct_io;
        let report = Report::new(&Readings::default(), tried);
        assert_eq!(judged(&report), [(Grade::Stops, "folder.direct_io")]);
    }
}

#[test]
fn a_folder_that_this_user_may_not_write_is_named_with_the_way_out() {
    let mut tried = all_well((0, 0));
    tried.folder.direct_io = DirectIo::Forbidden {
        says: String::from("Permission denied (os error 13)"),
    };
    let report = Report::new(&Readings::default(), tried);
    assert_eq!(judged(&report), [(Grade::Stops, "folder.access")]);
    assert!(remedy(&report, "folder.access").contains("install -d -o"));
}

#[test]
fn more_cores_than_any_machine_has_are_a_finding_and_no_panic() {
    let machine = "\
/proc/meminfo:
    MemTotal:        8000000 kB
/proc/self/status:
    Cpus_allowed_list:\t0-3
";
    let mut tried = all_well((0, 0));
    tried.limits.cores = usize::MAX;
    let report = Report::new(&readings(machine), tried);
    assert!(remedy(&report, "processors.too_few").contains("cores = 4"));
    assert!(remedy(&report, "memory.size").contains("fewer `cores`"));
}

#[test]
fn the_names_in_json_stay_as_they_are() {
    let mut tried = all_well((0, 0));
    tried.folder.available_bytes = Some(0);
    let report = Report::new(&Readings::default(), tried);
    let json = serde_json::to_value(&report).unwrap();
    let keys: Vec<&String> = json.as_object().unwrap().keys().collect();
    assert_eq!(
        keys,
        [
            "findings",
            "folder",
            "interfaces",
            "io_uring",
            "limits",
            "memory",
            "processors",
            "storage",
            "system"
        ]
    );
    let finding = &json["findings"][0];
    assert_eq!(finding["grade"], "stops");
    assert_eq!(finding["about"], "folder.room");
    assert!(finding["remedy"].as_str().unwrap().contains("retention.ms"));
    assert_eq!(json["io_uring"]["state"], "works");
}
