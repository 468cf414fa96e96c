//! The flag that makes a `create` command safe to repeat.

use clap::Args;
use corelog_client::admin::AdminError;

/// The flag of the `create` commands.
#[derive(Args, Clone, Copy, Debug)]
pub struct IfNotExists {
    /// Succeed without a change if it exists, even with other settings.
    #[arg(long)]
    pub if_not_exists: bool,
}

impl IfNotExists {
    /// Returns `None` in place of the error that the name is taken, if the flag is set.
    pub fn tolerate<T>(self, created: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
        match created {
            Err(AdminError::Rejected(problem))
                if self.if_not_exists && problem.kind.ends_with("_already_exists") =>
            {
                Ok(None)
            }
            created => created.map(Some),
        }
    }
}
