//! `export`, `apply` and `--if-not-exists`.

use corelog_steps::security::OPERATOR;

use super::cli::Shell;
use super::{Secured, Setup};

fn operator_of(secured: &Secured) -> Shell {
    Shell::new(Some(&secured.profile(OPERATOR)))
}

/// The profile of the operator of another cluster, as a flag.
fn profile_flag(secured: &Secured) -> String {
    format!("--profile {}", secured.profile(OPERATOR).display())
}

#[track_caller]
fn assert_converged(shell: &Shell, arguments: &str) {
    assert_eq!(
        shell.run(&format!("corelog apply --check --json {arguments}")),
        ""
    );
}

#[test]
fn export_reproduces_a_cluster_and_a_second_apply_changes_nothing() {
    let [source, target] = [(); 2].map(|()| Setup::standalone().cores(1).start());
    let shell = operator_of(&source);
    shell.run(
        "corelog cluster config set default_retention_ms=30d
         corelog tenant create shop --weight 3 --priority low
         corelog topic create shop/archive
         corelog cluster config set default_retention_ms=2d default_compression_type=zstd
         corelog cluster config set log_level=warn --broker 1
         corelog quota rule set --tenants --groups 100
         corelog quota rule set --client-id 'batch job' --egress-bytes-per-s 1MB
         corelog quota set shop --partitions 50
         corelog topic create shop/orders.eu -p 3 -c corelog.order=key -c retention.ms=7d
         corelog topic create shop/failed routed -c corelog.partitioner=routed
         corelog group settings 'billing v2' --tenant shop -c corelog.dead_letter.topic=failed -c corelog.paused=true
         corelog user create alice --tenant shop --admin --write-profile alice.toml
         corelog user create spiffe://shop/api --tenant shop --no-password
         echo secret | corelog user create bob --password-stdin --profile alice.toml
         corelog acl create --user bob --operation read,write --topic orders. --prefixed
         corelog acl create --user bob --operation all --group '*' --deny --host ::1
         corelog export plain.toml
         corelog export backup.toml --password-hashes",
    );
    shell.assert_private("backup.toml");
    let plain = shell.run("cat plain.toml");
    assert!(
        !plain.contains("SCRAM") && !plain.contains("paused"),
        "{plain}"
    );
    assert_converged(&shell, "--prune plain.toml");
    assert_converged(&shell, "--prune backup.toml");
    shell.fails(
        "corelog export x.toml --password-hashes --profile alice.toml",
        "operator",
    );

    let there = profile_flag(&target);
    shell.run(&format!(
        "corelog apply backup.toml --skip topics,groups --yes {there}"
    ));
    assert_eq!(
        shell.run(&format!("corelog topic list --tenant shop --json {there}")),
        ""
    );
    shell.run(&format!("corelog apply backup.toml {there}"));
    assert_converged(&shell, &format!("--prune backup.toml {there}"));
    shell.run(&format!(
        "corelog export copy.toml --password-hashes {there}; diff backup.toml copy.toml
         CORELOG_USER=bob CORELOG_PASSWORD=secret corelog whoami {there}"
    ));
    // The topic is older than the default of two days.
    let archive = target.get(OPERATOR, "/v1/topics/shop%2Farchive");
    assert_eq!(archive["settings"]["retention.ms"], "2592000000");
    assert_eq!(archive["settings"]["corelog.retention.wait"], "true");
}

const TEAM_FILE: &str = r#"cat > shop.toml <<'END'
[tenants.shop]
acls = [{ user = "api", operation = ["read", "write"], topic = "orders" }]
[tenants.shop.users.api]
password_env = "APPLY_PASSWORD_SHOP__API"
[tenants.shop.users.worker]
password_file = "worker.password"
[tenants.shop.topics.orders]
partitions = 2
retention.ms = "7d"
corelog.inline.max.bytes = -1
[tenants.shop.topics.old]
[tenants.shop.groups.billing]
corelog.retry.max.attempts = 5
END
mkdir -p passwords/shop; echo w1 > passwords/shop/worker.password"#;

#[test]
fn team_applies_its_own_file_and_prunes_only_on_request() {
    let secured = Setup::standalone().cores(1).start();
    let shell = operator_of(&secured);
    shell.run(TEAM_FILE);
    shell.run(
        "corelog cluster config set default_compression_type=lz4
         for repetition in 1 2; do
           corelog tenant create shop --if-not-exists
           corelog user create alice --tenant shop --admin --write-profile alice.toml --if-not-exists
           corelog topic create shop/old --if-not-exists
           corelog acl create --user api --tenant shop --operation read --topic orders --if-not-exists
           XDG_CONFIG_HOME=$PWD corelog profile create saved --if-not-exists
         done",
    );
    shell.fails(
        "corelog user create alice --no-password --if-not-exists",
        "is taken",
    );
    let team = |script: &str| {
        format!("export CORELOG_PROFILE=alice.toml APPLY_PASSWORD_SHOP__API=a1\n{script}")
    };
    let check = team("corelog apply shop.toml --check --prune");
    assert_eq!(shell.output(&check).status.code(), Some(3));

    // A refusal of the last object prevents the first change.
    for (addition, error) in [
        (
            "[tenants.shop.topics.zz]\nreplication_factor = 3",
            "bad.toml, line 15: topic shop/zz",
        ),
        (
            "[tenants.shop.topics.zz]\nsegment.bytes = 70000",
            "line 15: topic shop/zz: segment.bytes",
        ),
        ("[tenants.shop.quotas]\npartitions = 9", "only an operator"),
        ("[tenants.bank.topics.t]", "line 14: tenant bank"),
    ] {
        let script =
            format!("(cat shop.toml; echo '{addition}') > bad.toml; corelog apply bad.toml");
        shell.fails(&team(&script), error);
    }
    shell.fails(
        "APPLY_PASSWORD_SHOP__API=a1 corelog apply bad.toml --tenant shop",
        "--tenant allows only",
    );
    let small = "printf '[tenants.bank.topics.t]\nsegment.bytes = 70000' | corelog apply -";
    shell.fails(small, "standard input, line 2");
    assert_eq!(shell.json("corelog topic list --tenant shop").len(), 1);
    assert_eq!(shell.json("corelog tenant list").len(), 2);

    shell.run(&team(
        "corelog apply shop.toml; corelog publish old kept; corelog publish orders kept",
    ));
    shell.run(&check);
    // The operator's view of the same file, as Windows saves it.
    shell.run("(cat shop.toml; echo '[tenants.shop.users.alice]'; echo 'role = \"admin\"') | sed 's/$/\\r/' | iconv -t UTF-16 > windows.toml; APPLY_PASSWORD_SHOP__API=a1 corelog apply windows.toml --check");

    let login =
        |password| format!("CORELOG_USER=worker CORELOG_PASSWORD={password} corelog whoami");
    let plan = shell.run(&team("echo w2 > passwords/shop/worker.password; sed '/^password_file/a keep_old_password = true' shop.toml > both.toml; corelog apply both.toml"));
    assert!(
        plan.contains("valid until keep_old_password is removed"),
        "{plan}"
    );
    shell.run(&format!("{}; {}", login("w1"), login("w2")));
    shell.run(&team(
        "corelog apply both.toml --check; corelog apply shop.toml",
    ));
    shell.fails(&login("w1"), "invalid user name or password");

    shell.run("sed -i '/topics.old/d; s/, \"write\"//; /max.attempts/d' shop.toml");
    shell.run(&team("corelog apply shop.toml; corelog topic describe old"));
    assert_eq!(shell.output(&check).status.code(), Some(3));
    shell.fails(
        &team("corelog apply shop.toml --check"),
        "differ from the cluster in 2 objects",
    );
    let error = shell.fails(&team("corelog apply shop.toml --prune"), "--yes");
    assert!(
        error.contains("2 objects") && error.contains("1 message"),
        "{error}"
    );
    shell.run(&team("corelog apply shop.toml --prune --yes"));
    shell.run(&check);
    assert_eq!(shell.json("corelog topic list --tenant shop").len(), 1);
    shell.fails(
        &team("sed -i 's/^retention.ms.*/retention.bytes = 1/' shop.toml; corelog apply shop.toml"),
        "--yes",
    );
}

/// A script that declares these users of the tenant `shop`, and applies them.
fn apply_users(users: &str, flags: &str) -> String {
    format!("printf '[tenants.shop.users]\\n%s' '{users}' > u.toml; corelog apply u.toml {flags}")
}

#[test]
fn file_reaches_only_the_passwords_of_its_tenant() {
    let secured = Setup::standalone().cores(1).start();
    let shell = operator_of(&secured);
    shell.run(
        r"mkdir -p passwords/shop passwords/bank linked; echo secret | tee own passwords/bank/b
          ln -s ../passwords/bank linked/shop
          cd passwords/shop; ln -s ../../own link
          printf 'pw\r\n  \n' > good; echo 'pw ' > spaces; printf 'pw\nmore' > lines",
    );
    let file = |name: &str, flags| apply_users(&format!(r#"u.password_file = "{name}""#), flags);
    for name in ["../../own", "../bank/b", "link", r#"'"$PWD"'/own"#] {
        shell.fails(&file(name, ""), "leads out of");
    }
    shell.fails(&file("b", "--password-dir linked"), "leads out of");
    shell.fails(&file("spaces", ""), "white space");
    shell.fails(&file("lines", ""), "more than one line");
    let colon = apply_users(r#""a:b".password_file = "good""#, "--dry-run");
    shell.fails(&colon, "an operator must create");

    let plan = shell.run(&file("good", "./u.toml"));
    assert!(plan.contains("passwords/shop/good)"), "{plan}");
    shell.run(
        "CORELOG_USER=u CORELOG_PASSWORD=pw corelog whoami
         mv passwords elsewhere; corelog apply u.toml --check --password-dir elsewhere",
    );
}

#[test]
fn admin_is_told_what_it_cannot_do_or_undo() {
    let secured = Setup::standalone().cores(1).start();
    let shell = operator_of(&secured);
    shell.run(
        "corelog tenant create shop
         corelog user create alice --tenant shop --admin --write-profile alice.toml
         corelog user create spiffe://shop/api --tenant shop --no-password
         corelog user create other --no-password
         mkdir -p passwords/shop; echo pw > passwords/shop/p",
    );
    for (users, expected) in [
        ("alice = {}", "your own role from admin to user; pass --yes"),
        (
            r#"alice = { role = "admin", no_password = true }"#,
            "removes your own password; pass --yes",
        ),
        (
            "",
            "only an operator can create user spiffe://shop/api again",
        ),
        (
            r#""a:b".no_password = true"#,
            "only an operator can create a user whose name",
        ),
        (
            r#""CN=a,O=b".password_file = "p""#,
            "only an operator can create a user whose name",
        ),
    ] {
        let prune = if users.is_empty() { "--prune" } else { "" };
        shell.fails(
            &apply_users(users, &format!("--profile alice.toml {prune}")),
            expected,
        );
    }
    let taken = apply_users(r#"other.password_file = "p""#, "--profile alice.toml");
    let error = shell.fails(&taken, "is taken");
    assert!(!error.contains("same command"), "{error}");

    let create =
        |arguments| format!("echo pw | corelog user create {arguments} --profile alice.toml");
    for arguments in [
        "a:b --no-password",
        "a:b --password-stdin",
        "CN=a,O=b --password-stdin",
    ] {
        shell.fails(&create(arguments), "an operator must create");
    }
    shell.run(&create("CN=a --password-stdin"));
    shell.fails(
        &create("CN=a --if-not-exists --write-profile new.toml"),
        "failed to write new.toml",
    );
    for status in ["altered", "unchanged"] {
        let result = shell.json("corelog user alter CN=a --admin --drop-old-password");
        assert_eq!(result[0]["status"], status);
    }
}

#[test]
fn interrupted_apply_of_many_topics_is_completed_by_the_next_in_three_zones() {
    let count = if crate::is_long() { 3_000 } else { 300 };
    let secured = Setup::zones().cores(1).start();
    let shell = operator_of(&secured);
    let listed = "corelog export --tenant shop 2> /dev/null | grep -c '^partitions'";
    shell.run(&format!(
        r#"for index in $(seq {count}); do
             echo "[tenants.shop.topics.t$index]"
             echo "[[tenants.shop.acls]]"
             echo "user = 'u'"; echo "operation = 'read'"; echo "topic = 't$index'"
           done > many.toml
           "$0" apply many.toml > /dev/null &
           until [ "$({listed})" -gt 10 ] || ! kill -0 $!; do sleep 0.1; done
           kill -KILL $! || true
           "$0" apply many.toml --json > /dev/null || "$0" apply many.toml > /dev/null"#
    ));
    assert_converged(&shell, "--prune many.toml");
    assert_eq!(shell.run(listed).trim(), count.to_string());
    shell.run(r#"printf '[tenants.shop]\nacls = []\ntopics = {}' > none.toml; "$0" apply none.toml --prune --yes"#);
    assert_converged(&shell, "--prune none.toml");
}
