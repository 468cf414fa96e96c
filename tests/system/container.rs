//! The broker and the other commands under seccomp filters that forbid io_uring.

use std::process::Command;

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::container::Sandbox;
use corelog_harness::http::Connection;
use corelog_harness::message_api;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::TestCluster;

use crate::load::Load;

const WARNING: &str = "falling back to epoll";

fn broker_with(io_backend: &str, sandbox: Option<Sandbox>) -> Broker {
    let options = Options {
        arguments: vec![format!("--io-backend={io_backend}")],
        ..Options::default()
    };
    let mut broker = Broker::new(options).unwrap();
    broker.sandbox = sandbox;
    broker
}

fn assert_backend(broker: &Broker, backend: &str) {
    let series = format!("corelog_io_backend_info{{core=\"0\",backend=\"{backend}\"}}");
    assert_eq!(broker.counter(&series).unwrap(), 1, "{series}");
}

#[test]
fn broker_falls_back_with_one_warning_and_keeps_its_data() {
    let mut broker = broker_with("auto", None);
    broker.restart().unwrap();
    assert_backend(&broker, "io_uring");
    let mut http = Connection::open(&broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "orders", 1).unwrap();
    message_api::publish(&mut http, "orders", &[("key", "value")]).unwrap();
    let sandboxes = [
        Sandbox::failing(
            libc::ENOSYS,
            &[
                libc::SYS_io_uring_setup,
                libc::SYS_pwritev2,
                libc::SYS_epoll_pwait2,
            ],
        ),
        Sandbox::failing(libc::EPERM, &[libc::SYS_io_uring_enter]),
        Sandbox::DOCKER,
    ];
    for (round, sandbox) in (1..).zip(sandboxes) {
        broker.kill9().unwrap();
        // The first run uses io_uring, and warns about an ordinary user's locked-memory limit.
        let memory_warnings = broker.log_tail().matches("locked-memory").count();
        broker.sandbox = Some(sandbox);
        broker.restart().unwrap();
        assert_backend(&broker, "epoll");
        let log = broker.log_tail();
        assert_eq!(log.matches(WARNING).count(), round);
        assert_eq!(log.matches("locked-memory").count(), memory_warnings);
        let mut http = Connection::open(&broker.http_address()).unwrap();
        let read = message_api::fetch(&mut http, &format!("group-{round}"), "orders", 10, 10_000);
        assert_eq!(read.unwrap().len(), round);
        message_api::publish(&mut http, "orders", &[("key", "value")]).unwrap();
    }
    assert!(broker.stop().unwrap().success());
}

#[test]
fn explicit_backend_is_the_only_one_tried() {
    let error = broker_with("io_uring", Some(Sandbox::DOCKER))
        .restart()
        .unwrap_err();
    assert!(
        error.to_string().contains("io_uring is unavailable"),
        "{error}"
    );

    let fatal = Sandbox {
        action: libc::SECCOMP_RET_KILL_PROCESS,
        ..Sandbox::DOCKER
    };
    let mut broker = broker_with("epoll", Some(fatal));
    broker.restart().unwrap();
    assert_backend(&broker, "epoll");
    assert!(!broker.log_tail().contains(WARNING));
}

#[test]
fn cluster_moves_to_epoll_one_broker_at_a_time_under_load() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic("orders", 3).unwrap();
    let load = Load::start(&zones.addresses(), "orders", 3);
    for index in 0..zones.brokers.len() {
        let broker = &mut zones.brokers[index];
        broker.kill9().unwrap();
        broker.sandbox = Some(Sandbox::DOCKER);
        broker.restart().unwrap();
        assert_backend(broker, "epoll");
        zones.wait_converged("orders").unwrap();
    }
    load.check();
}

#[test]
fn other_commands_work_without_io_uring() {
    let mut broker = broker_with("auto", Some(Sandbox::DOCKER));
    broker.restart().unwrap();
    let bootstrap = broker.kafka_address();
    let scratch = Scratch::new("container").unwrap();
    let run = |arguments: &str| {
        let mut command = Command::new(binary().unwrap());
        command
            .args(arguments.split(' '))
            .current_dir(scratch.path());
        command.env_clear().env("CORELOG_BOOTSTRAP", &bootstrap);
        Sandbox::DOCKER.apply(&mut command);
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{arguments}: {text}");
        text
    };
    run("bench publish --topic load --partitions 1 --rate 100 --duration 1s");
    run("bench consume --topic load --verify");
    assert!(broker.stop().unwrap().success());
    run(&format!("log verify {}", broker.data_directory().display()));
    assert!(run("tune probe --data-dir .").contains("epoll"));
    for measurement in ["net", "core --data-dir core", "disk --data-dir disk"] {
        assert!(run(&format!("tune {measurement} --duration 1s")).contains(WARNING));
    }
}
