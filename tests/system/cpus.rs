//! The CPU affinity of a broker's threads, and `tune apply` on a fixture.

use std::fs;
use std::path::Path;
use std::process::Command;

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::container::Sandbox;
use corelog_harness::scratch::Scratch;
use corelog_harness::{message_api, wait};
use corelog_shard::cpus::read_topology;
use corelog_tuning::probe::readings::parse_cpu_list;

/// The names of the broker's threads that may run on `cpu`.
fn threads_on(broker: &Broker, cpu: usize) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", broker.process_id().unwrap())).unwrap();
    let names = tasks.filter_map(|task| {
        let status = fs::read_to_string(task.ok()?.path().join("status")).ok()?;
        let field = |name: &str| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .unwrap()
                .trim()
        };
        let cpus = parse_cpu_list(field("Cpus_allowed_list:")).unwrap();
        cpus.contains(&cpu).then(|| field("Name:").to_owned())
    });
    names.collect()
}

#[test]
fn restart_with_fewer_listed_cpus_keeps_the_data_and_isolates_the_core() {
    let [_, .., cpu] = *read_topology().usable() else {
        return eprintln!("skipped: requires two CPUs");
    };
    let mut first = Broker::start(Options::default()).unwrap();
    let mut http = first.http().unwrap();
    message_api::create_topic(&mut http, "orders", 4).unwrap();
    let messages = [("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")];
    message_api::publish(&mut http, "orders", &messages).unwrap();
    first.kill9().unwrap();

    let mut broker = Broker::new(Options {
        cores: 1,
        // Only `serve` has the setting.
        is_cluster_member: true,
        data_directory: Some(first.data_directory()),
        arguments: vec![format!("--cpus={cpu}")],
        ..Options::default()
    })
    .unwrap();
    broker.sandbox = Some(Sandbox {
        action: libc::SECCOMP_RET_KILL_PROCESS,
        ..Sandbox::failing(libc::EPERM, &[libc::SYS_mbind, libc::SYS_set_mempolicy])
    });
    broker.restart().unwrap();
    let mut http = broker.http().unwrap();
    message_api::publish(&mut http, "orders", &messages).unwrap();
    let mut received = 0;
    wait::until("all messages are received", || {
        received += message_api::fetch(&mut http, "readers", "orders", 10, 1_000)
            .unwrap()
            .len();
        received >= 2 * messages.len()
    });
    wait::for_state(|| threads_on(&broker, cpu), |names| *names == ["core-0"]);
    let log = broker.log_tail();
    assert!(!log.contains("arena") && !log.contains("affinity"), "{log}");
}

#[test]
fn broker_with_fewer_cores_than_cpus_may_run_on_each() {
    let [first, .., last] = *read_topology().usable() else {
        return eprintln!("skipped: requires two CPUs");
    };
    let options = Options {
        cores: 1,
        ..Options::default()
    };
    let broker = Broker::start(options).unwrap();
    for cpu in [first, last] {
        let names = threads_on(&broker, cpu);
        assert!(names.iter().any(|name| name == "core-0"), "{names:?}");
    }
}

fn tune_apply(root: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(binary().unwrap());
    command.args(["tune", "apply", "--root", "."]);
    if !arguments.contains(&"--undo") {
        command.args(["--data-dirs", "a,b"]);
    }
    let output = command.args(arguments).current_dir(root).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn tune_apply_writes_only_with_execute() {
    let scratch = Scratch::new("tune-apply").unwrap();
    let backlog = scratch.path().join("proc/sys/net/core/somaxconn");
    fs::create_dir_all(backlog.parent().unwrap()).unwrap();
    fs::write(&backlog, "128").unwrap();
    for (arguments, printed, value) in [
        (&[][..], "somaxconn: 128 -> 4096", "128"),
        (
            &["--execute", "--json"],
            r#""to":"4096","state":"changed""#,
            "4096",
        ),
        (&["--undo"], "somaxconn: 4096 -> 128", "4096"),
        (&["--undo", "--execute"], "changed", "128"),
    ] {
        let text = tune_apply(scratch.path(), arguments);
        assert!(text.contains(printed), "{text}");
        assert_eq!(fs::read_to_string(&backlog).unwrap(), value);
    }
}
