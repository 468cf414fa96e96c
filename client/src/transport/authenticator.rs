//! SASL authentication and re-authentication (KIP-368) of one connection.
//!
//! The first request that is queued late in a session starts a new SASL exchange. An idle connection
//! does not re-authenticate.
//!
//! Invariants:
//! 1. An exchange starts only after all written requests have their responses.
//! 2. Requests that are queued until the exchange succeeds are held, and then written in order. If it
//!    fails, none of them has reached the broker.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use bytes::Bytes;
use corelog_wire::{ApiKey, EncodedBytes, SaslAuthenticateRequest, SaslHandshakeRequest};

use super::clock::Clock;
use super::error::ClientError;
use super::randomness::{random, random_u128};
use super::runtime::{Exclusive, Runtime};
use crate::core::{
    Connection, ConnectionError, Credentials, ResponseFrame, SaslError, SaslSession, TokenFuture,
};

/// The earliest renewal, in percent of the session lifetime.
const RENEWAL_PERCENT_MIN: u64 = 60;
/// The random part of the renewal time, so that connections do not renew at the same time.
const RENEWAL_JITTER_PERCENT: u64 = 20;

/// The SASL state of one connection.
pub(super) struct Authenticator<R: Runtime> {
    credentials: Credentials,
    clock: Clock,
    state: State<R>,
    /// Bounded by the connection's in-flight limit.
    held: Vec<EncodedBytes>,
}

enum State<R: Runtime> {
    /// Waiting for the responses to written requests.
    Draining,
    AwaitingToken(R::Exclusive<TokenFuture>),
    Exchanging {
        session: SaslSession,
        since_ms: u64,
    },
    Authenticated {
        renew_at_ms: u64,
    },
}

/// The cause of a failed exchange. The connection must be closed.
pub(super) enum ExchangeError {
    Protocol(ConnectionError),
    Sasl(SaslError),
}

impl ExchangeError {
    /// Adds the broker's address.
    pub fn at(self, address: &str) -> ClientError {
        let address = address.to_owned();
        match self {
            Self::Protocol(error) => ClientError::Protocol { address, error },
            Self::Sasl(error) => ClientError::Authentication { address, error },
        }
    }
}

impl From<ConnectionError> for ExchangeError {
    fn from(error: ConnectionError) -> Self {
        Self::Protocol(error)
    }
}

impl From<SaslError> for ExchangeError {
    fn from(error: SaslError) -> Self {
        Self::Sasl(error)
    }
}

impl<R: Runtime> Authenticator<R> {
    /// Creates the state of a connection that has yet to authenticate.
    pub fn new(credentials: Credentials) -> Self {
        Self {
            credentials,
            clock: Clock::default(),
            state: State::Draining,
            held: Vec::new(),
        }
    }

    /// Whether no exchange is due or in progress.
    pub fn is_authenticated(&self) -> bool {
        matches!(self.state, State::Authenticated { .. })
    }

    /// Appends a request to `outgoing`, or holds it if the session must be renewed first.
    pub fn queue(&mut self, request: EncodedBytes, outgoing: &mut VecDeque<Bytes>) {
        if let State::Authenticated { renew_at_ms } = self.state {
            if self.clock.now_ms() < renew_at_ms {
                debug_assert!(
                    self.held.is_empty(),
                    "invariant 2: a request overtakes held ones"
                );
                return outgoing.extend(request.into_chunks());
            }
            self.state = State::Draining;
        }
        self.held.push(request);
    }

    /// Starts a due exchange if the connection is drained and the token is available.
    pub fn try_start(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection,
        outgoing: &mut VecDeque<Bytes>,
    ) -> Result<(), ExchangeError> {
        let token = loop {
            match &self.state {
                State::Draining if connection.requests_in_flight() == self.held.len() => {
                    let Some(token) = self.credentials.request_token() else {
                        break None;
                    };
                    self.state = State::AwaitingToken(Exclusive::new(token));
                }
                State::AwaitingToken(token) => {
                    let Poll::Ready(token) = token.with(|token| token.as_mut().poll(context))
                    else {
                        return Ok(());
                    };
                    self.state = State::Draining;
                    break Some(token.map_err(|error| SaslError::NoToken(error.to_string()))?);
                }
                _ => return Ok(()),
            }
        };
        debug_assert_eq!(
            connection.requests_in_flight(),
            self.held.len(),
            "invariant 1: an exchange starts while a written request has no response"
        );
        let mut session = SaslSession::new(&self.credentials, random_u128());
        if let Some(token) = token {
            session.set_token(&token);
        }
        outgoing.extend(
            connection
                .request_ahead(&session.handshake())?
                .into_chunks(),
        );
        let since_ms = self.clock.now_ms();
        self.state = State::Exchanging { session, since_ms };
        Ok(())
    }

    /// Consumes a response of the exchange, and returns any other response.
    pub fn on_response(
        &mut self,
        frame: ResponseFrame,
        connection: &mut Connection,
        outgoing: &mut VecDeque<Bytes>,
    ) -> Result<Option<ResponseFrame>, ExchangeError> {
        let (session, since_ms, lifetime_ms) = match (&mut self.state, frame.api) {
            (State::Exchanging { session, since_ms }, ApiKey::SaslHandshake) => {
                session.on_handshake(&frame.decode::<SaslHandshakeRequest>()?)?;
                (session, *since_ms, 0)
            }
            (State::Exchanging { session, since_ms }, ApiKey::SaslAuthenticate) => {
                let response = frame.decode::<SaslAuthenticateRequest>()?;
                session.on_response(&response)?;
                (session, *since_ms, response.session_lifetime_ms)
            }
            _ => return Ok(Some(frame)),
        };
        if let Some(request) = session.next_request() {
            outgoing.extend(connection.request_ahead(&request)?.into_chunks());
            return Ok(None);
        }
        let percent = RENEWAL_PERCENT_MIN + random() % RENEWAL_JITTER_PERCENT;
        // Count from the start of the exchange, because the response may have been read late.
        let renew_at_ms = match u64::try_from(lifetime_ms) {
            Ok(0) | Err(_) => u64::MAX,
            Ok(lifetime_ms) => since_ms.saturating_add(lifetime_ms / 100 * percent),
        };
        self.state = State::Authenticated { renew_at_ms };
        outgoing.extend(self.held.drain(..).flat_map(EncodedBytes::into_chunks));
        Ok(None)
    }
}
