//! Profiles, `dev --secure` and the administrative commands.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use corelog_engine::tenant::Quota;
use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::certificates::Authority;
use corelog_harness::issuer::{AUDIENCE, ISSUER, IssuerKey};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::security::{OPERATOR, password};
use serde_json::{Value, json};

use super::Setup;

/// Runs shell commands in a scratch directory, where `admin.toml` is the default profile.
pub(super) struct Shell(Scratch);

impl Shell {
    pub(super) fn new(profile: Option<&Path>) -> Self {
        let scratch = Scratch::new("secure-cli").unwrap();
        let text = profile
            .map(|path| fs::read(path).unwrap())
            .unwrap_or_default();
        fs::write(scratch.path().join("admin.toml"), text).unwrap();
        Self(scratch)
    }

    pub(super) fn output(&self, script: &str) -> Output {
        let script = format!("corelog() {{ timeout 120 \"$0\" \"$@\"; }}\n{script}");
        let mut command = Command::new("bash");
        command.args(["-ec", &script]).arg(binary().unwrap());
        command
            .current_dir(self.0.path())
            .env("CORELOG_PROFILE", "admin.toml")
            .output()
            .unwrap()
    }

    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub(super) fn json(&self, script: &str) -> Vec<Value> {
        let printed = self.run(&format!("{script} --json"));
        printed.lines().map(|line| line.parse().unwrap()).collect()
    }

    #[track_caller]
    pub(super) fn fails(&self, script: &str, expected: &str) -> String {
        let output = self.output(script);
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && error.contains(expected),
            "{script}: {error}"
        );
        error
    }

    #[track_caller]
    pub(super) fn assert_private(&self, file: &str) {
        let mode = self
            .0
            .path()
            .join(file)
            .metadata()
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
}

/// A running `corelog dev --secure` and its startup summary. It stops gracefully on drop.
pub struct SecureDev(Child, Value);

impl SecureDev {
    pub fn start(directory: &Path, flags: &str) -> Self {
        let arguments = format!("dev --secure --cores 1 --json {flags} --data-dir");
        let mut command = Command::new(binary().unwrap());
        command
            .args(arguments.split_whitespace())
            .arg(directory)
            .env("CORELOG_LOG", "error");
        let mut dev = Self(command.stdout(Stdio::piped()).spawn().unwrap(), Value::Null);
        let mut lines = BufReader::new(dev.0.stdout.take().unwrap()).lines();
        let summary = thread::spawn(move || lines.next().unwrap().unwrap());
        wait::until("the startup summary", || summary.is_finished());
        dev.1 = summary.join().unwrap().parse().unwrap();
        dev
    }
}

impl Drop for SecureDev {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let _ = self.0.wait();
    }
}

fn restart_on_new_ports(zones: u16) {
    let shell = Shell::new(None);
    let start = || {
        let [kafka, _, _, http, _, _] = free_ports().unwrap();
        let dev = SecureDev::start(
            shell.0.path(),
            &format!("--zones {zones} --kafka-port {kafka} --http-port {http}"),
        );
        let profile = fs::read_to_string(dev.1["profile"].as_str().unwrap()).unwrap();
        assert!(profile.contains(&format!("127.0.0.1:{kafka}")));
        dev
    };
    let first = start();
    shell.run("corelog topic create t; corelog publish t kept; corelog cluster wait; cp ca.pem first-ca.pem");
    shell.run("corelog user alter admin --write-profile admin.toml");
    for file in [
        "admin.toml",
        "admin.properties",
        "admin.librdkafka.conf",
        "secure/ca.key",
        "secure/broker.key",
        "secure/admin.password",
    ] {
        shell.assert_private(file);
    }
    shell.run("grep -v '^user\\|^password' admin.toml > anonymous.toml");
    shell.fails(
        "corelog cluster status --profile anonymous.toml",
        "pass credentials",
    );
    drop(first);

    shell.fails(
        &format!("corelog dev --zones {zones} --data-dir ."),
        "pass --secure",
    );
    let directory = if zones == 1 { "." } else { "zone-a" };
    shell.fails(
        &format!("corelog serve --data-dir {directory} --authentication optional"),
        "set authentication = \"required\"",
    );
    let _second = start();
    assert_eq!(
        shell.run("corelog consume t -o start -n 1 --ca-file first-ca.pem"),
        "kept\n"
    );
}

#[test]
fn secure_dev_broker_restarts_on_new_ports_but_not_open() {
    restart_on_new_ports(1);
}

#[test]
fn secure_dev_zones_restart_on_new_ports_but_not_open() {
    restart_on_new_ports(3);
}

#[test]
fn commands_manage_tenants_users_acls_and_quotas() {
    let secured = Setup::standalone().cores(1).start();
    let shell = Shell::new(Some(&secured.profile(OPERATOR)));
    shell.run(
        "corelog tenant create shop
         corelog tenant alter shop --weight 3 --priority low
         echo 'pass word' | corelog user create alice --tenant shop --admin --password-stdin
         corelog user create bob --tenant shop --write-profile bob.toml
         corelog acl create --tenant shop --user bob --operation read --topic orders --group billing
         corelog acl create --user bob --operation all --topic private- --prefixed --deny
         corelog quota set shop --ingress-bytes-per-s 5MB --partitions 4 --burst-ms 2s --groups 1.1k
         export CORELOG_USER=alice CORELOG_PASSWORD='pass word'
         corelog topic create orders -p 3
         corelog publish orders hat",
    );
    shell.assert_private("bob.toml");
    assert_eq!(shell.json("corelog tenant list")[1]["weight"], 3);
    assert_eq!(shell.json("corelog user list --tenant shop").len(), 2);
    assert_eq!(
        shell.json("corelog user describe alice")[0]["role"],
        "admin"
    );
    assert_eq!(
        shell.run("corelog whoami --profile bob.toml"),
        "bob (role user, tenant shop)\n"
    );
    assert_eq!(
        shell.run("corelog consume orders -g billing -o start -n 1 --profile bob.toml"),
        "hat\n"
    );
    shell.fails("corelog publish orders x --profile bob.toml", "write ACL");
    shell.fails(
        "corelog cluster status --profile bob.toml",
        "corelog whoami",
    );
    for denied in [
        "topic create hats",
        "topic delete orders",
        "group describe shipping",
        "txn describe checkout",
    ] {
        let command = format!("corelog {denied} --profile bob.toml");
        shell.fails(&command, "corelog acl create");
    }
    shell.run("corelog topic describe orders --profile bob.toml");
    shell.fails("corelog user create carol", "--password-stdin");
    shell.fails(
        "corelog user create carol --write-profile bob.toml",
        "already exists",
    );
    shell.fails(
        "corelog user create carol --write-profile no/file",
        "failed to write",
    );
    shell.fails("corelog user describe carol", "corelog user list");
    shell.fails(
        "corelog user create carol --tenant shoe --write-profile carol.toml",
        "corelog tenant list",
    );
    assert_eq!(shell.run("ls"), "admin.toml\nbob.toml\n");

    let described = || shell.run("corelog tenant describe shop | tr -s ' '");
    wait::for_state(described, |text| {
        text.contains("\npartitions 4 3 75 0 0\n") && text.contains("ingress_bytes_per_s 5.0 MB/s")
    });
    shell.run("corelog quota unset shop partitions ingress-bytes-per-s");
    assert_eq!(
        shell.json("corelog quota describe shop")[0]["quotas"],
        json!({ "burst_ms": 2000, "groups": 1100 })
    );
    let flags = Quota::ALL.map(|quota| format!(" --{} 1000", quota.name().replace('_', "-")));
    let flags = flags.map(|flag| flag.replace("-ms 1000", "-ms 1s"));
    let set = shell.json(&format!("corelog quota set shop{}", flags.concat()));
    assert_eq!(set[0]["quotas"].as_object().unwrap().len(), flags.len());
    assert_eq!(
        shell.run("corelog quota unset shop --all"),
        "tenant shop has no quotas\n"
    );
    shell.run("corelog quota rule set --client-id job --egress-bytes-per-s 1MB");
    assert_eq!(
        shell.json("corelog quota rule list")[0]["rules"],
        json!([{ "scope": "clients", "client_id": "job", "quotas": { "egress_bytes_per_s": 1_000_000 } }])
    );
    assert_eq!(
        shell.run("corelog quota rule unset --client-id job egress-bytes-per-s"),
        "no quota rules\n"
    );

    assert_eq!(shell.json("corelog acl list --tenant shop").len(), 3);
    assert_eq!(
        shell
            .json("corelog acl list --user bob --group billing")
            .len(),
        1
    );
    shell.fails("corelog acl delete --tenant shop", "pass --user");
    assert_eq!(shell.json("corelog acl delete --user bob").len(), 2);
    shell.fails("corelog acl delete --user bob", "no ACL matches");
    assert_eq!(shell.json("corelog acl delete --user bob --deny").len(), 1);
    for (user, warning) in [
        ("bbo", "does not exist"),
        ("alice", "do not apply"),
        ("admin", "not in tenant shop"),
        ("User:bob", ""),
    ] {
        let printed = shell.run(&format!("corelog acl create --tenant shop --user {user} --operation read --topic '*' 2>&1 >/dev/null"));
        assert!(printed.contains(warning), "{user}: {printed}");
        assert_eq!(printed.is_empty(), warning.is_empty(), "{user}: {printed}");
    }
    assert_eq!(shell.json("corelog acl list --user bob").len(), 1);
    assert!(
        shell
            .run("corelog acl list 2>&1")
            .contains("in tenant default")
    );
    shell.run(
        "corelog user alter bob --admin
         corelog topic delete orders --yes --profile bob.toml
         corelog user alter bob --no-password",
    );
    shell.fails("corelog whoami --profile bob.toml", "password");
    shell.run("corelog user delete bob; corelog tenant delete shop");
    assert_eq!(shell.json("corelog user list").len(), 1);
}

#[test]
fn profile_serves_every_command_and_errors_name_the_remedy() {
    let issuer = Scratch::new("issuer").unwrap();
    let key_set = issuer.path().join("jwks.json");
    fs::write(&key_set, IssuerKey(1).key_set()).unwrap();
    let secured = Setup::standalone()
        .cores(1)
        .tls()
        .flag("--oauth-jwks", key_set.display())
        .flag("--oauth-issuer", ISSUER)
        .flag("--oauth-audience", AUDIENCE)
        .start();
    let shell = Shell::new(Some(&secured.profile(OPERATOR)));
    shell.run(
        "corelog bench round-trip -t t --rate 20 --duration 1s --warm-up 0
         corelog bench consume -t t
         corelog topic alter t -p 2 --auth-mechanism plain
         corelog topic describe t --auth-mechanism SCRAM-SHA-512 | grep 'MATCH OFFSET'
         corelog group reset g -t t --to earliest
         corelog group describe g
         corelog user create service --no-password",
    );
    let identity = secured.authority.issue("service").unwrap();
    let flags = format!(
        "--certificate-file {:?} --key-file {:?}",
        identity.certificate_file, identity.key_file
    );
    let token = IssuerKey(1).token("service", 3_600);
    for command in [
        format!("corelog whoami {flags}"),
        format!("CORELOG_TOKEN={token} corelog whoami"),
        format!("echo {token} > token; corelog whoami --auth-token-file token"),
    ] {
        assert_eq!(shell.json(&command)[0]["user"], "service");
    }

    shell.run("corelog user delete service");
    shell.fails(&format!("corelog ls {flags}"), "common name");
    shell.fails("corelog ls --tls=false", "TLS alert");

    let other = Authority::new().unwrap();
    let other_ca = format!("CORELOG_CA_FILE={:?}", other.ca_file());
    let no_login = format!(
        "CORELOG_PROFILE= CORELOG_CA_FILE={:?}",
        secured.authority.ca_file()
    );
    let commands = |broker: &Broker| {
        [
            format!("corelog topic list -b {}", broker.kafka_address()),
            format!("corelog whoami --http {}", broker.http_address()),
        ]
    };
    // The environment applies only to the addresses that it names.
    shell.run(&format!(
        "echo 'http = {:?}' >> admin.toml",
        secured.broker(0).http_address()
    ));
    for command in commands(secured.broker(0)) {
        for (environment, remedy) in [
            ("CORELOG_PASSWORD=wrong", "password"),
            ("CORELOG_USER=service", "no password for user service"),
            ("CORELOG_CLIENT_TLS=false", "--tls"),
            (other_ca.as_str(), "not signed by a trusted CA"),
            (no_login.as_str(), "--profile"),
        ] {
            shell.fails(&format!("{environment} {command}"), remedy);
        }
    }
    let plaintext = Broker::start(Options::default()).unwrap();
    for command in commands(&plaintext) {
        shell.fails(&format!("{command} --profile admin.toml"), "--tls=false");
        shell.run(&command);
    }
}

#[test]
fn certificates_and_secrets_may_be_saved_on_windows() {
    let shell = Shell::new(None);
    let save = |name: &str, text: &str| {
        let path = shell.0.path().join(name);
        fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        path.display().to_string()
    };
    let copy = |name: &str, path: &Path| save(name, &fs::read_to_string(path).unwrap());
    let mut secured = Setup::standalone()
        .cores(1)
        .tls()
        .flag(
            "--initial-operator-password-file",
            save("password", &format!("{}\n", password(OPERATOR))),
        )
        .flag("--oauth-jwks", save("jwks.json", &IssuerKey(1).key_set()))
        .flag("--oauth-issuer", ISSUER)
        .flag("--oauth-audience", AUDIENCE)
        .start();
    let [server, client] = ["broker", "service"].map(|name| secured.authority.issue(name).unwrap());
    let ca_file = secured.authority.ca_file();
    let broker = &mut secured.cluster.brokers[0];
    broker.kill9().unwrap();
    broker.set_argument(
        "--tls-certificate-file",
        &copy("broker.pem", &server.certificate_file),
    );
    broker.set_argument("--tls-key-file", &copy("broker.key", &server.key_file));
    broker.set_argument("--tls-client-ca-file", &copy("ca.pem", &ca_file));
    broker.restart().unwrap();

    let bootstrap = broker.kafka_address();
    save(
        "admin.toml",
        &format!(
            "bootstrap = '{bootstrap}'\nca_file = 'ca.pem'\nuser = '{OPERATOR}'\npassword_file = 'password'\n"
        ),
    );
    save("service.password", "other word\n");
    save(
        "token",
        &format!("{}\n", IssuerKey(1).token("service", 3_600)),
    );
    copy("service.pem", &client.certificate_file);
    copy("service.key", &client.key_file);
    shell.run("corelog user create service --password-stdin < service.password");
    for command in [
        "CORELOG_PASSWORD='other word' corelog whoami --auth-user service",
        "corelog whoami --auth-user service --auth-password-file service.password",
        "corelog whoami --auth-token-file token",
        "corelog whoami --certificate-file service.pem --key-file service.key",
    ] {
        assert_eq!(shell.json(command)[0]["user"], "service", "{command}");
    }
}

#[test]
fn ec_key_without_its_public_part_works_and_an_old_certificate_names_its_conversion() {
    let shell = Shell::new(None);
    shell.run(
        "new() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:$1 -noenc -subj $2 -keyout $3.key -out $3.pem ${@:4}; }
         new P-256 /CN=ca ca -x509
         issued='-x509 -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1'
         new P-384 /CN=broker broker $issued
         new P-256 /O=Shop/CN=app app $issued
         for name in broker app; do
           openssl ec -in $name.key -no_public -out $name.sec1
           openssl pkcs8 -topk8 -nocrypt -in $name.sec1 -out $name.key
         done
         new P-256 /CN=old old
         openssl x509 -req -in old.pem -CA ca.pem -CAkey ca.key -out v1.pem",
    );
    let file = |name: &str| shell.0.path().join(name).display().to_string();
    let mut broker = Broker::new(Options {
        is_cluster_member: true,
        ..Options::default()
    })
    .unwrap();
    broker.set_argument("--tls", "optional");
    broker.set_argument("--tls-client-ca-file", &file("ca.pem"));
    broker.set_argument("--tls-certificate-file", &file("broker.pem"));
    broker.set_argument("--tls-key-file", &file("app.key"));
    super::tls::assert_start_fails(&mut broker, "does not match");
    broker.set_argument("--tls-key-file", &file("broker.key"));
    broker.restart().unwrap();

    let options = format!("--bootstrap {} --ca-file ca.pem", broker.kafka_address());
    shell.run(&format!(
        "corelog user create CN=app,O=Shop --no-password {options}"
    ));
    for key in ["app.key", "app.sec1"] {
        let whoami =
            format!("corelog whoami {options} --certificate-file app.pem --key-file {key}");
        assert_eq!(shell.json(&whoami)[0]["user"], "CN=app,O=Shop");
    }

    // From version 3.2 on, OpenSSL issues only certificates of version 3.
    if shell
        .run("openssl x509 -in v1.pem -noout -text")
        .contains("Version: 1")
    {
        let whoami = format!("corelog whoami {options} --key-file old.key --certificate-file");
        let error = shell.fails(&format!("{whoami} v1.pem"), "older than X.509 version 3");
        let conversion = error.split('`').nth(1).unwrap().replace("FILE", "v1.pem");
        let conversion = conversion.replace("KEY", "old.key");
        shell.run(&format!(
            "{conversion} > v3.pem; corelog user create old --no-password {options}"
        ));
        assert_eq!(shell.json(&format!("{whoami} v3.pem"))[0]["user"], "old");
        broker.kill9().unwrap();
        broker.set_argument("--tls-certificate-file", &file("v1.pem"));
        super::tls::assert_start_fails(&mut broker, "openssl x509 -x509toreq");
    }
}

#[test]
fn credentials_are_not_sent_to_an_advertised_address_in_plaintext() {
    // The resolver maps this host to loopback, but the CLI does not recognize it as local.
    let secured = Setup::standalone()
        .cores(1)
        .flag("--advertised-host", "LOCALHOST")
        .start();
    secured.create_topic(OPERATOR, "orders", 1);
    let shell = Shell::new(Some(&secured.profile(OPERATOR)));
    shell.run("sed -i '/^tls/d' admin.toml");
    for command in ["corelog publish orders hat", "corelog whoami"] {
        shell.fails(command, "unencrypted");
        shell.run(&format!("{command} --tls=false"));
    }
}

#[test]
fn common_mistakes_are_explained_before_connecting() {
    let shell = Shell::new(None);
    for (command, expected) in [
        ("consume shop/orders", "omit the tenant"),
        ("publish shop/orders hat", "omit the tenant"),
        ("ls -X user=bob", "--profile"),
        ("ls --user bob", "CORELOG_PASSWORD"),
        ("topic describe t --tenant shop", "TENANT/TOPIC"),
        ("security user list", "`corelog acl`"),
        ("user update bob --new-password x", "--password-stdin"),
        ("acl create --deny-principal bob", "--deny with --user"),
    ] {
        shell.fails(&format!("corelog {command}"), expected);
    }
    for topic in ["'logs-*'", "shop/orders", "'*' --prefixed"] {
        shell.fails(
            &format!("corelog acl create --deny --user bob --operation read --topic {topic}"),
            "cannot match",
        );
    }
}

#[test]
fn invalid_profiles_are_rejected_without_revealing_secrets() {
    let shell = Shell::new(None);
    for (text, expected) in [
        ("user = 'a'\npassword = 271828", "line 2"),
        ("password = '271828", "line 1"),
        ("pasword = '271828'", "unknown field"),
        ("password = '271828'", "without a user"),
        ("token = '271828'\nhttp = '192.0.2.1'", "unencrypted"),
        ("token = '271828'\nbootstrap = '192.0.2.1'", "unencrypted"),
    ] {
        fs::write(shell.0.path().join("admin.toml"), text).unwrap();
        assert!(!shell.fails("corelog whoami", expected).contains("271828"));
    }
}

#[test]
fn listing_sends_the_token_follows_pages_and_honors_retry_after() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let throttled =
        r#"{"type":"throttled","title":"over quota","status":429,"kafka_code":89,"retry":"later"}"#;
    let first_page = r#"{"users":[{"name":"a","tenant":"t","role":"admin","mechanisms":[]}],"next_page_token":"a+b"}"#;
    // A newer broker may have other roles and more fields.
    let last_page = r#"{"users":[{"name":"b","tenant":"t","role":"new","mechanisms":[],"new":1}]}"#;
    let responses = [
        ("429 Too Many Requests\r\nretry-after: 2", throttled),
        ("200 OK", first_page),
        ("200 OK", last_page),
        ("429 Too Many Requests\r\nretry-after: 3600", throttled),
    ];
    let server = thread::spawn(move || {
        responses.map(|(status, body)| {
            let (mut socket, _) = listener.accept().unwrap();
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let received = Instant::now();
            let response = format!(
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            socket.write_all(response.as_bytes()).unwrap();
            (received, head)
        })
    });
    let shell = Shell::new(None);
    shell.run("mkdir p; echo abc > p/token; echo \"token_file = 'token'\" > p/profile");
    let list = format!("corelog user list --profile p/profile --http {address}");
    assert_eq!(shell.json(&list).len(), 2);
    shell.fails(&list, "over quota; retry in 3600s");
    let [(first, _), (retry, _), (_, head), _] = server.join().unwrap();
    assert!(retry - first >= Duration::from_secs(2));
    assert!(
        head.contains("page_token=a%2Bb") && head.contains("Bearer abc"),
        "{head}"
    );
}

#[test]
fn denials_tell_a_monitor_that_acls_do_not_help() {
    let secured = Setup::standalone().start();
    secured.create_topic(OPERATOR, "orders", 1);
    secured.create_user("default", "prometheus", "monitor");
    let monitor = Shell::new(Some(&secured.profile("prometheus")));
    monitor.fails("corelog publish orders x", "monitor");
    monitor.fails(
        "corelog consume orders --from earliest --exit-at-end",
        "monitor",
    );
    let described = monitor.run("corelog topic describe orders 2>&1");
    assert!(described.contains("monitor"), "{described}");

    let operator = Shell::new(Some(&secured.profile(OPERATOR)));
    let warning =
        operator.run("corelog acl create --user prometheus --operation read --topic orders 2>&1");
    assert!(warning.contains("has the role monitor"), "{warning}");
}

#[test]
fn interrupted_calibration_of_a_secured_cluster_removes_only_its_own_topics() {
    let shell = Shell::new(None);
    let [kafka, http] = free_ports().unwrap();
    let _dev = SecureDev::start(
        shell.0.path(),
        &format!("--kafka-port {kafka} --http-port {http}"),
    );
    shell.run("corelog topic create kept");
    let calibration = Command::new(binary().unwrap())
        .args("tune calibrate --cluster --run-duration 60s --profile admin.toml --json".split(' '))
        .current_dir(shell.0.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    wait::until(
        "the broker has measured the calibration's publishes",
        || {
            let latency = shell.json("corelog cluster latency --duration 0");
            latency[0]["brokers"][0]["requests"].as_u64() > Some(0)
        },
    );
    assert!(
        shell
            .run("corelog topic list")
            .contains("corelog-calibration-")
    );
    shell.run(&format!("kill -INT {}", calibration.id()));
    let output = calibration.wait_with_output().unwrap();
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(result["brokers"]["cluster_id"].is_string(), "{result}");
    let topics = shell.run("corelog topic list");
    assert!(
        topics.contains("kept") && !topics.contains("calibration"),
        "{topics}"
    );
}
