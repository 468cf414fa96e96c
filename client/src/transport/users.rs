//! Admin operations on SCRAM credentials (KIP-554).

use bytes::Bytes;
use corelog_wire::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};

use super::client::Client;
use super::error::ClientError;
use super::randomness::random_u128;
use super::runtime::Runtime;
use crate::core::Mechanism;

/// The PBKDF2 iteration count of new credentials, which is the default of Kafka's tools.
const ITERATIONS: u16 = 4_096;

/// The public parameters of a stored password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScramCredential {
    /// The user name.
    pub user: String,
    /// The SCRAM mechanism.
    pub mechanism: Mechanism,
    /// The PBKDF2 iteration count.
    pub iterations: i32,
}

/// The mechanism's code in KIP-554. Brokers reject 0, which stands for an unknown mechanism.
const fn code(mechanism: Mechanism) -> i8 {
    match mechanism {
        Mechanism::Plain => 0,
        Mechanism::ScramSha256 => 1,
        Mechanism::ScramSha512 => 2,
    }
}

impl<R: Runtime> Client<R> {
    /// Lists the SCRAM credentials of all users that the caller may see.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn scram_credentials(&mut self) -> Result<Vec<ScramCredential>, ClientError> {
        // Apache Kafka sends no response to an unauthorized request with a null list.
        let response = self
            .call(&DescribeUserScramCredentialsRequest {
                users: Some(Vec::new()),
            })
            .await?;
        let outcome = Some((response.error_code, &response.error_message));
        ClientError::check_outcome(|| "listing SCRAM credentials".into(), outcome)?;
        let mut credentials = Vec::new();
        for result in &response.results {
            for mechanism in [Mechanism::ScramSha256, Mechanism::ScramSha512] {
                let mut infos = result.credential_infos.iter();
                let info = infos.find(|info| info.mechanism == code(mechanism));
                credentials.extend(info.map(|info| ScramCredential {
                    user: result.user.to_string(),
                    mechanism,
                    iterations: info.iterations,
                }));
            }
        }
        Ok(credentials)
    }

    /// Sets a user's password for one SCRAM mechanism, and keeps the credential of the other. corelog
    /// creates an unknown user in the caller's tenant. Use TLS, because the salted password in the
    /// request suffices to authenticate.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, as it does for
    /// [`Mechanism::Plain`], or a connection error.
    pub async fn set_scram_credential(
        &mut self,
        user: &str,
        mechanism: Mechanism,
        password: &str,
    ) -> Result<(), ClientError> {
        // A broker takes credentials with 16 bytes of salt for its own, and deletes them in pairs.
        let salt = [random_u128(), random_u128()]
            .map(u128::to_be_bytes)
            .concat();
        let salted_password = mechanism.salted_password(password, &salt, ITERATIONS.into());
        let request = AlterUserScramCredentialsRequest {
            upsertions: vec![ScramCredentialUpsertion {
                name: user.into(),
                mechanism: code(mechanism),
                iterations: ITERATIONS.into(),
                salt: Bytes::from(salt),
                salted_password: salted_password.unwrap_or_default().into(),
            }],
            deletions: Vec::new(),
        };
        self.alter_credentials(user, &request).await
    }

    /// Deletes a user's credential for one SCRAM mechanism.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the broker returns an error code, or a connection error.
    pub async fn delete_scram_credential(
        &mut self,
        user: &str,
        mechanism: Mechanism,
    ) -> Result<(), ClientError> {
        let request = AlterUserScramCredentialsRequest {
            deletions: vec![ScramCredentialDeletion {
                name: user.into(),
                mechanism: code(mechanism),
            }],
            upsertions: Vec::new(),
        };
        self.alter_credentials(user, &request).await
    }

    async fn alter_credentials(
        &mut self,
        user: &str,
        request: &AlterUserScramCredentialsRequest,
    ) -> Result<(), ClientError> {
        let response = self.call(request).await?;
        let outcome = response.results.first();
        ClientError::check_outcome(
            || format!("changing the credentials of user {user}"),
            outcome.map(|result| (result.error_code, &result.error_message)),
        )
    }
}
