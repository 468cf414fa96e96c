//! Metrics for client authentication.

use std::fmt;

use super::Snapshot;
use super::exposition::Exposition;
use crate::counters::Counter;

impl Snapshot {
    pub(super) fn authentication(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let unlabeled = |wanted: Counter| {
            self.counter_samples(move |counter| (counter == wanted).then(Vec::new))
        };
        out.counters(
            "corelog_authentications",
            "Successful Kafka logins and authenticated HTTP requests",
            self.counter_samples(|counter| match counter {
                Counter::Authentication(mechanism) => Some(vec![("mechanism", mechanism.into())]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_authentication_failures",
            "Failed authentication attempts",
            self.counter_samples(|counter| match counter {
                Counter::AuthenticationFailure(mechanism, reason) => Some(vec![
                    ("mechanism", mechanism.into()),
                    ("reason", reason.into()),
                ]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_sessions_closed",
            "Connections closed because they had no valid login",
            self.counter_samples(|counter| match counter {
                Counter::SessionClosed(reason) => Some(vec![("reason", reason.into())]),
                _ => None,
            }),
        )?;
        out.counters(
            "corelog_anonymous_requests",
            "Requests served without credentials, except health checks",
            unlabeled(Counter::AnonymousRequest),
        )?;
        out.counters(
            "corelog_reauthentications",
            "Sessions renewed on open Kafka connections",
            unlabeled(Counter::Reauthentication),
        )?;
        out.counters(
            "corelog_credential_verifications",
            "Passwords and tokens that were not cached and had to be verified",
            unlabeled(Counter::CredentialVerification),
        )?;
        out.counters(
            "corelog_jwks_load_failures",
            "Failed attempts to load the JSON Web Key Set",
            unlabeled(Counter::KeySetLoadFailure),
        )
    }
}
