//! The relay of schema lookups.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread;

use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::schemas::serve_registry;
use corelog_steps::security::write_secret;
use serde_json::{Value, json};

use super::{Secured, Setup};

/// Starts a broker with the tenants `shop` and `bank`. Each has an admin of the same name and the topic `t`.
fn start(url: String, credentials_file: PathBuf) -> Secured {
    let secured = Setup::standalone()
        .configure(|options| {
            options.settings.schema_registry_url = url;
            options.settings.schema_registry_credentials_file = credentials_file;
        })
        .start();
    for tenant in ["shop", "bank"] {
        secured.create_tenant(tenant);
        secured.create_user(tenant, tenant, "admin");
        secured.create_topic(tenant, "t", 1);
    }
    secured
}

#[test]
fn lookups_reach_only_the_registry_of_the_tenant() {
    let url = serve_registry(|path, head| match path {
        "/shop/schemas/ids/2" => (404, "hidden".into()),
        "/shop/schemas/ids/3" => (302, "hidden".into()),
        "/shop/schemas/ids/4" => (200, "hidden".into()),
        "/shop/schemas/ids/5" => (200, json!({ "schema": "x".repeat(1 << 20) }).to_string()),
        _ => (200, json!({ "schema": head.join("\n") }).to_string()),
    });
    let scratch = Scratch::new("corelog-schemas").unwrap();
    let credentials = scratch.path().join("credentials");
    write_secret(&credentials, "a:b\n");
    let secured = start(format!("{url}/{{tenant}}"), credentials);
    for tenant in ["shop", "bank"] {
        let schema = secured.get(tenant, "/v1/topics/t/schemas/1");
        let head = schema["definition"].as_str().unwrap();
        assert!(
            head.starts_with(&format!("GET /{tenant}/schemas/ids/1?subject=t-value ")),
            "{head}"
        );
        assert!(
            head.lines().any(|line| line.ends_with("Basic YTpi")),
            "{head}"
        );
    }
    for (id, status) in [
        ("2", 404),
        ("3", 502),
        ("4", 502),
        ("5", 502),
        ("..%2F1", 400),
    ] {
        let path = format!("/v1/topics/t/schemas/{id}");
        let response = secured.request(0, &secured.user("shop"), "GET", &path, &Value::Null);
        let text = String::from_utf8_lossy(&response.body);
        assert_eq!(response.status, status, "{id}: {text}");
        assert!(
            !text.contains("hidden") && !text.contains("127.0.0.1"),
            "{text}"
        );
    }
    assert!(secured.metrics(0).contains("schema_registry_failed"));
}

#[test]
fn hanging_registry_of_one_tenant_does_not_block_another() {
    let released = Arc::new(OnceLock::new());
    let gate = Arc::clone(&released);
    let url = serve_registry(move |path, _| {
        if path.starts_with("/shop") {
            gate.wait();
        }
        (200, json!({ "schema": "" }).to_string())
    });
    let secured = start(format!("{url}/{{tenant}}"), PathBuf::new());
    let path = "/v1/topics/t/schemas/1";
    // Logging in first keeps password hashing out of the time for which a lookup may hang.
    let connections = [(); 40].map(|()| {
        let mut http = secured.http(0, &secured.user("shop"));
        http.request("GET", "/v1/whoami", b"").unwrap();
        http
    });
    let lookups = connections
        .map(|mut http| thread::spawn(move || http.request("GET", path, b"").unwrap().status));
    wait::until("a lookup is rejected", || {
        lookups.iter().any(|lookup| lookup.is_finished())
    });
    secured.get("bank", path);
    released.set(()).unwrap();
    let statuses = lookups.map(|lookup| lookup.join().unwrap());
    assert!(
        statuses.contains(&429) && statuses.contains(&200),
        "{statuses:?}"
    );
}
