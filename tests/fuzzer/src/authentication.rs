//! Fuzz targets for input that is parsed before its sender is authenticated. Besides checking for
//! panics, they assert that no mutated input authenticates. The `kafka` and `http` targets cover the
//! framing around these messages, and `tests/system/security/listeners.rs` covers protocol detection.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, LazyLock};

use corelog_control::handshake::{self, Caller, ConnectionKind, Secret};
use corelog_engine::ids::{BrokerId, ClusterId, CredentialVersion, IncarnationId};
use corelog_engine::tenant::{ScramCredential, ScramMechanism};
use corelog_engine::time::Wall;
use corelog_harness::issuer::{AUDIENCE, ISSUER, IssuerKey};
use corelog_net::auth::certificate::ClientCertificate;
use corelog_net::auth::password;
use corelog_net::auth::sasl::InitialResponse;
use corelog_net::auth::scram::ClientFirst;
use corelog_net::auth::token::{TokenPolicy, TokenValidator};
use corelog_net::http::authentication::{check_host, check_origin, parse_authorization};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};
use serde_json::Value;

use super::{MemoryLimits, Target, record_coverage, record_result};

const KEYS_AND_TOKENS: &[u8] = include_bytes!("../../../net/src/auth/test_tokens.json");
const CERTIFICATE: &[u8] = include_bytes!("../../data/client_certificate.der");
const CLAIMS: &str = r#"{"iss":"issuer","aud":["corelog"],"sub":"alice","nbf":100,"exp":200}"#;
const NOW: Wall = Wall(150_000);

pub(super) const TARGETS: &[Target] = &[
    target("sasl_messages", sasl, || {
        vec![
            "a\0a\0secret".into(),
            "n,a=a=2C,\x01auth=Bearer a.b.c\x01key=1\x01\x01".into(),
        ]
    }),
    target("scram_exchange", scram, || {
        vec![
            format!(
                "n,,n=a=3D,r=client,x=1\nc=biws,r=clientserver,p={}=",
                "A".repeat(43)
            )
            .into(),
        ]
    }),
    target("http_credentials", http, || {
        [
            "Basic YTpiOmM=",
            "Bearer a.b.c",
            "[::1]:80\nhttp://[::1]:80",
        ]
        .map(Vec::from)
        .into()
    }),
    target("jwt", jwt, || {
        TOKENS.iter().cloned().map(Vec::from).collect()
    }),
    target("jwt_claims", jwt_claims, || vec![CLAIMS.into()]),
    target("jwks", jwks, || {
        vec![KEYS_AND_TOKENS.into(), IssuerKey(1).key_set().into()]
    }),
    target("client_certificate", certificate, || {
        vec![CERTIFICATE.into()]
    }),
    target("tls_client_hello", tls, client_hellos),
    target("peer_handshake", peer, || peer_messages().into()),
];

const fn target(name: &'static str, run: fn(&[u8]), samples: fn() -> Vec<Vec<u8>>) -> Target {
    Target {
        name,
        run,
        samples,
        dictionary: &[
            b",",
            b"=",
            b"=2C",
            b",p=",
            b"\x01",
            b".",
            b"null",
            b"1e308",
            b"-1",
            b"\xc3\xa9",
        ],
        repair: None,
        // A JSON value takes 2 bytes encoded and 32 in a vector that grows by doubling.
        memory_limits: MemoryLimits {
            allocation_per_input_byte: 32,
            ..MemoryLimits::DEFAULT
        },
    }
}

fn two_lines(input: &[u8]) -> [&[u8]; 2] {
    let mut lines = input.splitn(2, |byte| *byte == b'\n');
    std::array::from_fn(|_| lines.next().unwrap_or_default())
}

fn sasl(input: &[u8]) {
    record_coverage(InitialResponse::plain(input).err());
    record_coverage(InitialResponse::oauth_bearer(input).err());
}

fn scram(input: &[u8]) {
    static STORED: LazyLock<ScramCredential> =
        LazyLock::new(|| password::derive(ScramMechanism::Sha256, b"secret", b"salt", 1));
    let [first, last] = two_lines(input);
    let first = ClientFirst::parse(first);
    record_result(&first);
    let accepted = password::Accepted::new(STORED.clone(), CredentialVersion(1));
    let result = first.and_then(|first| first.challenge(accepted, "server").verify(last));
    record_coverage(result.unwrap_err());
}

fn http(input: &[u8]) {
    record_coverage(parse_authorization(input, &mut Vec::new()).err());
    let [host, origin] = two_lines(input);
    record_coverage(check_host(host, &[]).is_ok());
    record_coverage(check_origin(host, Some(origin), None).is_ok());
}

static TOKENS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut document: Value = serde_json::from_slice(KEYS_AND_TOKENS).unwrap();
    serde_json::from_value(document["tokens"].take()).unwrap()
});

fn validator(key_set: &[u8]) -> Option<TokenValidator> {
    let policy = TokenPolicy {
        issuer: ISSUER.into(),
        audience: AUDIENCE.into(),
        audience_claim: "aud".into(),
        subject_claim: "sub".into(),
    };
    TokenValidator::new(policy, key_set).ok()
}

fn jwt(input: &[u8]) {
    static VALIDATOR: LazyLock<TokenValidator> =
        LazyLock::new(|| validator(KEYS_AND_TOKENS).unwrap());
    let token = String::from_utf8_lossy(input).into_owned();
    let result = VALIDATOR.validate(&token, NOW);
    assert_eq!(result.is_ok(), TOKENS.contains(&token));
    record_coverage(result.err());
}

/// Signs the input, because claims are parsed only after the signature check.
fn jwt_claims(input: &[u8]) {
    static VALIDATOR: LazyLock<TokenValidator> =
        LazyLock::new(|| validator(IssuerKey(1).key_set().as_bytes()).unwrap());
    let result = VALIDATOR.validate(&IssuerKey(1).sign("EdDSA", input), NOW);
    if result.is_ok() {
        let claims: Value = serde_json::from_slice(input).unwrap();
        assert!(
            claims["iss"].to_string().contains(ISSUER)
                && claims["aud"].to_string().contains(AUDIENCE)
        );
        assert!(claims["exp"].as_f64().unwrap() * 1000.0 > NOW.0 as f64);
    }
    record_coverage(result.err());
}

fn jwks(input: &[u8]) {
    if let Some(validator) = validator(input) {
        let token = &TOKENS[crc32c::crc32c(input) as usize % TOKENS.len()];
        record_coverage((validator.key_count(), validator.validate(token, NOW).err()));
    }
}

fn certificate(input: &[u8]) {
    record_coverage(
        ClientCertificate::parse(input).map(|certificate| certificate.user_names().count()),
    );
}

#[allow(deprecated, reason = "the broker uses the same provider")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Passes the input through the broker's record framing, in reads of varying size.
fn tls(input: &[u8]) {
    static CONFIG: LazyLock<Arc<ServerConfig>> = LazyLock::new(|| {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap();
        Arc::new(
            builder
                .with_no_client_auth()
                .with_single_cert(vec![identity.cert.der().clone()], key)
                .unwrap(),
        )
    });
    let mut server = rustls::Connection::from(ServerConnection::new(CONFIG.clone()).unwrap());
    let mut unread = Vec::new();
    for read in input.chunks(1 << (crc32c::crc32c(input) % 12)) {
        unread.extend_from_slice(read);
        let result = corelog_runtime::advance_handshake(&mut server, &mut unread);
        if result.is_err() {
            return record_result(&result);
        }
    }
    record_coverage(server.protocol_version().map(u16::from));
    assert!(server.is_handshaking());
}

fn client_hellos() -> Vec<Vec<u8>> {
    let hellos = rustls::ALL_VERSIONS.iter().map(|version| {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[version])
            .unwrap();
        let config = builder
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let mut client =
            ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        hello
    });
    hellos.collect()
}

const NONCE: [u8; 16] = [1; 16];
const CALLER: Caller = Caller {
    cluster: ClusterId([2; 16]),
    broker: BrokerId(2),
    incarnation: IncarnationId([3; 16]),
    kind: ConnectionKind::Consensus,
};
static SECRET: LazyLock<Secret> = LazyLock::new(|| Secret::new(b"secret"));

/// Pads or truncates the input, since a broker reads handshake messages of a fixed size.
fn sized<const N: usize>(input: &[u8]) -> [u8; N] {
    std::array::from_fn(|index| input.get(index).copied().unwrap_or(0))
}

/// A valid challenge, request and response.
fn peer_messages() -> [Vec<u8>; 3] {
    let challenge = handshake::challenge(NONCE);
    let request = handshake::request(&SECRET, &sized(&challenge), &CALLER, NONCE).unwrap();
    let (response, _) = handshake::accept(
        &SECRET,
        NONCE,
        &sized(&request),
        CALLER.cluster,
        BrokerId(1),
    );
    [challenge, request, response]
}

fn peer(input: &[u8]) {
    let [challenge, request, response] = peer_messages();
    let as_request = sized(input);
    let as_response = sized(input);
    record_result(&handshake::request(&SECRET, &sized(input), &CALLER, NONCE));
    let (_, accepted) = handshake::accept(&SECRET, NONCE, &as_request, CALLER.cluster, BrokerId(1));
    assert_eq!(accepted.is_ok(), request == as_request);
    let confirmed = handshake::confirm(&SECRET, &sized(&challenge), &request, &as_response);
    assert_eq!(confirmed.is_ok(), response == as_response);
    record_result(&accepted);
    record_result(&confirmed);
}
