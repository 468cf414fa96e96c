//! The addresses over which the command line transfers payloads.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;

use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::certificates::{Authority, Identity};
use corelog_harness::object_store::{Fault, Proxy, S3Server};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::payloads::{LARGE_BYTES, sample};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::readme::run;
use crate::runtimes::on_tokio;

const CONSUME: &str = "corelog consume videos -o earliest -n 1 -f %v";

fn start(arguments: Vec<String>, setup: Option<String>) -> Broker {
    let options = Options {
        cores: 1,
        is_cluster_member: true,
        arguments,
        setup,
        ..Options::default()
    };
    let broker = Broker::start(options).unwrap();
    run(
        "corelog topic create videos -c corelog.inline.max.bytes=256KiB",
        &broker.kafka_address(),
    );
    broker
}

/// Accepts TLS connections and forwards them to `target`, until the process ends. Returns its address.
#[allow(deprecated, reason = "the broker uses the same provider")]
fn terminate_tls(identity: &Identity, target: String) -> String {
    let certificate = CertificateDer::from_pem_file(&identity.certificate_file).unwrap();
    let key = PrivateKeyDer::from_pem_file(&identity.key_file).unwrap();
    let config = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serve = async move {
        let listener = TcpListener::from_std(listener).unwrap();
        while let Ok((client, _)) = listener.accept().await {
            let client = acceptor.accept(client);
            let server = TcpStream::connect(target.clone());
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut client.await?, &mut server.await?).await
            });
        }
    };
    std::thread::spawn(|| on_tokio(serve));
    address
}

#[test]
fn external_client_uses_the_external_http_address_and_reports_a_stalled_upload() {
    let scratch = Scratch::new("corelog-payloads").unwrap();
    let file = scratch.path().join("video");
    fs::write(&file, sample(LARGE_BYTES, 1)).unwrap();
    let mut broker = start(Vec::new(), None);
    let port = |address: String| address.rsplit(':').next().unwrap().to_owned();
    let proxy = Proxy::start(port(broker.http_address()).parse().unwrap()).unwrap();
    let external = format!("127.0.0.1:{}", free_ports::<1>().unwrap()[0]);
    broker.stop().unwrap();
    broker.set_argument("--external-kafka-listen", &external);
    broker.set_argument("--external-http-advertised-port", &port(proxy.address()));
    // Nothing listens at the internal address.
    broker.set_argument("--http-advertised-port", "1");
    broker.restart().unwrap();

    proxy.inject(Fault::Unavailable, &["PUT "]);
    let mut publisher = Command::new(binary().unwrap())
        .args([
            "publish",
            "videos",
            "--bootstrap",
            &external,
            "--payload-file",
        ])
        .arg(&file)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut notices = BufReader::new(publisher.stderr.take().unwrap()).lines();
    assert!(notices.any(|notice| notice.unwrap().contains("waiting for the upload")));
    proxy.heal();
    assert!(publisher.wait().unwrap().success());
    run(
        &format!("{CONSUME} | cmp - {file:?} && corelog store check"),
        &external,
    );
}

#[test]
#[ignore = "requires MinIO"]
fn presigned_urls_work_over_https() {
    let server = S3Server::minio().unwrap();
    let authority = Authority::new().unwrap();
    let address = terminate_tls(&authority.issue("store").unwrap(), server.proxy.address());
    let mut arguments = server.arguments();
    arguments[1] = format!("--object-store-options=endpoint=https://{address}");
    let trust = format!("export SSL_CERT_FILE={:?}", authority.ca_file());
    let broker = start(arguments, Some(trust.clone()));
    wait::until("the probe has passed", || {
        broker.counter("corelog_store_presigned_urls").unwrap() == 1
    });
    let file = authority.ca_file().with_file_name("video");
    fs::write(&file, sample(LARGE_BYTES, 1)).unwrap();
    let script = format!(
        "{trust}; corelog publish videos --payload-file {file:?} && {CONSUME} | cmp - {file:?}"
    );
    run(&script, &broker.kafka_address());
    assert!(
        server
            .objects()
            .iter()
            .any(|key| key.contains("/payloads/"))
    );
    for name in [
        "corelog_store_written_bytes_total",
        "corelog_store_read_bytes_total",
    ] {
        assert_eq!(broker.counter(name).unwrap(), 0);
    }
}
