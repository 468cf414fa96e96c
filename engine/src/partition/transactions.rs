//! A replica's part in transactions ([`crate::transaction`]): their first write, their markers and isolated reads.

use alloc::vec::Vec;

use corelog_batch::transaction::EndMarker;

use super::produce::Waiter;
use super::store::Store;
use super::{PartitionEvent, Replica};
use crate::batch_validation::VerifiedBatches;
use crate::context::{Acknowledgment, Context};
use crate::ids::{Offset, Producer, RequestId};
use crate::metadata::Isolation;
use crate::mutations::{Rule, holds};
use crate::partition::operation::{Fetched, Publish, Published};
use crate::producer::{Marker, Outcome, SequenceCheck, aborted_in};
use crate::rejection::Rejection;

/// How long a marker waits for its commit, in milliseconds. The coordinator then repeats it.
const MARKER_TIMEOUT_MS: u64 = 5_000;

impl Store {
    /// The offset below which every transaction has a committed marker.
    pub fn last_stable_offset(&self) -> Offset {
        let transactions = self.producers().transactions();
        let high_watermark = self.high_watermark();
        match transactions.last_stable_offset(high_watermark) {
            stable if stable == high_watermark => stable,
            stable => stable.max(self.local_start()).min(high_watermark),
        }
    }

    /// The first offset that the local log serves. Earlier records are deleted, or uploaded and therefore stable.
    fn local_start(&self) -> Offset {
        // A tiered partition has its new start before the local log does. A follower with old metadata is the reverse case.
        self.log.start().max(self.log_start())
    }

    /// Wakes waiting fetches, because a new log start offset can take the last stable offset past an open transaction.
    pub(super) fn on_log_start(&self, cx: &mut Context) {
        self.notify(PartitionEvent::HighWatermark, cx);
    }

    /// The last stable offset, if it is below the high watermark.
    pub(super) fn unstable_from(&self) -> Option<Offset> {
        Some(self.last_stable_offset()).filter(|offset| *offset < self.high_watermark())
    }

    /// The first offset that a read with this isolation does not return.
    pub(crate) fn readable_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Restricts the result of a local read from `offset` to decided transactions, and lists the aborted ones.
    pub(crate) fn isolate(&self, offset: Offset, fetched: &mut Fetched) {
        // The log start has overtaken the read, so its aborted ranges may be gone, and the last stable offset may have
        // passed an open transaction.
        if offset < self.local_start() {
            return fetched.batches.clear();
        }
        let end = fetched.stable_end().to_wire();
        if fetched.last_stable_offset.is_some() {
            fetched.batches.retain_mut(|chunk| {
                let stable = corelog_batch::batches(chunk.clone())
                    .flatten()
                    .take_while(|(header, _)| header.base_offset < end);
                chunk.truncate(stable.map(|(_, batch)| batch.len()).sum());
                !chunk.is_empty()
            });
        }
        let transactions = self.producers().transactions();
        if transactions.has_aborted() {
            fetched.aborted = aborted_in(&fetched.batches, |id, offset| {
                transactions.is_aborted(id, offset)
            });
        }
    }
}

impl Replica {
    /// The offset below which every transaction has a committed marker.
    pub fn last_stable_offset(&self) -> Offset {
        self.store.last_stable_offset()
    }

    /// The producer of a publish that would be the first write of a transaction to this partition.
    pub(crate) fn opens_transaction(&self, publish: &Publish) -> Option<Producer> {
        let header = &publish.batches.batches().first()?.header;
        if !header.attributes.is_transactional() {
            return None;
        }
        let producers = self.producers();
        let producer = publish.batches.start()?.producer;
        let is_appended = matches!(
            producers.check(header),
            SequenceCheck::Next | SequenceCheck::UnknownProducer
        );
        (is_appended && producers.transactions().open_epoch(producer.id) != Some(producer.epoch))
            .then_some(producer)
    }

    /// Checks that the publish does not leave records without a marker.
    #[inline]
    pub(crate) fn check_transaction(&self, publish: &Publish) -> Result<(), Rejection> {
        let Some(start) = publish.batches.start() else {
            return Ok(());
        };
        let transactions = self.producers().transactions();
        let header = &publish.batches.batches()[0].header;
        let is_open = transactions.open_epoch(start.producer.id).is_some();
        if self.opens_transaction(publish).is_none() {
            let leaves_transaction = is_open && !header.attributes.is_transactional();
            return if leaves_transaction {
                Err(Rejection::InvalidTxnState)
            } else {
                Ok(())
            };
        }
        if publish.transaction.is_none() {
            return Err(Rejection::TransactionalIdAuthorizationFailed);
        }
        // The marker may have arrived during the verification.
        let has_ended = |serial| transactions.marker_of(start.producer.id, serial).is_some();
        if holds(Rule::WriteVerified)
            && publish
                .serial
                .is_none_or(|serial| has_ended(serial) && holds(Rule::LateWriteRejected))
        {
            return Err(Rejection::TransactionUnverified);
        }
        match (is_open, transactions.admits_transaction()) {
            (true, _) => Err(Rejection::InvalidTxnState),
            (false, false) => Err(Rejection::TooManyTransactions),
            (false, true) => Ok(()),
        }
    }

    /// Appends a marker unless it is a duplicate, and responds once it is committed. Quotas, disk space and
    /// `min.insync.replicas` do not apply, because consumers wait for the marker. Unless `may_grow`, the marker of a
    /// producer that is unknown to the partition is rejected. No consumer waits for that one.
    pub(crate) fn write_marker(
        &mut self,
        id: RequestId,
        marker: Marker,
        may_grow: bool,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        self.check_appendable()?;
        let producer = marker.producer;
        let high_watermark = self.high_watermark();
        self.store
            .producers_mut()
            .transactions_mut()
            .settle(high_watermark);
        let transactions = self.producers().transactions();
        let open_epoch = transactions.open_epoch(producer.id);
        let original = marker
            .serial
            .and_then(|serial| transactions.marker_of(producer.id, serial));
        // A later transaction opens only after the original is committed.
        let mut needless = if holds(Rule::LateMarkerIgnored) {
            original.filter(|offset| *offset < high_watermark || open_epoch.is_some())
        } else {
            None
        };
        // A marker that ends no transaction would take an offset that belongs to the mirrored source.
        if self.is_read_only()
            && marker.serial.is_some()
            && needless.is_none()
            && open_epoch.is_none()
        {
            self.check_leader_read(None, cx.env)?;
            if original.is_some() || self.check_high_watermark().is_err() {
                return Err(Rejection::Overloaded);
            }
            needless = Some(high_watermark);
        }
        if let Some(first_offset) = needless {
            cx.counters.transactions.duplicate_markers += 1;
            let published = Published {
                first_offset,
                log_start_offset: self.store.log_start(),
                append_time_ms: None,
                leader_epoch: self.epoch(),
                durability: self.publishes.durability(),
                is_duplicate: true,
                stages: Default::default(),
                repeated: Vec::new(),
            };
            cx.acknowledge(id, Ok(Acknowledgment::Published(published)));
            return Ok(());
        }
        match (marker.serial, marker.outcome, open_epoch) {
            (Some(_), ..) => {}
            (None, Outcome::Commit, _) | (None, _, None) => return Err(Rejection::InvalidTxnState),
            (None, _, Some(epoch)) if producer.epoch < epoch => {
                return Err(Rejection::InvalidProducerEpoch(None));
            }
            (None, ..) => {}
        }
        if !transactions.admits_marker() || !(may_grow || transactions.contains(producer.id)) {
            return Err(Rejection::Overloaded);
        }
        match self.check_remote_tier(cx.env) {
            Ok(()) | Err(Rejection::UploadBacklog) => {}
            Err(rejection) => return Err(rejection),
        }
        let content = EndMarker {
            is_commit: marker.outcome == Outcome::Commit,
            serial: marker.serial.map(|serial| serial.0),
        };
        let timestamp_ms = i64::try_from(cx.env.now.wall.0).unwrap_or(0);
        let ids = i64::try_from(producer.id.0)
            .ok()
            .zip(i16::try_from(producer.epoch.0).ok());
        let batch = ids.and_then(|(id, epoch)| content.to_batch(id, epoch, timestamp_ms));
        let batches = VerifiedBatches::from_internal(batch.ok_or(Rejection::InvalidRequest)?);
        self.append_as_leader(
            batches,
            Vec::new(),
            Waiter::Request(id),
            cx.now.plus_ms(MARKER_TIMEOUT_MS),
            cx,
        )?;
        cx.counters.transactions.markers += 1;
        Ok(())
    }
}
