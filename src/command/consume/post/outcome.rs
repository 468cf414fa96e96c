//! Decides what the end of a request means for its message.

use std::cell::Cell;
use std::time::Instant;

use corelog_client::core::Nack;
use reqwest::StatusCode;

use super::endpoint::Exchange;
use crate::command::consume::retry_after;

/// The longest wait of a message that a handler without any success has refused.
const REFUSED_DELAY_S_MAX: u64 = 30;

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged,
    /// The message waits for this many milliseconds, and uses no attempt.
    Deferred(u64),
    /// The message is retried.
    Failed(String),
    /// The message is dead-lettered.
    Rejected(String),
    /// The message is not at fault and uses no attempt. Leasing stops.
    Unavailable {
        reason: String,
        delay_ms: u64,
    },
}

impl Outcome {
    pub fn into_settlement(self) -> Result<(), Nack> {
        Err(match self {
            Self::Acknowledged => return Ok(()),
            Self::Deferred(delay_ms) => Nack::unprocessed().with_delay_ms(delay_ms),
            Self::Failed(error) => Nack::transient(error),
            Self::Rejected(error) => Nack::permanent(error),
            Self::Unavailable { reason, delay_ms } => {
                Nack::unavailable(reason).with_delay_ms(delay_ms)
            }
        })
    }
}

/// What the responses so far say about the URL and the credentials.
#[derive(Clone, Copy)]
enum Evidence {
    None,
    RefusedSince(Instant),
    /// A request has succeeded, so a refusal now concerns its message.
    Correct,
}

pub struct Rules {
    url: String,
    delay_ms_max: u64,
    evidence: Cell<Evidence>,
}

impl Rules {
    pub fn new(url: String, delay_ms_max: u64) -> Self {
        Self {
            url,
            delay_ms_max,
            evidence: Cell::new(Evidence::None),
        }
    }

    pub fn outcome(&self, exchange: Exchange) -> Outcome {
        match exchange {
            Exchange::Response { status, .. } if status.is_success() => {
                self.evidence.set(Evidence::Correct);
                Outcome::Acknowledged
            }
            Exchange::Response {
                status,
                retry_after,
                excerpt,
            } => self.failure(status, retry_after.as_deref(), &excerpt),
            Exchange::NotSent(cause) => Outcome::Unavailable {
                reason: format!(
                    "forwarding is stopped: failed to connect to {}: {cause}; check the application and --post",
                    self.url
                ),
                delay_ms: 0,
            },
            Exchange::NotHttp(cause) => self.refusal(
                format!("an invalid response: {cause}"),
                "check the scheme and the port of --post",
            ),
            Exchange::Interrupted(error) => Outcome::Failed(error),
        }
    }

    fn failure(&self, status: StatusCode, retry_after: Option<&str>, excerpt: &str) -> Outcome {
        let code = status.as_u16();
        let error = match excerpt {
            "" => format!("HTTP {code}"),
            _ => format!("HTTP {code}: {excerpt}"),
        };
        match code {
            422 => Outcome::Rejected(error),
            429 => retry_after
                .and_then(|value| retry_after::delay_ms(value, self.delay_ms_max))
                .map_or(Outcome::Failed(error), Outcome::Deferred),
            300..=399 => self.refusal(error, "redirects are not followed, so correct --post"),
            401 | 403 => self.refusal(error, "check the credentials in --header-file"),
            404 | 405 => self.refusal(error, "check that the path of --post accepts POST"),
            _ => Outcome::Failed(error),
        }
    }

    /// Handles a response that a wrong URL or wrong credentials would cause.
    fn refusal(&self, error: String, remedy: &str) -> Outcome {
        let since = match self.evidence.get() {
            Evidence::Correct => return Outcome::Failed(error),
            Evidence::RefusedSince(since) => since,
            Evidence::None => Instant::now(),
        };
        self.evidence.set(Evidence::RefusedSince(since));
        let error = error.lines().next().unwrap_or_default();
        let error = &error[..error.floor_char_boundary(200)];
        Outcome::Unavailable {
            reason: format!(
                "forwarding is stopped: {} has accepted no message yet, and sent {error}; {remedy}",
                self.url
            ),
            // The handler may refuse only this message. The growing delay lets later probes take others.
            delay_ms: (since.elapsed().as_secs() / 2).min(REFUSED_DELAY_S_MAX) * 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn respond(rules: &Rules, code: u16, retry_after: Option<&str>) -> Outcome {
        rules.outcome(Exchange::Response {
            status: StatusCode::from_u16(code).unwrap(),
            retry_after: retry_after.map(String::from),
            excerpt: String::new(),
        })
    }

    #[test]
    fn refusal_counts_against_a_message_only_after_a_success() {
        let is_unavailable = |outcome| matches!(outcome, Outcome::Unavailable { .. });
        for code in [301, 307, 401, 403, 404, 405] {
            let rules = Rules::new("url".into(), 60_000);
            respond(&rules, 500, None);
            assert!(is_unavailable(respond(&rules, code, None)));
            assert!(is_unavailable(rules.outcome(Exchange::NotHttp("".into()))));
            assert_eq!(respond(&rules, 204, None), Outcome::Acknowledged);
            let failed = Outcome::Failed(format!("HTTP {code}"));
            assert_eq!(respond(&rules, code, None), failed);
            assert!(is_unavailable(rules.outcome(Exchange::NotSent("".into()))));
        }
    }

    #[test]
    fn only_429_with_a_valid_delay_saves_the_attempt() {
        let rules = Rules::new("url".into(), 60_000);
        assert_eq!(respond(&rules, 429, Some("7")), Outcome::Deferred(7_000));
        for (code, retry_after) in [(429, None), (429, Some("soon")), (503, Some("7"))] {
            let failed = Outcome::Failed(format!("HTTP {code}"));
            assert_eq!(respond(&rules, code, retry_after), failed);
        }
    }
}
