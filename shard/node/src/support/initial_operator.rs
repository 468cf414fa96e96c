//! Creates the first operator, or resets its password, when a broker starts.

use std::time::Duration;

use corelog_control::{Control, ControlError};
use corelog_engine::controller::{ensure_initial_operator, reset_initial_operator};
use corelog_engine::metadata::Image;
use corelog_engine::tenant::{INITIAL_OPERATOR, ScramCredential};

use super::decide_with_retry;
use super::registry::with_decoy_key;
use crate::audit::AuditLog;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The configured password of the first operator.
#[derive(Clone, Debug)]
pub struct InitialOperator {
    /// The hashed password.
    pub credentials: Vec<ScramCredential>,
    /// Whether the password is applied even if the cluster has an operator.
    pub reset: bool,
    /// Records the change.
    pub audit: AuditLog,
}

impl InitialOperator {
    /// Commits the change. If the control plane fails, it is repeated in the background.
    pub(super) async fn install(self, control: Control) {
        if self.try_install(&control).await {
            return;
        }
        tracing::info!("the first operator will be created once the controller accepts the change");
        tokio::spawn(async move {
            while !self.try_install(&control).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
    }

    /// Returns `false` if the attempt must be repeated.
    async fn try_install(&self, control: &Control) -> bool {
        let Self {
            credentials,
            reset,
            audit,
        } = self.clone();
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
