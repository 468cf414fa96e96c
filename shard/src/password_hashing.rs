//! Runs password hashing and signature checks on the core's worker thread.
//!
//! Invariant: each source address has at most one job in the worker's FIFO queue. Sources are therefore
//! served round-robin, and a flood from one source delays a login from another by one job.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::rc::{Rc, Weak};

use corelog_control::pending::source_of;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{ScramCredential, ScramMechanism};
use corelog_net::auth::AuthError;
use corelog_net::auth::password::{self, ITERATIONS, PASSWORD_BYTES_MAX};
use corelog_runtime::channel::local_reply;
use corelog_runtime::{Worker, spawn_local};

use crate::randomness::random_id;
use crate::semaphore::{Permit, Semaphore};

/// The mechanisms for which every password has a credential.
pub const HASHES: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

/// The length of the salts that the broker generates.
const SALT_BYTES: usize = 16;

thread_local! {
    /// The sources that have jobs. Each job belongs to an open connection, which bounds their number.
    static SOURCES: RefCell<BTreeMap<Option<IpAddr>, Weak<Semaphore>>> = RefCell::default();
}

/// Permission to queue one job.
pub struct WorkerPermit(Permit);

impl WorkerPermit {
    /// Waits for the earlier jobs of `client`. All password changes share the source `None`.
    pub async fn acquire(client: Option<IpAddr>) -> Self {
        let semaphore = SOURCES.with_borrow_mut(|sources| {
            let source = client.map(source_of);
            sources
                .get(&source)
                .and_then(Weak::upgrade)
                .unwrap_or_else(|| {
                    let semaphore = Semaphore::new(1);
                    sources.retain(|_, other| other.strong_count() > 0);
                    sources.insert(source, Rc::downgrade(&semaphore));
                    semaphore
                })
        });
        Self(semaphore.acquire().await)
    }

    /// Runs `job`. If the caller is canceled, the permit is still held until the job ends, so that a
    /// client cannot fill the queue by reconnecting.
    pub async fn run<T: Send + 'static>(
        self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AuthError> {
        let (sender, receiver) = local_reply();
        spawn_local(async move {
            let _ = sender.send((Worker::Passwords.run(job).await, self.0));
        })
        .detach();
        match receiver.await {
            Ok((Ok(output), _permit)) => Ok(output),
            _ => Err(AuthError::Unavailable("too many logins are in progress")),
        }
    }
}

/// The salts of a password that replaces another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Salts {
    /// Random ones.
    New,
    /// Those of the current password, so that one SCRAM exchange can verify either.
    Current,
}

/// Derives the credentials of a password on the worker thread. Those in `current` that match it are returned as they are.
///
/// # Errors
/// If the password is empty or too long, or the worker is overloaded.
pub async fn hash_password(
    password: String,
    current: Vec<ScramCredential>,
    salts: Salts,
) -> Result<Vec<ScramCredential>, DetailedRejection> {
    let permit = WorkerPermit::acquire(None).await;
    let result = permit.run(move || derive(&password, &current, salts)).await;
    result
        .map_err(|error| DetailedRejection::new(Rejection::Overloaded, error.to_string()))?
        .map_err(|message| DetailedRejection::new(Rejection::InvalidRequest, message))
}

/// Derives the credentials of the password in a file, on the calling thread.
pub fn hash_password_file(path: &Path) -> Result<Vec<ScramCredential>, String> {
    derive(&read_password_file(path)?, &[], Salts::New)
}

/// Reads the password in a file and checks its length.
pub fn read_password_file(path: &Path) -> Result<String, String> {
    let text =
        corelog_text::read_file(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let password = text.trim_end_matches(['\r', '\n']);
    check_length(password).map(|()| password.to_owned())
}

/// Whether a credential has the form that [`hash_password`] gives it. The Java client and librdkafka send longer salts.
pub fn is_derived_by_broker(credential: &ScramCredential) -> bool {
    credential.iterations == ITERATIONS && credential.salt.len() == SALT_BYTES
}

fn check_length(password: &str) -> Result<(), String> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(format!(
            "a password must have 1 to {PASSWORD_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

fn derive(
    password: &str,
    current: &[ScramCredential],
    salts: Salts,
) -> Result<Vec<ScramCredential>, String> {
    check_length(password)?;
    let password = password.as_bytes();
    let derive = |hash| match current.iter().find(|stored| stored.mechanism == hash) {
        Some(stored) if salts == Salts::Current => {
            password::derive(hash, password, &stored.salt, stored.iterations)
        }
        Some(stored) if password::verify(stored, password) => stored.clone(),
        _ => {
            let salt: [u8; SALT_BYTES] = random_id();
            password::derive(hash, password, &salt, ITERATIONS)
        }
    };
    Ok(HASHES.map(derive).to_vec())
}
