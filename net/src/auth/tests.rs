#![allow(clippy::unwrap_used, clippy::panic)]

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_engine::ids::CredentialVersion;
use corelog_engine::tenant::ScramMechanism::{Sha256, Sha512};
use corelog_engine::time::Wall;
use serde_json::Value;

use super::certificate::ClientCertificate;
use super::password::Accepted;
use super::scram::ClientFirst;
use super::token::{TokenPolicy, TokenValidator};
use super::*;
use crate::http::authentication::{check_host, check_origin, parse_authorization};

// The example exchange of RFC 7677, section 3.
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";

/// Runs an exchange whose final message has a correct proof for `secret` over the given attributes.
fn scram(secret: &[u8], binding: &str, nonce: &str) -> Result<String, AuthError> {
    let salt = BASE64_STANDARD.decode(SALT).unwrap();
    let message = format!("n,,n=user,r={CLIENT_NONCE}");
    let first = ClientFirst::parse(message.as_bytes())?;
    let challenge = first.challenge(
        Accepted::new(
            password::derive(Sha256, b"pencil", &salt, 4096),
            CredentialVersion(1),
        ),
        SERVER_NONCE,
    );
    let signed = format!("c={binding},r={nonce}");
    let transcript = [&message[3..], challenge.message(), &signed].join(",");
    let salted = password::salt_password(Sha256, secret, &salt, 4096);
    let key = password::sign(Sha256, &salted, b"Client Key");
    let signature = password::sign(Sha256, &password::hash(Sha256, &key), transcript.as_bytes());
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let last = format!("{signed},p={}", BASE64_STANDARD.encode(proof));
    Ok(challenge.verify(last.as_bytes())?.0)
}

#[test]
fn scram_matches_the_rfc_and_checks_the_password_and_the_binding() {
    let nonce = [CLIENT_NONCE, SERVER_NONCE].concat();
    assert_eq!(
        scram(b"pencil", "biws", &nonce).unwrap(),
        "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    );
    assert_eq!(
        scram(b"pen", "biws", &nonce),
        Err(AuthError::InvalidPassword)
    );
    assert!(scram(b"pencil", "eSws", &nonce).is_err());
}

#[test]
fn scram_rejects_a_valid_proof_with_another_nonce() {
    let client = CLIENT_NONCE;
    let server = SERVER_NONCE;
    for parts in [
        ["", client, ""],
        ["", "", server],
        ["x", client, server],
        [client, server, "x"],
    ] {
        let error = scram(b"pencil", "biws", &parts.concat()).unwrap_err();
        assert!(error.to_string().contains("nonce"), "{parts:?}");
    }
    scram(b"pencil", "biws", &[client, client, server].concat()).unwrap();
}

#[test]
fn scram_unescapes_names_and_rejects_unsupported_features() {
    let user = |message: &str| {
        ClientFirst::parse(message.as_bytes())
            .ok()
            .map(|client_first| client_first.user)
    };
    assert_eq!(
        user("y,a=a=3D2C=2C,n=a=3D2C=2C,r=1,ext=1").unwrap(),
        "a=2C,"
    );
    for message in [
        "n,a=admin,n=a,r=1",
        "p=tls-unique,,n=a,r=1",
        "n,,m=x,n=a,r=1",
        "n,,n=a=,r=1",
        "n,,n=a,r=",
    ] {
        assert_eq!(user(message), None, "{message}");
    }
}

#[test]
fn salted_passwords_are_validated_and_verify_plain_passwords() {
    for hash in [Sha256, Sha512] {
        let salted = password::salt_password(hash, b"secret", b"salt", 4096);
        let stored = password::from_salted(hash, &salted, b"salt", 4096).unwrap();
        assert!(password::verify(&stored, b"secret") && !password::verify(&stored, b"other"));
        assert_eq!(
            password::from_salted(hash, &salted[1..], b"salt", 4096),
            None
        );
        assert_eq!(
            password::from_salted(hash, &salted, b"salt", u32::MAX),
            None
        );
    }
}

#[test]
fn cache_digests_separate_users_passwords_and_tokens() {
    let hasher = CredentialHasher::new([1; 16]);
    let digest = |user, password| hasher.digest(Credentials::Password { user, password });
    assert_ne!(digest("ab", "c"), digest("a", "bc"));
    assert_ne!(digest("", "c"), hasher.digest(Credentials::Token("c")));
}

/// The tokens were signed with Node.js. They are valid from second 100 to second 200.
#[test]
fn tokens_of_every_algorithm_need_their_signature_and_validity_period() {
    let document = include_bytes!("test_tokens.json");
    let policy = TokenPolicy {
        issuer: "issuer".into(),
        audience: "corelog".into(),
        audience_claim: "aud".into(),
        subject_claim: "sub".into(),
    };
    let validator = TokenValidator::new(policy, document).unwrap();
    assert_eq!(validator.key_count(), 5);
    let document: Value = serde_json::from_slice(document).unwrap();
    for token in document["tokens"].as_array().unwrap() {
        let token = token.as_str().unwrap();
        let user = |token: &str, now_ms| {
            validator
                .validate(token, Wall(now_ms))
                .map(|token| token.user)
        };
        assert_eq!(user(token, 199_999).unwrap(), "alice");
        assert_eq!(user(token, 200_000), Err(AuthError::Expired));
        assert!(user(token, 60_000).is_err());
        let forged = user(&token.replacen('.', ".ICAg", 1), 150_000);
        assert_eq!(
            forged,
            Err(AuthError::InvalidToken("the signature does not match"))
        );
    }
}

#[test]
fn basic_passwords_may_contain_colons() {
    let mut buffer = Vec::new();
    let parsed = parse_authorization(b"bASIC YTpiOmM=", &mut buffer);
    assert!(matches!(
        parsed,
        Ok(Credentials::Password {
            user: "a",
            password: "b:c"
        })
    ));
}

#[test]
fn lookalike_origins_and_hosts_are_rejected() {
    for origin in [
        "null",
        "http://localhost:81",
        "http://localhost:80.site.example",
    ] {
        assert!(check_origin(b"localhost:80", Some(origin.as_bytes()), None).is_err());
    }
    check_origin(b"localhost:80", Some(b"http://localhost:80"), None).unwrap();
    let is_allowed = |host: &str| check_host(host.as_bytes(), &["queue.example".into()]).is_ok();
    assert_eq!(
        ["localhost:80", "[::ffff:127.0.0.1]:80", "Queue.example"].map(is_allowed),
        [true; 3]
    );
    assert_eq!(
        [
            "localhost.example",
            "127.0.0.1.example:80",
            "a.queue.example"
        ]
        .map(is_allowed),
        [false; 3]
    );
}

#[test]
fn subject_of_a_certificate_is_written_as_kafka_does() {
    let pem = include_str!("test_certificate.pem").lines();
    let der = String::from_iter(pem.filter(|line| !line.starts_with('-')));
    let certificate = ClientCertificate::parse(&BASE64_STANDARD.decode(der).unwrap()).unwrap();
    // The output of `X500Principal.getName` in Java 25.
    let subject = r#"1.2.840.113549.1.9.1=#160b6140622e6578616d706c65,CN=\ app \"1\"\ ,2.5.4.12=#0c04426f7373,OU=a\=b\#c+UID=7,O=Müller\, Söhne,C=DE,DC=org"#;
    assert_eq!(
        Vec::from_iter(certificate.user_names()),
        [subject, r#" app "1" "#]
    );
}
