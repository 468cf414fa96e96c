//! Tests the client through a proxy that requires mutual TLS and SASL.
//!
//! corelog brokers support neither yet, so the proxy terminates both, as it would in production.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpListener as Listener};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use bytes::BytesMut;
use corelog_client::core::{
    ConsumerSettings, Credentials, Mechanism, ProducerSettings, SaslError, StartAt,
};
use corelog_client::transport::{
    CertificateFiles, Client, ClientError, ClientSettings, Consumer, NewTopic, Producer, Runtime,
    Tls, TlsSettings,
};
use corelog_client::wire::frame::{decode_request_header, encode_any_response, take_frame};
use corelog_client::wire::{
    AnyRequest, AnyResponse, ApiVersionsResponse, DecodeLimits, ErrorCode,
    SaslAuthenticateResponse, SaslHandshakeResponse,
};
use corelog_tests::broker::{Broker, Options};
use corelog_tests::scratch::Scratch;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use super::{PARTITIONS, TOPIC, publish, results, sorted};
use crate::runtimes::{on_both_runtimes, on_tokio};

/// The proxy's address. The broker listens on 127.0.0.1 and advertises this address.
const PROXY_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const USER: &str = "alice";
const PASSWORD: &str = "alice-secret";

/// A broker behind the proxy.
struct ProxiedBroker {
    address: String,
    directory: Scratch,
    _broker: Broker,
}

impl ProxiedBroker {
    fn start() -> Self {
        let arguments = ["--advertised-host", &PROXY_IP.to_string()].map(str::to_owned);
        let broker = Broker::start(Options {
            is_cluster_member: true,
            arguments: arguments.to_vec(),
            ..Options::default()
        });
        let (broker, directory) = (broker.unwrap(), Scratch::new("corelog-secured").unwrap());
        let upstream = broker.kafka_address();
        let port = upstream.rsplit_once(':').unwrap().1;
        let address = format!("{PROXY_IP}:{port}");
        let acceptor = TlsAcceptor::from(Arc::new(generate_certificates(&directory)));
        let listener = Listener::bind(&address).unwrap();
        listener.set_nonblocking(true).unwrap();
        thread::spawn(move || on_tokio(run_proxy(listener, acceptor, upstream)));
        Self {
            address,
            directory,
            _broker: broker,
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Client settings with a valid certificate and valid credentials.
    fn settings(&self) -> ClientSettings {
        let tls = TlsSettings {
            ca_file: Some(self.file("authority.pem")),
            certificate: Some(CertificateFiles {
                chain_file: self.file("client.pem"),
                key_file: self.file("client.key"),
            }),
        };
        ClientSettings {
            tls: Some(Tls::new(&tls).unwrap()),
            credentials: Some(Credentials::new(Mechanism::Plain, USER, PASSWORD)),
            ..ClientSettings::default()
        }
    }
}

/// Generates a CA, a server certificate and a client certificate, and writes the client's files to
/// `directory`.
fn generate_certificates(directory: &Scratch) -> ServerConfig {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let certificate = |name: &str, purpose| {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.extended_key_usages = vec![purpose];
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &authority).unwrap(), key)
    };
    let (server, key) = certificate(&PROXY_IP.to_string(), ExtendedKeyUsagePurpose::ServerAuth);
    let (client, client_key) = certificate(USER, ExtendedKeyUsagePurpose::ClientAuth);
    for (name, text) in [
        ("authority.pem", authority.pem()),
        ("client.pem", client.pem()),
        ("client.key", client_key.serialize_pem()),
    ] {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    #[allow(deprecated, reason = "the client uses the same provider")]
    let provider = Arc::new(ring::default_provider());
    let client_verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(client_verifier.build().unwrap())
        .with_single_cert(
            vec![server.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
        .unwrap()
}

async fn run_proxy(listener: Listener, acceptor: TlsAcceptor, upstream: String) {
    let listener = TcpListener::from_std(listener).unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let (acceptor, upstream) = (acceptor.clone(), upstream.clone());
        tokio::spawn(async move {
            let mut stream = acceptor.accept(stream).await?;
            if authenticate_client(&mut stream).await? {
                let mut broker = TcpStream::connect(upstream).await?;
                copy_bidirectional(&mut stream, &mut broker).await?;
            }
            stream.shutdown().await
        });
    }
}

/// Serves requests until the client authenticates. Returns `false` if it disconnects first.
async fn authenticate_client(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<bool> {
    let mut received = BytesMut::new();
    loop {
        while let Some(frame) = take_frame(&mut received, 1 << 20).unwrap() {
            let (header, body) = decode_request_header(frame, DecodeLimits::REQUEST).unwrap();
            let request =
                AnyRequest::decode(header.api, header.version, body, DecodeLimits::REQUEST);
            let (response, is_authenticated) = match request.unwrap() {
                AnyRequest::ApiVersions(_) => {
                    let versions = ApiVersionsResponse::advertising(|_| true);
                    (AnyResponse::ApiVersions(versions), false)
                }
                AnyRequest::SaslHandshake(handshake) => {
                    let is_supported = handshake.mechanism == *Mechanism::Plain.name();
                    let reply = SaslHandshakeResponse {
                        error_code: if is_supported {
                            ErrorCode::NONE
                        } else {
                            ErrorCode::UNSUPPORTED_SASL_MECHANISM
                        },
                        mechanisms: vec![Mechanism::Plain.name().into()],
                    };
                    (AnyResponse::SaslHandshake(reply), false)
                }
                AnyRequest::SaslAuthenticate(authenticate) => {
                    let is_valid = authenticate.auth_bytes == format!("\0{USER}\0{PASSWORD}");
                    let mut reply = SaslAuthenticateResponse::default();
                    if !is_valid {
                        reply.error_code = ErrorCode::SASL_AUTHENTICATION_FAILED;
                    }
                    (AnyResponse::SaslAuthenticate(reply), is_valid)
                }
                other => panic!("unexpected request before authentication: {other:?}"),
            };
            let reply = encode_any_response(header.correlation_id, header.version, &response);
            stream.write_all(&reply.unwrap().into_bytes()).await?;
            if is_authenticated {
                assert!(
                    received.is_empty(),
                    "the client sent data before authentication completed"
                );
                return Ok(true);
            }
        }
        if stream.read_buf(&mut received).await? == 0 {
            return Ok(false);
        }
    }
}

on_both_runtimes!(client_works_over_mutual_tls_and_sasl(
    super::ProxiedBroker::start()
));
async fn client_works_over_mutual_tls_and_sasl<R: Runtime>(proxy: ProxiedBroker) {
    let connect = || Client::<R>::connect(&proxy.address, proxy.settings());
    let mut client = connect().await.unwrap();
    let topic = NewTopic::new(TOPIC, PARTITIONS);
    client.create_topic(&topic).await.unwrap();
    let producer = Producer::start(client, ProducerSettings::default());
    publish(&producer, 0..5_000).await;
    let mut consumer = Consumer::new(connect().await.unwrap(), ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    let numbers = sorted(results(&mut consumer, 5_000).await);
    assert_eq!(numbers, Vec::from_iter(0..5_000));
}

on_both_runtimes!(tls_and_sasl_failures_report_their_cause(
    super::ProxiedBroker::start()
));
async fn tls_and_sasl_failures_report_their_cause<R: Runtime>(proxy: ProxiedBroker) {
    let connect_error = async |settings: ClientSettings| {
        let rejected = Client::<R>::connect(&proxy.address, settings).await;
        rejected.unwrap_err()
    };
    let with_credentials = |mechanism, password| ClientSettings {
        credentials: Some(Credentials::new(mechanism, USER, password)),
        ..proxy.settings()
    };
    let with_authority = |name| TlsSettings {
        ca_file: Some(proxy.file(name)),
        certificate: None,
    };
    let with_tls = |settings: &TlsSettings| ClientSettings {
        tls: Some(Tls::new(settings).unwrap()),
        ..proxy.settings()
    };

    let error = connect_error(with_credentials(Mechanism::Plain, "guessed")).await;
    let rejected = SaslError::Rejected {
        code: ErrorCode::SASL_AUTHENTICATION_FAILED,
        message: None,
    };
    assert!(
        matches!(&error, ClientError::Authentication { error, .. } if *error == rejected),
        "{error}"
    );
    let error = connect_error(with_credentials(Mechanism::ScramSha256, PASSWORD)).await;
    assert!(
        error.to_string().contains("supported mechanisms: PLAIN"),
        "{error}"
    );

    let no_certificate = with_tls(&with_authority("authority.pem"));
    let not_trusted = with_tls(&with_authority("client.pem"));
    for settings in [no_certificate, not_trusted] {
        let error = connect_error(settings).await;
        assert!(matches!(error, ClientError::Tls { .. }), "{error}");
    }
    let missing = Tls::new(&with_authority("missing.pem")).unwrap_err();
    assert!(missing.to_string().contains("missing.pem"), "{missing}");
}
