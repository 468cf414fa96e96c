//! The rotation of the cluster secret.

use std::fs;
use std::path::PathBuf;

use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::{BrokerSpec, TestCluster};
use corelog_steps::payloads::{LARGE_BYTES, put, sample, sha256, split_url};
use corelog_steps::security::tls::failures;
use serde_json::{Value, json};

use super::tls::assert_start_fails;
use crate::load::Load;

const OLD: &str = "the secret of a cluster under test";
const NEW: &str = "the next secret of that cluster";

/// Three brokers with a secret file each.
struct Rotation {
    zones: TestCluster,
    files: [PathBuf; 3],
    _scratch: Scratch,
}

impl Rotation {
    fn start() -> Self {
        let scratch = Scratch::new("corelog-secrets").unwrap();
        let store = scratch.path().join("store");
        fs::create_dir(&store).unwrap();
        let mut specs = ["a", "b", "c"].map(BrokerSpec::in_zone);
        for spec in &mut specs {
            spec.arguments = vec![
                "--object-store-url".into(),
                format!("file://{}", store.display()),
            ];
        }
        let mut zones = TestCluster::start_brokers(specs.into()).unwrap();
        let files = ["a", "b", "c"].map(|name| scratch.path().join(name));
        for (broker, file) in zones.brokers.iter_mut().zip(&files) {
            fs::write(file, OLD).unwrap();
            broker.kill9().unwrap();
            broker.set_argument("--cluster-secret-file", file.to_str().unwrap());
        }
        zones.start_stopped().unwrap();
        Self {
            zones,
            files,
            _scratch: scratch,
        }
    }

    /// Changes the file of one broker, and waits until `counter` shows that it has noticed.
    fn write(&self, index: usize, secrets: &[&str], counter: &str) {
        let series = format!(r#"{counter}{{listener="peer"}}"#);
        let count = || self.zones.brokers[index].counter(&series).unwrap();
        let before = count();
        fs::write(&self.files[index], secrets.join("\n---\n")).unwrap();
        wait::until(&series, || count() > before);
    }

    fn install(&self, index: usize, secrets: &[&str]) {
        self.write(index, secrets, "corelog_tls_reloads_total");
    }

    /// Makes a broker open and accept new connections.
    fn restart(&mut self, index: usize) {
        self.assert_no_rejections();
        self.zones.brokers[index].stop().unwrap();
        self.zones.start_stopped().unwrap();
        self.zones.wait_fully_replicated().unwrap();
    }

    fn assert_no_rejections(&self) {
        for broker in &self.zones.brokers {
            assert_eq!(failures(broker, "peer", "secret"), 0);
        }
    }

    /// An upload session with a URL that the first broker has signed.
    fn open_upload(&self, body: &[u8]) -> Value {
        let request = json!({ "size": body.len(), "sha256": sha256(body) });
        wait::for_value("the session opens", || {
            let mut http = self.zones.brokers[0].http().ok()?;
            http.post("/v1/topics/orders/uploads", &request).ok()
        })
    }

    /// The status of the upload to the second broker.
    fn upload(&self, mut session: Value, body: &[u8]) -> u16 {
        let address = self.zones.brokers[1].http_address();
        session["url"] = format!("http://{address}{}", split_url(&session["url"]).1).into();
        wait::for_value("the upload ends", || {
            Some(put(&session, body).status).filter(|status| *status < 500)
        })
    }
}

#[test]
fn secret_rotates_under_writes_one_broker_at_a_time() {
    let mut rotation = Rotation::start();
    rotation.zones.create_topic("orders", 3).unwrap();
    let load = Load::start(&rotation.zones.addresses(), "orders", 3);
    let body = sample(LARGE_BYTES, 1);
    let [early, late] = [(); 2].map(|()| rotation.open_upload(&body));

    rotation.write(1, &[OLD, "short"], "corelog_tls_reload_failures_total");
    let unseparated = format!("{OLD}\n{NEW}\n");
    rotation.write(1, &[&unseparated], "corelog_tls_reload_failures_total");
    let steps: [&[&str]; 3] = [&[OLD, NEW], &[NEW, OLD], &[NEW]];
    for (step, secrets) in steps.into_iter().enumerate() {
        // The brokers reconnect while the first one is a step ahead of the others.
        rotation.install(0, secrets);
        rotation.restart(2);
        load.wait_for_progress();
        assert!(rotation.upload(rotation.open_upload(&body), &body) < 300);
        rotation.install(1, secrets);
        rotation.install(2, secrets);
        if step == 1 {
            assert!(rotation.upload(early.clone(), &body) < 300);
        }
    }
    rotation.assert_no_rejections();
    load.check();

    assert_eq!(rotation.upload(late, b""), 403);
    let last = &mut rotation.zones.brokers[2];
    last.kill9().unwrap();
    fs::write(&rotation.files[2], OLD).unwrap();
    fs::remove_dir_all(last.data_directory()).unwrap();
    assert_start_fails(last, "secrets differ");
}
