//! Metrics for handshakes and certificates.

use std::fmt;
use std::sync::atomic::Ordering;

use corelog_control::transport::Outcome;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use crate::counters::Counter;
use crate::tls::files::FileStatus;

impl Snapshot {
    pub(super) fn handshakes(&self, out: &mut Exposition<'_>) -> fmt::Result {
        if !self.has_all_cores() {
            return Ok(());
        }
        let on_cores = |counter: Counter| -> u64 {
            self.cores
                .iter()
                .filter_map(|(_, core)| core.shard_counters.get(&counter))
                .sum()
        };
        let mut established = Vec::new();
        let mut failed = Vec::new();
        for (outcome, value) in Outcome::LABELS {
            let (samples, name) = match outcome {
                Outcome::Tls | Outcome::Plaintext => (&mut established, "transport"),
                _ => (&mut failed, "reason"),
            };
            let control = self.control_faults.handshakes[outcome as usize].load(Ordering::Relaxed);
            samples.push((
                labels("peer", name, value),
                control + on_cores(Counter::PeerHandshake(outcome)),
            ));
            if !matches!(outcome, Outcome::Secret | Outcome::Cluster) {
                samples.push((
                    labels("client", name, value),
                    on_cores(Counter::ClientHandshake(outcome)),
                ));
            }
        }
        out.counters(
            "corelog_handshakes",
            "Connections established with clients and other brokers",
            established,
        )?;
        out.counters(
            "corelog_handshake_failures",
            "Failed TLS handshakes and failed handshakes between brokers",
            failed,
        )
    }

    pub(super) fn certificates(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let by_listener = |value: fn(&FileStatus) -> u64| {
            let files = self.tls_files.iter();
            files.map(move |(listener, status)| {
                (vec![("listener", listener.to_string())], value(status))
            })
        };
        out.counters(
            "corelog_tls_reloads",
            "Changes of the TLS files that were applied",
            by_listener(|status| status.reloads),
        )?;
        out.counters(
            "corelog_tls_reload_failures",
            "Changes of the TLS files that were rejected",
            by_listener(|status| status.reload_failures),
        )?;
        out.gauges(
            "corelog_tls_files_invalid",
            "1 while the TLS files are invalid and the previous ones remain in use",
            by_listener(|status| status.is_stale.into()),
        )?;
        let expiries = self.tls_files.iter().flat_map(|(listener, status)| {
            status
                .expiries
                .iter()
                .map(|(setting, seconds)| (labels(listener, "file", setting), *seconds))
        });
        out.gauges(
            "corelog_tls_certificate_expiry_timestamp_seconds",
            "Earliest expiry among the certificates loaded from a file",
            expiries,
        )
    }
}

fn labels(listener: &str, name: &'static str, value: &str) -> Labels {
    vec![("listener", listener.to_owned()), (name, value.to_owned())]
}
