//! A replica's reports to the controller and to the broker's log.

use alloc::vec::Vec;

use super::protocol::ReplicaReport;
use super::store::Store;
use crate::context::{Context, PartitionEffect};
use crate::ids::LogId;
use crate::metadata::MetadataRecord;
use crate::report::Report;
use crate::time::Monotonic;

#[derive(Debug)]
struct SentReport {
    report: ReplicaReport,
    last_sent_at: Monotonic,
}

/// Tracks what a replica has reported, to retry reports and to suppress duplicates.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    /// Reports sent to the controller.
    sent_reports: Vec<SentReport>,
    /// When the replica last proposed marking its log as initialized.
    init_proposed_at: Option<Monotonic>,
    /// The reason for the last rejection of a leader's message.
    last_rejection: Option<&'static str>,
}

impl Reporter {
    /// Sends the controller the reports that are new or due for a retry. Stops tracking reports
    /// that no longer apply.
    pub fn submit(&mut self, store: &Store, reports: Vec<ReplicaReport>, cx: &mut Context) {
        let id = store.partition;
        let settings = &cx.env.settings;
        self.sent_reports
            .retain(|sent| reports.contains(&sent.report));
        let retry_ms = settings.replication.report_retry_ms;
        for report in reports {
            let mut sent = self.sent_reports.iter_mut();
            match sent.find(|sent| sent.report == report) {
                Some(sent) if cx.now < sent.last_sent_at.plus_ms(retry_ms) => continue,
                Some(sent) => sent.last_sent_at = cx.now,
                None => self.sent_reports.push(SentReport {
                    report: report.clone(),
                    last_sent_at: cx.now,
                }),
            }
            cx.emit(PartitionEffect::ReportToController(
                id,
                store.log.log_id(),
                report,
            ));
        }
    }

    /// Proposes marking the log as initialized, repeatedly until the metadata does so.
    pub fn propose_log_initialized(&mut self, store: &Store, cx: &mut Context) {
        let retry_ms = cx.env.settings.replication.report_retry_ms;
        let retry_at = self.init_proposed_at.map(|at| at.plus_ms(retry_ms));
        let is_waiting = retry_at.is_some_and(|at| cx.now < at);
        if store.is_initialized() || !store.log.is_initialized() || is_waiting {
            return;
        }
        self.init_proposed_at = Some(cx.now);
        cx.emit(PartitionEffect::Propose(MetadataRecord::LogInitialized {
            partition: store.partition,
            log_id: store.log.log_id(),
            creator: store.log.creator(),
            proposer: cx.env.settings.incarnation,
        }));
    }

    pub fn reject(&mut self, store: &Store, from: LogId, reason: &'static str, cx: &mut Context) {
        cx.counters.peer_messages_rejected += 1;
        // The sender retries, and a report for each retry would flood the broker's log.
        if self.last_rejection.replace(reason) != Some(reason) {
            cx.report(Report::PeerMessageRejected(store.partition, from, reason));
        }
    }

    pub fn has_reported_stuck(&self) -> bool {
        let mut sent = self.sent_reports.iter();
        sent.any(|sent| matches!(sent.report, ReplicaReport::Stuck { .. }))
    }

    /// The oldest send time among the reports and the proposal that still need retries.
    pub fn oldest_sent_at(&self, store: &Store) -> Option<Monotonic> {
        let proposed_at = if store.is_initialized() {
            None
        } else {
            self.init_proposed_at
        };
        let sent = self.sent_reports.iter().map(|sent| sent.last_sent_at);
        sent.chain(proposed_at).min()
    }
}
