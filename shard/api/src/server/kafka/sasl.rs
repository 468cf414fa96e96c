//! Authentication of a Kafka connection: SASL (KIP-43, KIP-152) and re-authentication (KIP-368).
//!
//! Invariants:
//! 1. No other request is in flight during an exchange, so responses are written directly to the stream.
//! 2. The identity of a connection is fixed before its first request other than ApiVersions.
//! 3. A failed attempt closes the connection.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corelog_engine::tenant::ScramMechanism;
use corelog_net::auth::sasl::{InitialResponse, Mechanism};
use corelog_net::auth::scram::ClientFirst;
use corelog_net::auth::{AuthError, Credentials, LOGIN_BYTES_MAX};
use corelog_runtime::{Stream, clock, timeout};
use corelog_wire::frame::{
    HeaderError, RequestHeader, decode_request_header, encode_response,
    encode_unsupported_api_versions,
};
use corelog_wire::{
    ApiKey, ApiVersionsRequest, DecodeLimits, EncodeError, EncodedBytes, ErrorCode, Request,
    Response, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};

use super::dispatch::decode;
use super::frame_reader::FrameReader;
use crate::authentication::{LOGIN_TIMEOUT, Login, Session, Verifier};
use crate::counters::Counter;
use crate::kafka::call::{Call, Disconnect};
use crate::kafka::client_library::ClientLibrary;
use crate::kafka::throttle::ConnectionThrottle;
use crate::quotas::RequestKind;
use crate::randomness::random_id;
use crate::service::{Routing, Service};
use crate::shard::Shard;

/// A client with a certificate that does not start SASL within this time is identified by the certificate.
const CERTIFICATE_DELAY: Duration = Duration::from_secs(4);

/// How long a rejected client has to close the connection first. kafka-python discards a response that
/// it reads together with the end of the stream.
const REJECTION_LINGER: Duration = Duration::from_secs(1);

/// ApiVersions requests before authentication. A client needs two to negotiate a version.
const API_VERSIONS_MAX: usize = 4;

/// Clients convert the lifetime to nanoseconds or to 32 bits.
const SESSION_LIFETIME_MS_MAX: u64 = i32::MAX as u64;

/// One authentication or re-authentication.
pub(super) struct Exchange<'a> {
    shard: &'a Shard,
    session: &'a Rc<Session>,
    throttle: &'a ConnectionThrottle,
    stream: &'a Stream,
    reader: &'a mut FrameReader,
    routing: Routing,
    remaining_bytes: usize,
    /// After SaslHandshake version 0, messages are framed without Kafka headers.
    is_raw: bool,
    /// The request that awaits a response.
    request: Option<RequestHeader>,
    /// The mechanism and the claimed user, for the audit log.
    mechanism: &'static str,
    user: String,
}

impl<'a> Exchange<'a> {
    pub fn new(
        shard: &'a Shard,
        session: &'a Rc<Session>,
        throttle: &'a ConnectionThrottle,
        stream: &'a Stream,
        reader: &'a mut FrameReader,
        routing: Routing,
    ) -> Self {
        Self {
            shard,
            session,
            throttle,
            stream,
            reader,
            routing,
            remaining_bytes: LOGIN_BYTES_MAX,
            is_raw: false,
            request: None,
            mechanism: "none",
            user: String::new(),
        }
    }

    /// Serves a new connection until its identity is known.
    pub async fn identify(mut self, library: &ClientLibrary) -> Result<Service, Disconnect> {
        for served in 0.. {
            let next = self.reader.next_length(|| true);
            let length = if self.session.has_certificate() {
                timeout(CERTIFICATE_DELAY, next).await
            } else {
                Some(next.await)
            };
            let Some(length) = length.transpose()? else {
                break;
            };
            match self.reader.peek_api(length).await? {
                Some(ApiKey::SaslHandshake) => return self.authenticate(length).await,
                Some(ApiKey::ApiVersions)
                    if served < API_VERSIONS_MAX && length <= self.remaining_bytes =>
                {
                    let sent = timeout(LOGIN_TIMEOUT, self.api_versions(length, library)).await;
                    sent.ok_or(Disconnect::SlowSender)??;
                }
                _ => {
                    self.reader.unread_length(length);
                    break;
                }
            }
        }
        Ok(self.session.log_in_implicitly(self.routing)?)
    }

    /// Runs a SASL exchange, starting with the SaslHandshake request whose `length` was just read.
    pub async fn authenticate(mut self, length: usize) -> Result<Service, Disconnect> {
        let result = timeout(LOGIN_TIMEOUT, self.run(length)).await;
        let result = result.ok_or(Disconnect::SlowSender)?;
        let (error_code, message) = match &result {
            Err(Disconnect::Authentication(error)) => {
                self.session
                    .record_failure(self.mechanism, &self.user, **error);
                // Clients treat SASL_AUTHENTICATION_FAILED as fatal, but retry after a disconnect.
                if matches!(**error, AuthError::Unavailable(_) | AuthError::Stale) {
                    return result;
                }
                (
                    ErrorCode::SASL_AUTHENTICATION_FAILED,
                    format!("Authentication failed: {error}"),
                )
            }
            Err(Disconnect::ConnectionQuota(rejection)) => {
                (ErrorCode::THROTTLING_QUOTA_EXCEEDED, rejection.to_string())
            }
            _ => return result,
        };
        self.respond(&SaslAuthenticateResponse {
            error_code,
            error_message: Some(message.into()),
            ..SaslAuthenticateResponse::default()
        })
        .await?;
        let _ = timeout(REJECTION_LINGER, self.reader.next_length(|| true)).await;
        result
    }

    async fn run(&mut self, length: usize) -> Result<Service, Disconnect> {
        let mechanism = self.handshake(length).await?;
        let message = self.receive().await?;
        let (login, last_message) = match mechanism {
            Mechanism::Plain => self.single_step(InitialResponse::plain(&message)?).await?,
            Mechanism::OauthBearer => {
                self.single_step(InitialResponse::oauth_bearer(&message)?)
                    .await?
            }
            Mechanism::Scram(hash) => self.scram(hash, &message).await?,
        };
        self.session.check_renewal(&login)?;
        let lifetime_ms = login.expires.map_or(0, |expires| {
            expires
                .0
                .saturating_sub(clock::wall().0)
                .clamp(1, SESSION_LIFETIME_MS_MAX)
        });
        let service = self.session.log_in(self.mechanism, login, self.routing)?;
        self.throttle.count(&service, RequestKind::Other).await?;
        self.send(&last_message, lifetime_ms as i64).await?;
        Ok(service)
    }

    async fn api_versions(
        &mut self,
        length: usize,
        library: &ClientLibrary,
    ) -> Result<(), Disconnect> {
        match self.read_request::<ApiVersionsRequest>(length).await {
            Ok(request) => {
                let version = self.request.as_ref().map_or(0, |header| header.version);
                library.identify(&request.client_software_name, version);
                self.respond(&crate::cluster::kafka::api_versions(&request))
                    .await
            }
            Err(Disconnect::Header(error))
                if let HeaderError::UnsupportedVersion { correlation_id, .. } = *error =>
            {
                self.write(encode_unsupported_api_versions(correlation_id))
                    .await
            }
            Err(reason) => Err(reason),
        }
    }

    /// Selects the mechanism. An insecure connection is offered none, so the client sends no secret.
    async fn handshake(&mut self, length: usize) -> Result<Mechanism, Disconnect> {
        let request: SaslHandshakeRequest = self.read_request(length).await?;
        self.is_raw = self
            .request
            .as_ref()
            .is_some_and(|header| header.version == 0);
        let transport = self.session.check_transport();
        let accepts_tokens = self.shard.settings().startup.accepts_tokens();
        let mut enabled = Mechanism::ALL.to_vec();
        enabled.retain(|mechanism| {
            transport.is_ok() && (accepts_tokens || *mechanism != Mechanism::OauthBearer)
        });
        let selected = enabled
            .iter()
            .find(|mechanism| mechanism.name() == request.mechanism.as_str());
        self.respond(&SaslHandshakeResponse {
            error_code: selected.map_or(ErrorCode::UNSUPPORTED_SASL_MECHANISM, |_| ErrorCode::NONE),
            mechanisms: enabled
                .iter()
                .map(|mechanism| mechanism.name().into())
                .collect(),
        })
        .await?;
        transport?;
        let selected = selected.ok_or(AuthError::UnsupportedMechanism)?;
        self.mechanism = selected.name();
        Ok(*selected)
    }

    /// Returns the login and the server's last message, which is empty.
    async fn single_step(
        &mut self,
        message: InitialResponse<'_>,
    ) -> Result<(Login, String), AuthError> {
        if let Credentials::Password { user, .. } = message.credentials {
            self.user = user.to_owned();
        }
        let login = self
            .session
            .verify(self.mechanism, message.credentials)
            .await?;
        match message.act_as {
            Some(name) if *name != *login.user => Err(AuthError::IdentityMismatch),
            _ => Ok((login, String::new())),
        }
    }

    /// Returns the login and the server's last message.
    async fn scram(
        &mut self,
        hash: ScramMechanism,
        message: &[u8],
    ) -> Result<(Login, String), Disconnect> {
        let first = ClientFirst::parse(message)?;
        self.user.clone_from(&first.user);
        let accepted = Verifier::credentials(self.shard, &first.user, hash);
        let nonce = format!("{:032x}", u128::from_be_bytes(random_id()));
        let challenge = first.challenge(accepted, &nonce);
        self.send(challenge.message(), 0).await?;
        let (last_message, version) = challenge.verify(&self.receive().await?)?;
        Ok((Login::new(&first.user, version), last_message))
    }

    /// Receives a message of the mechanism.
    async fn receive(&mut self) -> Result<Bytes, Disconnect> {
        let length = self.reader.next_length(|| true).await?;
        if self.is_raw {
            return self.read_frame(length).await;
        }
        let request: SaslAuthenticateRequest = self.read_request(length).await?;
        Ok(request.auth_bytes)
    }

    /// Sends a message of the mechanism.
    async fn send(&mut self, message: &str, session_lifetime_ms: i64) -> Result<(), Disconnect> {
        if self.is_raw {
            let frame = [&(message.len() as u32).to_be_bytes(), message.as_bytes()].concat();
            return Ok(self.stream.write_all(&frame).await?);
        }
        self.respond(&SaslAuthenticateResponse {
            auth_bytes: Bytes::copy_from_slice(message.as_bytes()),
            session_lifetime_ms,
            ..SaslAuthenticateResponse::default()
        })
        .await
    }

    async fn read_request<R: Request>(&mut self, length: usize) -> Result<R, Disconnect> {
        let frame = self.read_frame(length).await?;
        let (header, body) = decode_request_header(frame, DecodeLimits::REQUEST)?;
        if header.api != R::API {
            if header.api == ApiKey::SaslHandshake {
                self.request = Some(header);
                self.respond(&SaslHandshakeResponse {
                    error_code: ErrorCode::ILLEGAL_SASL_STATE,
                    mechanisms: Vec::new(),
                })
                .await?;
            }
            return Err(AuthError::Malformed("unexpected request during the SASL exchange").into());
        }
        self.shard
            .counters
            .increment(Counter::KafkaRequest(R::API.name()));
        decode(body, self.request.insert(header).version)
    }

    async fn read_frame(&mut self, length: usize) -> Result<Bytes, Disconnect> {
        let remaining = self.remaining_bytes.checked_sub(length);
        self.remaining_bytes =
            remaining.ok_or(AuthError::Malformed("the SASL exchange is too large"))?;
        let mut frame = BytesMut::new();
        while frame.len() < length {
            let missing = length - frame.len();
            frame.extend_from_slice(self.reader.chunk(missing).await?);
        }
        Ok(frame.freeze())
    }

    /// Responds to the pending request, if there is one.
    async fn respond(&mut self, response: &impl Response) -> Result<(), Disconnect> {
        let Some(header) = self.request.take() else {
            return Ok(());
        };
        self.write(encode_response(
            header.correlation_id,
            header.version,
            response,
        ))
        .await
    }

    async fn write(&self, frame: Result<EncodedBytes, EncodeError>) -> Result<(), Disconnect> {
        let frame = frame?.into_bytes();
        Ok(self.stream.write_all(&frame).await?)
    }
}

/// Handles a SaslAuthenticate request outside an exchange. As in Kafka, the connection keeps its identity.
pub(super) fn out_of_sequence(call: &Call, _: SaslAuthenticateRequest) -> SaslAuthenticateResponse {
    call.shard
        .counters
        .increment(Counter::AuthenticationFailure("none", "malformed"));
    SaslAuthenticateResponse {
        error_code: ErrorCode::ILLEGAL_SASL_STATE,
        error_message: Some("SaslAuthenticate must follow SaslHandshake".into()),
        ..SaslAuthenticateResponse::default()
    }
}
