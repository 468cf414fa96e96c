//! The authentication state of a connection, and the sweep that closes revoked and expired sessions.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::tenant::Principal;
use corelog_engine::time::Wall;
use corelog_net::auth::certificate::ClientCertificate;
use corelog_net::auth::token::TokenValidator;
use corelog_net::auth::{AuthError, Credentials, LOGIN_BYTES_MAX};
use corelog_net::operations::payloads::Grant;
use corelog_runtime::{Stream, clock, sleep, timeout, yield_now};

use super::{LOGIN_TIMEOUT, Login, Verifier};
use crate::connection_limit::ConnectionSlot;
use crate::counters::Counter;
use crate::service::{Routing, Service};
use crate::shard::Shard;
use crate::stop_signal::StopSignal;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Sessions that a sweep checks before it yields.
const SWEEP_BATCH: u64 = 128;

/// Bytes read from the socket between the TLS handshake and the login. The credentials may end at the
/// start of a full TLS record, which can only be decrypted as a whole.
const SOCKET_BYTES_MAX: usize = LOGIN_BYTES_MAX + (20 << 10);

const CREDENTIALS_CHANGED: AuthError =
    AuthError::Unavailable("the user's credentials have changed");

/// The authentication state of one connection.
pub struct Session {
    shard: Rc<Shard>,
    sessions: Rc<Sessions>,
    id: u64,
    client: IpAddr,
    is_tls: Cell<bool>,
    /// The stream, while [`SOCKET_BYTES_MAX`] applies to it.
    limited: Cell<Option<Stream>>,
    slot: Rc<ConnectionSlot>,
    certificate: OnceCell<Result<ClientCertificate, AuthError>>,
    /// The latest login and its service.
    current: RefCell<Option<(Login, Service)>>,
    anonymous: OnceCell<Service>,
    /// Whether the client presented a valid signed URL.
    has_grant: Cell<bool>,
    /// The mechanism and the claimed user of a password that awaits its verification.
    unverified: Cell<Option<(&'static str, String)>>,
    /// Whether the previous sweep found the login invalid.
    is_closing: Cell<bool>,
    closed: Rc<StopSignal>,
}

impl Session {
    /// Creates the session of a new connection.
    pub(crate) fn new(
        shard: &Rc<Shard>,
        sessions: &Rc<Sessions>,
        client: IpAddr,
        slot: &Rc<ConnectionSlot>,
    ) -> Rc<Self> {
        let next_id = &sessions.next_id;
        Rc::new(Self {
            shard: Rc::clone(shard),
            sessions: Rc::clone(sessions),
            id: next_id.replace(next_id.get() + 1),
            client: client.to_canonical(),
            is_tls: Cell::new(false),
            limited: Cell::new(None),
            slot: Rc::clone(slot),
            certificate: OnceCell::new(),
            current: RefCell::default(),
            anonymous: OnceCell::new(),
            has_grant: Cell::new(false),
            unverified: Cell::new(None),
            is_closing: Cell::new(false),
            closed: Rc::default(),
        })
    }

    /// Records the outcome of the TLS handshake, if there was one, and limits the input until the login.
    pub(crate) fn set_transport(&self, stream: &Stream) {
        self.is_tls.set(stream.is_tls());
        if self.shard.settings().startup.requires_authentication() {
            stream.limit_reads(Some(SOCKET_BYTES_MAX));
            self.limited.set(Some(stream.clone()));
        }
        if let Some(der) = stream.peer_certificate() {
            self.certificate
                .get_or_init(|| ClientCertificate::parse(&der));
        }
    }

    /// Completes when the connection must close.
    pub(crate) async fn ended(&self) {
        if self.shard.settings().startup.requires_authentication() {
            timeout(LOGIN_TIMEOUT, self.closed.wait()).await;
            if self.user().is_none() && !self.has_grant.get() {
                self.close("login_timeout");
            }
        }
        self.closed.wait().await;
    }

    /// The authenticated user.
    pub(crate) fn user(&self) -> Option<Rc<str>> {
        let current = self.current.borrow();
        current.as_ref().map(|(login, _)| Rc::clone(&login.user))
    }

    pub(crate) fn has_user(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// Checks that credentials may be sent on this connection.
    pub(crate) fn check_transport(&self) -> Result<(), AuthError> {
        let is_allowed = self.is_tls.get()
            || self.client.is_loopback()
            || self.shard.settings().startup.allow_plaintext_credentials;
        is_allowed.then_some(()).ok_or(AuthError::TlsRequired)
    }

    /// Verifies a password or a token.
    pub(crate) async fn verify(
        &self,
        mechanism: &'static str,
        credentials: Credentials<'_>,
    ) -> Result<Login, AuthError> {
        self.check_transport()?;
        let shard = &self.shard;
        let on_miss = || {
            if let Credentials::Password { user, .. } = credentials {
                self.unverified.set(Some((mechanism, user.to_owned())));
            }
        };
        let result = self
            .sessions
            .verifier
            .verify(shard, self.client, credentials, on_miss)
            .await;
        self.unverified.set(None);
        result
    }

    /// Checks that a re-authentication keeps the identity of the connection (KIP-368).
    pub(crate) fn check_renewal(&self, login: &Login) -> Result<(), AuthError> {
        match &*self.current.borrow() {
            Some((old, _)) if old.user != login.user => Err(AuthError::IdentityMismatch),
            Some((old, _)) if old.version != login.version => Err(CREDENTIALS_CHANGED),
            None if self.anonymous.get().is_some() => Err(AuthError::IdentityMismatch),
            _ => Ok(()),
        }
    }

    /// Makes `login` the identity of the connection and returns its service.
    pub(crate) fn log_in(
        self: &Rc<Self>,
        mechanism: &'static str,
        login: Login,
        routing: Routing,
    ) -> Result<Service, AuthError> {
        let shard = &self.shard;
        if login.is_revoked(shard, &self.sessions.verifier) {
            return Err(CREDENTIALS_CHANGED);
        }
        if login.is_stale(shard) {
            return Err(AuthError::Stale);
        }
        if let Some(expires) = self.expiry(&login) {
            if expires <= clock::wall() {
                return Err(AuthError::Expired);
            }
            self.sessions.sweep_at(expires);
        }
        let mut current = self.current.borrow_mut();
        let service = match &*current {
            Some((old, service)) if old.user == login.user && old.version == login.version => {
                service.clone()
            }
            _ => {
                let host = self.client.to_string();
                let principal = shard.image(|image| image.registry().principal(&login.user, host));
                let principal = Principal {
                    // The session of an old password ends when that password is dropped.
                    version: Some(login.version),
                    ..principal.ok_or(CREDENTIALS_CHANGED)?
                };
                let service = Service::new(shard, principal, routing);
                self.sessions
                    .authenticated
                    .borrow_mut()
                    .insert(self.id, Rc::downgrade(self));
                let tenant = service.principal().tenant_id;
                self.slot
                    .promote((!service.is_operator()).then_some(tenant));
                if let Some(stream) = self.limited.take() {
                    stream.limit_reads(None);
                }
                service
            }
        };
        *current = Some((login, service.clone()));
        self.is_closing.set(false);
        shard.counters.increment(Counter::Authentication(mechanism));
        Ok(service)
    }

    /// The service for a client that sent no password or token: that of its certificate, or else the
    /// anonymous one. Failures are recorded.
    pub(crate) fn log_in_implicitly(
        self: &Rc<Self>,
        routing: Routing,
    ) -> Result<Service, AuthError> {
        let Some(certificate) = self.certificate.get() else {
            if !self.shard.settings().startup.requires_authentication() {
                return Ok(self.anonymous(routing));
            }
            let error = self.check_transport().err().unwrap_or(AuthError::Missing);
            return Err(self.record_failure("none", "", error));
        };
        let subject = certificate
            .as_ref()
            .map_or("", |certificate| &certificate.subject);
        let login = certificate
            .as_ref()
            .map_err(|error| *error)
            .and_then(|certificate| {
                let mut logins = certificate
                    .user_names()
                    .map(|name| Login::external(&self.shard, name));
                logins
                    .find(Result::is_ok)
                    .unwrap_or(Err(AuthError::UnknownSubject))
            });
        login
            .and_then(|login| self.log_in("certificate", login, routing))
            .map_err(|error| self.record_failure("certificate", subject, error))
    }

    /// The service for a verified signed URL, which lifts the limits that precede a login. `None` if the
    /// tenant was deleted.
    pub(crate) fn accept_grant(&self, grant: Grant) -> Option<Service> {
        let service = Service::for_grant(&self.shard, grant)?;
        if let Some(stream) = self.limited.take() {
            stream.limit_reads(None);
            self.slot.promote(Some(grant.tenant));
            self.has_grant.set(true);
        }
        Some(service)
    }

    /// The service without credentials. It has no rights if authentication is required.
    pub(crate) fn anonymous(&self, routing: Routing) -> Service {
        let service = self.anonymous.get_or_init(|| {
            let principal = Principal {
                host: self.client.to_string(),
                ..Principal::anonymous()
            };
            Service::new(&self.shard, principal, routing)
        });
        service.clone()
    }

    /// Counts and audits a failed attempt by the claimed `user`, and returns `error`.
    pub(crate) fn record_failure(
        &self,
        mechanism: &'static str,
        user: &str,
        error: AuthError,
    ) -> AuthError {
        let shard = &self.shard;
        shard
            .counters
            .increment(Counter::AuthenticationFailure(mechanism, error.label()));
        shard
            .audit
            .authentication_failed(user, &self.client.to_string(), mechanism, error);
        error
    }

    /// Whether the client presented a certificate.
    pub(crate) fn has_certificate(&self) -> bool {
        self.certificate.get().is_some()
    }

    /// A certificate limits the session even if a password or token determines the user.
    fn expiry(&self, login: &Login) -> Option<Wall> {
        let certificate = self.certificate.get().into_iter().flatten();
        certificate
            .map(|certificate| certificate.expires)
            .chain(login.expires)
            .min()
    }

    /// Closes the connection at the second sweep that finds its login invalid. The delay lets responses
    /// reach the client, such as the response to a change of its own password.
    fn sweep(&self, now: Wall) {
        let Some((login, _)) = &*self.current.borrow() else {
            return;
        };
        let reason = match self.expiry(login) {
            _ if login.is_revoked(&self.shard, &self.sessions.verifier) => "revoked",
            _ if login.is_stale(&self.shard) => "stale",
            Some(expires) if expires <= now => "expired",
            Some(expires) => return self.sessions.sweep_at(expires),
            None => return,
        };
        if self.is_closing.replace(true) {
            self.close(reason);
        } else {
            self.sessions.request_sweep();
        }
    }

    fn close(&self, reason: &'static str) {
        self.shard
            .counters
            .increment(Counter::SessionClosed(reason));
        tracing::debug!(client = %self.client, reason, "closing a client session");
        self.closed.trigger();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // A cached password succeeds at once, so even an abandoned attempt reveals that a guess was wrong.
        if let Some((mechanism, user)) = self.unverified.take() {
            let error = AuthError::Unavailable("the connection closed during verification");
            self.record_failure(mechanism, &user, error);
        }
        self.sessions.authenticated.borrow_mut().remove(&self.id);
    }
}

/// The sessions of one core, and the verifier of their credentials.
pub(crate) struct Sessions {
    verifier: Verifier,
    next_id: Cell<u64>,
    authenticated: RefCell<BTreeMap<u64, Weak<Session>>>,
    /// The earliest time at which a login can be invalid. Until then, idle sessions cost nothing.
    sweep_due: Cell<Option<Wall>>,
}

impl Sessions {
    pub fn new() -> Self {
        Self {
            verifier: Verifier::new(),
            next_id: Cell::new(0),
            authenticated: RefCell::default(),
            sweep_due: Cell::new(None),
        }
    }

    /// Applies the outcome of an attempt to load the keys that sign tokens.
    pub fn on_keys(&self, shard: &Shard, loaded: Option<Arc<TokenValidator>>) {
        if loaded.is_some() {
            self.request_sweep();
        }
        self.verifier.on_keys(shard, loaded);
    }

    /// Schedules a sweep because users or signing keys may have changed.
    pub fn request_sweep(&self) {
        self.sweep_at(Wall(0));
    }

    fn sweep_at(&self, time: Wall) {
        let due = self.sweep_due.get().map_or(time, |due| due.min(time));
        self.sweep_due.set(Some(due));
    }

    fn last_before(&self, id: u64) -> Option<Rc<Session>> {
        let authenticated = self.authenticated.borrow();
        let (_, session) = authenticated.range(..id).next_back()?;
        session.upgrade()
    }
}

/// Closes revoked and expired sessions until the core stops.
pub(crate) async fn sweep_sessions(shard: Rc<Shard>, sessions: Rc<Sessions>) {
    while !shard.is_stopping() {
        sleep(SWEEP_INTERVAL).await;
        let now = clock::wall();
        if sessions.sweep_due.get().is_none_or(|due| now < due) && !shard.has_stale_credentials() {
            continue;
        }
        sessions.sweep_due.set(None);
        let mut cursor = u64::MAX;
        let mut count = 0_u64;
        while let Some(session) = sessions.last_before(cursor) {
            session.sweep(now);
            cursor = session.id;
            count += 1;
            if count.is_multiple_of(SWEEP_BATCH) {
                yield_now().await;
            }
        }
    }
}
