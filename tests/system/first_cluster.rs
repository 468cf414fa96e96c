//! `cluster init`, and the procedure in `docs/first-cluster.md`.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use corelog_cluster::remove_settings_from_environment;
use corelog_harness::broker::{binary, free_ports};
use corelog_harness::scratch::Scratch;

/// The user and the group `nobody`.
const NOBODY: u32 = 65_534;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A directory that an unprivileged user owns and can reach.
fn home() -> Scratch {
    if !is_root() {
        return Scratch::new("first-cluster").unwrap();
    }
    let home = Scratch::within(Path::new("/var/tmp"), "first-cluster").unwrap();
    chown(home.path(), Some(NOBODY), Some(NOBODY)).unwrap();
    home
}

#[track_caller]
fn run_unprivileged(home: &Scratch, script: &str) -> String {
    let mut command = Command::new("bash");
    remove_settings_from_environment(&mut command, &[]);
    command.args(["-eo", "pipefail", "-c", script]);
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let output = command.current_dir(home.path()).output().unwrap();
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{stdout}{stderr}");
    stdout.into_owned()
}

fn run_in(directory: &Scratch, script: &str) -> String {
    crate::readme::run(&format!("cd {:?}\n{script}", directory.path()), "")
}

#[test]
fn unprivileged_user_follows_the_page() {
    let home = home();
    // That user may be unable to reach the build directory.
    let program = binary().unwrap();
    run_in(
        &home,
        &format!("ln -L {program:?} corelog || cp {program:?} corelog; chmod a+rx corelog"),
    );
    let [kafka, http, peer, _core] = free_ports().unwrap();
    let local_arguments = format!(
        "file://$PWD/objects --config-dir $PWD/hosts/{{host}}/etc --data-dirs $PWD/hosts/{{host}}/data \
         --kafka-port {kafka} --http-port {http} --peer-port {peer}"
    );
    let blocks = include_str!("../../docs/first-cluster.md").split("```");
    let mut commands = String::from_iter(blocks.filter_map(|block| block.strip_prefix("sh\n")));
    commands = commands.replace(
        "s3://example-bucket/corelog --object-store-options region=eu-west-1",
        &local_arguments,
    );
    for id in 1..=3 {
        commands = commands.replace(&format!("broker-{id}.example"), &format!("127.0.7.{id}"));
    }
    let checks = "
        corelog topic create tiered -c remote.storage.enable=true
        corelog topic describe orders --json
        if CORELOG_PROFILE= corelog cluster status --http 127.0.7.1:$http --ca-file cluster/ca.pem; then exit 1; fi
        if grep -r create_cluster hosts/*/etc; then exit 1; fi
        test ! -e hosts/127.0.7.1/etc/admin.password";
    let machines = include_str!("first_cluster.sh");
    let script = format!("{machines}http={http}\n{commands}{checks}");
    let output = run_unprivileged(&home, &script);
    assert!(output.contains("\nfirst order\n"), "{output}");
    assert!(output.contains("two-zones"), "{output}");
    // The command prints the same steps as the page.
    for step in commands
        .lines()
        .filter(|line| line.contains("corelog-setup"))
    {
        assert!(output.contains(step), "{step} is missing from {output}");
    }
}

#[test]
#[ignore = "requires root"]
fn account_of_the_broker_can_read_but_not_change_its_files() {
    let home = home();
    let modes = run_in(
        &home,
        "umask 077
        corelog cluster init a=a b=b c=c --no-object-store --owner nobody \
          --config-dir $PWD/etc --data-dirs $PWD/one,$PWD/two >&2
        PATH=${0%/*}:$PATH cluster/brokers/a/install --create-cluster >&2
        find two -type f | grep -q .
        stat -c '%U %a' etc etc/broker.key two",
    );
    assert_eq!(modes, "root 750\nroot 640\nnobody 750\n");
    run_unprivileged(
        &home,
        "cat etc/{corelog.toml,ca.pem,broker.pem,broker.key,secret,admin.password} >/dev/null
        touch one/file two/file
        test ! -w etc/broker.key
        test ! -r cluster/ca.key",
    );
}

#[test]
fn hosts_need_no_zones() {
    let directory = Scratch::new("first-cluster").unwrap();
    let output = run_in(
        &directory,
        "corelog cluster init a b c --no-object-store 2>&1; cat cluster/brokers/b/corelog.toml",
    );
    assert!(output.contains("broker_id = 2"), "{output}");
    assert!(
        !output.contains("zone =") && !output.contains("warning"),
        "{output}"
    );
}

#[test]
fn later_runs_add_brokers_and_never_replace_a_secret() {
    let directory = Scratch::new("first-cluster").unwrap();
    let init = "corelog cluster init --owner $(id -u) --config-dir $PWD/etc --data-dirs $PWD/data";
    let output = run_in(
        &directory,
        &format!(
            "{init} a=a b=b c=c --no-object-store >&2
            cluster/brokers/a/install >&2
            find cluster etc -type f | xargs sha256sum >sums
            {init} a=a b=b c=c --no-object-store -d other >&2
            {init} a=a b=b c=c [fd00::4]=a --no-object-store --json
            cmp cluster/brokers/{{a,fd00::4}}/secret
            find cluster -type f -perm /077
            find cluster/brokers -name ca.key"
        ),
    );
    let summary: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!(summary["new_hosts"], serde_json::json!(["fd00::4"]));

    let assert_fails = |command: &str, expected: &str| {
        let output = run_in(&directory, &format!("! {command} 2>&1"));
        assert!(output.contains(expected), "{command}: {output}");
    };
    let steps = run_in(
        &directory,
        &format!("{init} a=a fd00::2=b --no-object-store -d ipv6"),
    );
    assert!(steps.contains(r#""[$host]":corelog-setup"#), "{steps}");
    assert_fails(
        &format!("(mkdir empty && cd empty && {init} a=a b=b --no-object-store -d .)"),
        "name a new one",
    );
    for (arguments, expected) in [
        ("a=a b=b c=c", "pass --object-store-url"),
        ("a=a b=b --object-store-url bucket", "must start with"),
        ("a=a b c=c --no-object-store", "b has no zone"),
        ("a=a a=b --no-object-store", "listed twice"),
        ("a=a ../b=b --no-object-store", "not a host name"),
        ("x=a y=b --no-object-store", "with other hosts"),
        ("a=a b=b --no-object-store -d etc", "other files"),
        ("a=b b=a c=c --no-object-store -d other", "another zone"),
        (
            "a=a b=b c=c --object-store-url s3://b -d other",
            "another object_store_url",
        ),
    ] {
        assert_fails(&format!("{init} {arguments}"), expected);
    }
    assert_fails("other/brokers/a/install", "belongs to another cluster");
    assert_fails(
        "cluster/brokers/b/install --create-cluster",
        "only the first",
    );
    run_in(&directory, "sha256sum --check sums");
}

#[test]
fn copies_and_installed_secrets_follow_a_rotation() {
    let directory = Scratch::new("first-cluster").unwrap();
    let output = run_in(
        &directory,
        r#"init() {
            corelog cluster init --owner $(id -u) --config-dir $PWD/etc --data-dirs $PWD/data --no-object-store "$@" >&2
        }
        offer() {
            printf "$1" >cluster/secret
            init a b
            cluster/brokers/a/install >&2
        }
        init a b c
        cluster/brokers/a/install >&2
        old=$(cat cluster/secret) new=the-next-secret-of-the-cluster
        for wrong in "$new" "$new\n---\n$old" "$old\n$new"; do
            if offer "$wrong" 2>errors; then exit 1; fi
            grep -q 'next step of its rotation' errors
        done
        for step in "$old\r\n---\r\n$new\r\n" "$new\n---\n$old\n" "$new\n"; do
            offer "$step"
        done
        if cluster/brokers/c/install 2>errors; then exit 1; fi
        grep -q 'has rotated its secret' errors
        init a b d
        find cluster -type f -perm /077
        grep -l $new etc/secret cluster/brokers/*/secret"#,
    );
    // The removed broker c does not get the new secret.
    let expected = [
        "etc/secret",
        "cluster/brokers/a/secret",
        "cluster/brokers/b/secret",
        "cluster/brokers/d/secret",
    ];
    assert_eq!(Vec::from_iter(output.lines()), expected);
}

#[test]
fn hosts_keep_their_ids_when_brokers_are_replaced() {
    // Version 0.1.0 wrote no `ids`.
    for downgrade in ["true", "rm -r cluster/ids"] {
        let directory = Scratch::new("first-cluster").unwrap();
        let output = run_in(
            &directory,
            &format!(
                "init() {{ corelog cluster init --no-object-store \"$@\" >&2; }}
                init a b c
                {downgrade}
                # The broker c is removed, and b gets a new certificate.
                rm -r cluster/brokers/{{b,c}}
                init d b a
                init b d e
                cd cluster/brokers
                grep broker_id */corelog.toml
                grep -h 'seed_brokers\\|bootstrap' e/corelog.toml ../admin.toml
                ls */admin.password"
            ),
        );
        let expected = [
            "a/corelog.toml:broker_id = 1",
            "b/corelog.toml:broker_id = 2",
            "d/corelog.toml:broker_id = 4",
            "e/corelog.toml:broker_id = 5",
            r#"seed_brokers = "b:9192,d:9192""#,
            r#"bootstrap = "b:9092,d:9092,e:9092""#,
            "a/admin.password",
        ];
        assert_eq!(Vec::from_iter(output.lines()), expected, "{downgrade}");
    }
}
