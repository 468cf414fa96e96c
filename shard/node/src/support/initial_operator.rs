//! Creates the first operator, or resets its password, when a broker starts.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_control::{Control, ControlError};
use corelog_engine::controller::{ensure_initial_operator, reset_initial_operator};
use corelog_engine::metadata::Image;
use corelog_engine::tenant::{INITIAL_OPERATOR, ScramCredential};

use super::decide_with_retry;
use super::registry::with_decoy_key;
use crate::audit::AuditLog;
use crate::password_hashing::hash_password_file;
use crate::randomness::random_id;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The file in the data directory that receives a generated password.
pub const GENERATED_PASSWORD_NAME: &str = "initial-operator-password";

/// The origin of the first operator's password.
#[derive(Clone, Debug)]
pub enum Password {
    /// The hashes of `initial_operator_password_file`.
    Configured(Vec<ScramCredential>),
    /// A random password, which is written to this file if the cluster has no operator.
    Generated(PathBuf),
}

/// The first operator.
#[derive(Clone, Debug)]
pub struct InitialOperator {
    /// Its password.
    pub password: Password,
    /// Whether the password is applied even if the cluster has an operator.
    pub reset: bool,
    /// Records the change.
    pub audit: AuditLog,
}

impl InitialOperator {
    /// Commits the change. If the control plane fails, it is repeated in the background.
    pub(super) async fn install(self, control: Control) {
        let credentials = match &self.password {
            Password::Configured(credentials) => credentials.clone(),
            Password::Generated(_) if control.read(|image| image.registry().has_operator()) => {
                return;
            }
            Password::Generated(path) => match generate(path) {
                Ok(credentials) => credentials,
                // The disk may be full. The broker then admits nobody, and is not ready.
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "failed to store a generated password");
                    return;
                }
            },
        };
        if self.try_install(&control, &credentials).await {
            return;
        }
        tracing::info!("the first operator will be created once the controller accepts the change");
        tokio::spawn(async move {
            while !self.try_install(&control, &credentials).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
    }

    /// Returns `false` if the attempt must be repeated.
    async fn try_install(&self, control: &Control, credentials: &[ScramCredential]) -> bool {
        let Self { reset, audit, .. } = self.clone();
        let credentials = credentials.to_vec();
        let plan = move |image: &Image| {
            let records = if reset {
                reset_initial_operator(image, &credentials)?
            } else {
                ensure_initial_operator(image, &credentials)?
            };
            let is_changed = !records.is_empty();
            Ok((with_decoy_key(image, records), is_changed))
        };
        let user = INITIAL_OPERATOR;
        match decide_with_retry(control, None, plan).await {
            Ok((_, false)) => {}
            Ok(_) if reset => {
                audit.broker_action("reset_operator_password", &user);
                tracing::warn!(
                    user,
                    "reset the operator's password; remove reset_operator_password now"
                );
            }
            Ok(_) => {
                audit.broker_action("create_initial_operator", &user);
                tracing::info!(user, "created the first operator");
            }
            Err(ControlError::Rejected(error)) => {
                tracing::error!(
                    user,
                    error = error.detail,
                    "failed to apply initial_operator_password_file"
                );
            }
            Err(_) => return false,
        }
        true
    }
}

/// Stores a new password durably, so that no crash leaves an operator whose password is lost.
fn generate(path: &Path) -> io::Result<Vec<ScramCredential>> {
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    writeln!(file, "{:032x}", u128::from_be_bytes(random_id()))?;
    file.sync_all()?;
    File::open(path.with_file_name("."))?.sync_all()?;
    hash_password_file(path).map_err(io::Error::other)
}
