//! Verifies passwords and tokens, and caches the successes because HTTP repeats them in every request.
//!
//! Invariant: a cached login is used only while it is valid, so the cache never delays a revocation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::ids::CredentialVersion;
use corelog_engine::tenant::{Role, ScramMechanism, User};
use corelog_engine::time::Wall;
use corelog_net::auth::password::Accepted;
use corelog_net::auth::token::{SigningKey, Token, TokenValidator};
use corelog_net::auth::{AuthError, CredentialHasher, Credentials};
use corelog_runtime::{clock, timeout};

use crate::counters::Counter;
use crate::password_hashing::{HASHES, WorkerPermit};
use crate::randomness::random_id;
use crate::shard::Shard;
use crate::stop_signal::StopSignal;

const CACHE_ENTRIES_MAX: usize = 4096;

/// How long a token with an unknown key waits for a reload of the key set.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

const NO_KEYS: AuthError = AuthError::Unavailable("the broker has not loaded oauth_jwks yet");

/// An authenticated user, with the conditions under which the authentication remains valid.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub user: Rc<str>,
    pub(super) version: CredentialVersion,
    /// The expiry of the token.
    pub expires: Option<Wall>,
    /// The key that signed the token.
    key: Option<Arc<SigningKey>>,
}

impl Login {
    /// The login of the subject of a token or a certificate.
    pub(super) fn external(shard: &Shard, subject: &str) -> Result<Self, AuthError> {
        let version = shard.image(|image| {
            let user = image.registry().user(subject)?;
            user.allows_external_login.then_some(user.version)
        });
        Ok(Self::new(
            subject,
            version.ok_or(AuthError::UnknownSubject)?,
        ))
    }

    /// The login that the password of this version proves.
    pub(crate) fn new(user: &str, version: CredentialVersion) -> Self {
        Self {
            version,
            user: user.into(),
            expires: None,
            key: None,
        }
    }

    /// Whether the broker may have missed a revocation. Operators and monitors can still log in to diagnose the outage.
    pub(super) fn is_stale(&self, shard: &Shard) -> bool {
        shard.has_stale_credentials()
            && !shard
                .image(|image| Some(image.registry().user(&self.user)?.role))
                .is_some_and(Role::is_cluster_wide)
    }

    /// Whether the user was deleted, its credentials changed, or the signing key was withdrawn.
    pub(super) fn is_revoked(&self, shard: &Shard, verifier: &Verifier) -> bool {
        let tokens = verifier.tokens.borrow();
        let key = self.key.as_ref().zip(tokens.as_ref());
        let accepts = |user: &User| user.accepts(self.version);
        !shard.image(|image| image.registry().user(&self.user).is_some_and(accepts))
            || key.is_some_and(|(key, tokens)| !tokens.contains(key))
    }
}

/// The credential verifier of one core.
pub(crate) struct Verifier {
    hasher: CredentialHasher,
    cache: RefCell<BTreeMap<[u8; 32], Login>>,
    tokens: RefCell<Option<Arc<TokenValidator>>>,
    /// Triggered and replaced after each attempt to load the key set.
    reloaded: RefCell<Rc<StopSignal>>,
}

impl Verifier {
    pub fn new() -> Self {
        Self {
            hasher: CredentialHasher::new(random_id()),
            cache: RefCell::default(),
            tokens: RefCell::default(),
            reloaded: RefCell::default(),
        }
    }

    /// Applies the outcome of an attempt to load the key set.
    pub(super) fn on_keys(&self, shard: &Shard, loaded: Option<Arc<TokenValidator>>) {
        if loaded.is_some() {
            self.tokens.replace(loaded);
        } else if shard.core().get() == 0 {
            shard.counters.increment(Counter::KeySetLoadFailure);
        }
        self.reloaded.take().trigger();
    }

    /// The user's stored credentials, or a decoy.
    pub fn credentials(shard: &Shard, user: &str, hash: ScramMechanism) -> Accepted {
        shard.image(|image| {
            let registry = image.registry();
            let key = registry.decoy_key().unwrap_or_default();
            Accepted::of(registry.user(user), user, hash, &key.0)
        })
    }

    /// Verifies credentials that `client` sent. Calls `on_miss` if they are not cached.
    pub(super) async fn verify(
        &self,
        shard: &Shard,
        client: IpAddr,
        credentials: Credentials<'_>,
        on_miss: impl FnOnce(),
    ) -> Result<Login, AuthError> {
        let digest = self.hasher.digest(credentials);
        if let Some(login) = self.cached(shard, &digest) {
            return Ok(login);
        }
        on_miss();
        let permit = WorkerPermit::acquire(Some(client)).await;
        // A client often opens many connections at once.
        if let Some(login) = self.cached(shard, &digest) {
            return Ok(login);
        }
        shard.counters.increment(Counter::CredentialVerification);
        let login = match credentials {
            Credentials::Password { user, password } => {
                let stored = HASHES.map(|hash| Self::credentials(shard, user, hash));
                let password = password.as_bytes().to_vec();
                let find = move || stored.iter().find_map(|stored| stored.verify(&password));
                let version = permit.run(find).await?;
                Login::new(user, version.ok_or(AuthError::InvalidPassword)?)
            }
            Credentials::Token(token) => self.verify_token(shard, client, permit, token).await?,
        };
        self.insert(digest, login.clone());
        Ok(login)
    }

    async fn verify_token(
        &self,
        shard: &Shard,
        client: IpAddr,
        permit: WorkerPermit,
        token: &str,
    ) -> Result<Login, AuthError> {
        let reload = shard.settings().reload_keys.as_ref();
        let reload = reload.ok_or(AuthError::UnsupportedMechanism)?;
        let token = match self.validate(permit, token).await {
            // The issuer may have rotated its keys, and Kafka clients do not retry a rejected login.
            Err(AuthError::UnknownKey | NO_KEYS) => {
                let reloaded = self.reloaded.borrow().wait();
                reload.request();
                timeout(RELOAD_TIMEOUT, reloaded).await;
                self.validate(WorkerPermit::acquire(Some(client)).await, token)
                    .await?
            }
            result => result?,
        };
        Ok(Login {
            expires: Some(token.expires),
            key: Some(token.key),
            ..Login::external(shard, &token.user)?
        })
    }

    async fn validate(&self, permit: WorkerPermit, token: &str) -> Result<Token, AuthError> {
        let validator = self.tokens.borrow().clone().ok_or(NO_KEYS)?;
        let token = token.to_owned();
        // Only a core has the cluster time.
        let now = clock::wall();
        permit.run(move || validator.validate(&token, now)).await?
    }

    fn cached(&self, shard: &Shard, digest: &[u8; 32]) -> Option<Login> {
        let login = self.cache.borrow().get(digest)?.clone();
        let is_expired = login.expires.is_some_and(|expiry| expiry <= clock::wall());
        (!is_expired && !login.is_revoked(shard, self)).then_some(login)
    }

    fn insert(&self, digest: [u8; 32], login: Login) {
        let mut cache = self.cache.borrow_mut();
        // Digests are uniformly distributed, so evicting the next one evicts a random entry.
        if cache.len() >= CACHE_ENTRIES_MAX
            && let Some((&next, _)) = cache.range(digest..).next().or(cache.first_key_value())
        {
            cache.remove(&next);
        }
        cache.insert(digest, login);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_admits_new_entries() {
        let verifier = Verifier::new();
        let login = Login {
            user: "alice".into(),
            version: CredentialVersion(1),
            expires: None,
            key: None,
        };
        for number in 0..2 * CACHE_ENTRIES_MAX {
            let digest = verifier
                .hasher
                .digest(Credentials::Token(&number.to_string()));
            verifier.insert(digest, login.clone());
            assert!(verifier.cache.borrow().contains_key(&digest));
        }
        assert_eq!(verifier.cache.borrow().len(), CACHE_ENTRIES_MAX);
    }
}
