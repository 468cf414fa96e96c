//! Unmodified Kafka clients and tools against three zones that require TLS and authentication.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use corelog_harness::clients::{Client, Load, installed};
use corelog_harness::zones::TestCluster;
use corelog_steps::security::shop::{Shop, TENANT, token};
use corelog_steps::security::{OPERATOR, password};
use serde_json::json;

use super::Setup;
use crate::kafka_tools::KafkaTools;

const PASSWORD_MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
const TOKEN: &str = "OAUTHBEARER";
const CERTIFICATE: &str = "certificate";

/// The security settings of a driver, as described in `tests/clients/README.md`.
type Security = BTreeMap<&'static str, String>;

/// Writes the files for one way to log in, and returns the settings that refer to them.
fn security(shop: &Shop<TestCluster>, method: &str, user: &str, password: &str) -> Security {
    let write = |name: &str, text: &str| {
        let path = shop.secured.file(&format!("{user}.{name}"));
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let ca_file = shop.secured.authority.ca_file().display().to_string();
    let protocol = if method == CERTIFICATE {
        "SSL"
    } else {
        "SASL_SSL"
    };
    let mut java = format!(
        "security.protocol={protocol}\nssl.truststore.type=PEM\nssl.truststore.location={ca_file}\n"
    );
    let mut settings = Security::from([("protocol", protocol.into()), ("ca_file", ca_file)]);
    let package = "org.apache.kafka.common.security";
    match method {
        CERTIFICATE => {
            let identity = shop.secured.authority.issue(user).unwrap();
            let mut store = String::new();
            for (name, file) in [
                ("key_file", identity.key_file),
                ("certificate_file", identity.certificate_file),
            ] {
                store += &fs::read_to_string(&file).unwrap();
                settings.insert(name, file.display().to_string());
            }
            java += &format!(
                "ssl.keystore.type=PEM\nssl.keystore.location={}\n",
                write("pem", &store)
            );
        }
        TOKEN => {
            let file = write("token", &token(user, 3_600));
            java += &format!(
                "sasl.mechanism={method}\n\
                 sasl.jaas.config={package}.oauthbearer.OAuthBearerLoginModule required;\n\
                 sasl.login.callback.handler.class={package}.oauthbearer.OAuthBearerLoginCallbackHandler\n\
                 sasl.login.refresh.window.factor=0.5\n\
                 sasl.oauthbearer.token.endpoint.url=file://{file}\n"
            );
            settings.extend([("mechanism", method.into()), ("token_file", file)]);
        }
        _ => {
            let module = if method == "PLAIN" {
                "plain.Plain"
            } else {
                "scram.Scram"
            };
            java += &format!(
                "sasl.mechanism={method}\n\
                 sasl.jaas.config={package}.{module}LoginModule required username={user:?} password={password:?};\n"
            );
            settings.extend([
                ("mechanism", method.into()),
                ("user", user.into()),
                ("password", password.into()),
            ]);
        }
    }
    settings.insert("properties_file", write("properties", &java));
    settings
}

fn clients(names: &[&str]) -> impl Iterator<Item = &'static Client> {
    installed()
        .into_iter()
        .filter(move |client| names.contains(&client.name))
}

fn load<'a>(topic: &'a str, prefix: &'a str) -> Load<'a> {
    Load {
        topic,
        prefix,
        codecs: &["none"],
        count: 50,
        pause_ms: 0,
    }
}

/// Each client produces and consumes in a group with every method, and reports a wrong password.
fn check_every_method(names: &[&str]) {
    let shop = Shop::start(Setup::zones());
    let brokers = shop.secured.bootstrap();
    for client in clients(names) {
        let topic = client.name;
        shop.create_topic_and_group(topic);
        for method in PASSWORD_MECHANISMS.into_iter().chain([TOKEN, CERTIFICATE]) {
            // kcat has no option to pass a signed token.
            if (client.name, method) == ("kcat", TOKEN) {
                continue;
            }
            eprintln!("{topic} with {method}");
            let client = client.secured(&security(&shop, method, "bob", &password("bob")));
            let load = load(topic, method);
            let mut consumer = client.consume(&brokers, topic, Some(topic));
            client.produce(&brokers, &load);
            // The group resumes after the records of the previous method.
            consumer.wait_for_records(load.len());
            load.check(&consumer.close());
        }
        for method in PASSWORD_MECHANISMS {
            let client = client.secured(&security(&shop, method, "bob", "guessed"));
            let error = client.produce_error(&brokers, topic);
            assert!(
                error.contains("Authentication failed"),
                "{topic} with {method}: {error}"
            );
        }
    }
}

#[test]
#[ignore = "requires the Python clients"]
fn librdkafka_and_kafka_python_authenticate_with_every_method() {
    check_every_method(&["kcat", "confluent-kafka", "kafka-python"]);
}

#[test]
#[ignore = "requires the full client matrix"]
fn java_and_franz_go_authenticate_with_every_method() {
    check_every_method(&["franz-go", "java"]);
}

#[test]
#[ignore = "requires the full client matrix"]
fn java_reauthenticates_before_its_token_expires() {
    let Some(java) = clients(&["java"]).next() else {
        return;
    };
    let shop = Shop::start(Setup::zones());
    shop.create_topic_and_group("orders");
    let security = security(&shop, TOKEN, "bob", "");
    let replace_token = || {
        let next = shop.secured.file("next.token");
        fs::write(&next, token("bob", 15)).unwrap();
        fs::rename(next, &security["token_file"]).unwrap();
    };
    replace_token();
    let java = java.secured(&security);
    let brokers = shop.secured.bootstrap();
    let load = Load {
        count: 700,
        pause_ms: 50,
        ..load("orders", "java")
    };
    thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let mut consumer = java.consume(&brokers, "orders", Some("orders"));
            java.produce(&brokers, &load);
            consumer.wait_for_records(load.len());
            load.check(&consumer.close());
        });
        while !clients.is_finished() {
            replace_token();
            thread::sleep(Duration::from_millis(500));
        }
    });
    assert!(shop.reauthentications() > 0);
}

#[test]
#[ignore = "requires Apache Kafka"]
fn kafka_acls_and_kafka_configs_manage_a_tenant() {
    let shop = Shop::start(Setup::zones());
    let secured = &shop.secured;
    let Some(tools) = KafkaTools::find(&secured.cluster.addresses()) else {
        return;
    };
    let run = |user: &str, tool: &str, arguments: &str| {
        let file = &security(&shop, "SCRAM-SHA-512", user, &password(user))["properties_file"];
        tools.try_run(tool, &format!("--command-config {file} {arguments}"))
    };
    let acls = |user, arguments: &str| run(user, "AclCommand", arguments);
    let configs = |user, arguments: &str| run(user, "ConfigCommand", arguments);
    let expect = |output: String, text: &str| assert!(output.contains(text), "{text}: {output}");

    let carol = "--entity-type users --entity-name carol";
    let scram = format!(
        "SCRAM-SHA-256=[password={0}],SCRAM-SHA-512=[iterations=8192,password={0}]",
        password("carol")
    );
    configs("alice", &format!("--alter {carol} --add-config {scram}")).unwrap();
    secured.wait_everywhere("alice", "/v1/users/carol", |user| user["tenant"] == TENANT);
    expect(
        configs("alice", &format!("--describe {carol}")).unwrap(),
        "SCRAM-SHA-512=iterations=8192",
    );
    expect(
        acls("carol", "--list").unwrap_err(),
        "ClusterAuthorizationException",
    );

    let grant = "--add --allow-principal User:carol --producer --consumer --topic ord --group bill";
    acls(
        "alice",
        &format!("{grant} --resource-pattern-type prefixed"),
    )
    .unwrap();
    let wait_for_acls = |count| {
        secured.wait_everywhere("alice", "/v1/tenants/shop/acls", |list| {
            list["acls"].as_array().unwrap().len() == count
        })
    };
    wait_for_acls(5);
    secured.create_topic("carol", "orders", 1);
    let matching = "--topic orders --resource-pattern-type match";
    expect(
        acls("alice", &format!("--list {matching}")).unwrap(),
        "principal=User:carol, host=*, operation=WRITE",
    );
    acls("alice", &format!("--remove --force {matching}")).unwrap();
    wait_for_acls(1);
    configs(
        "alice",
        &format!("--alter {carol} --delete-config SCRAM-SHA-512"),
    )
    .unwrap();
    secured.wait_everywhere("alice", "/v1/users/carol", |user| {
        user["mechanisms"] == json!(["SCRAM-SHA-256"])
    });

    let tenant = "--entity-type users --entity-name shop";
    let rates = "--add-config producer_byte_rate=5000000,request_percentage=200";
    let wait_for_quotas = |expected| {
        secured.wait_everywhere("alice", "/v1/tenants/shop/quotas", |quotas| {
            *quotas == expected
        })
    };
    expect(
        configs(OPERATOR, &format!("--alter {carol} {rates}")).unwrap_err(),
        "quotas belong to tenants",
    );
    configs(OPERATOR, &format!("--alter {tenant} {rates}")).unwrap();
    wait_for_quotas(json!({ "ingress_bytes_per_s": 5_000_000, "request_cpu_percent": 200 }));
    expect(
        configs("alice", &format!("--describe {tenant}")).unwrap(),
        "producer_byte_rate=5000000",
    );
    configs(
        OPERATOR,
        &format!("--alter {tenant} --delete-config producer_byte_rate"),
    )
    .unwrap();
    wait_for_quotas(json!({ "request_cpu_percent": 200 }));
}
