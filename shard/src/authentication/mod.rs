//! Client authentication.

mod options;

use corelog_engine::metadata::DetailedRejection;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::{ScramCredential, ScramMechanism};
use corelog_net::auth::password::{self, ITERATIONS, PASSWORD_BYTES_MAX};

pub use self::options::{AuthenticationMode, AuthenticationOptions, OauthOptions};
use crate::randomness::random_id;

/// Derives the credentials of a new password on a worker thread.
///
/// # Errors
/// If the password is empty or too long, or the workers are overloaded.
pub async fn hash_password(password: String) -> Result<Vec<ScramCredential>, DetailedRejection> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        let message = format!("a password must have 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(DetailedRejection::new(Rejection::InvalidRequest, message));
    }
    let derive = move |hash| password::derive(hash, password.as_bytes(), &random_id(), ITERATIONS);
    let hashes = [ScramMechanism::Sha256, ScramMechanism::Sha512];
    Ok(corelog_runtime::blocking(move || hashes.map(derive).to_vec()).await)
}
