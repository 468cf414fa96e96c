//! Fetch calls to the source partition and the retry log, with a backoff after a failure.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::transaction::Visibility;

use crate::ids::{Offset, PartitionId};
use crate::metadata::Isolation;
use crate::share::context::single_fetch;
use crate::share::{CallResponse, CallResult, CallToken, ShareCall, ShareContext};
use crate::time::Monotonic;

/// A response that showed the end of the readable records.
#[derive(Clone, Copy, Debug)]
struct EndSeen {
    offset: u64,
    at: Monotonic,
}

/// A sequence of reads, of which one is in flight at a time.
#[derive(Debug, Default)]
pub struct Reader {
    /// The low byte identifies the reader.
    token: CallToken,
    in_flight: Option<Read>,
    retry_at: Monotonic,
    isolation: Isolation,
    end_seen: Option<EndSeen>,
    pub is_failing: bool,
}

#[derive(Clone, Copy, Debug)]
struct Read {
    offset: u64,
    bytes_max: usize,
    /// Set for a long poll.
    wait_until: Option<Monotonic>,
}

/// The result of a read. After an error, it has no batches.
#[derive(Debug, Default)]
pub struct ReadResult {
    pub offset: u64,
    pub log_start: u64,
    pub batches: Vec<Bytes>,
    pub visibility: Visibility,
}

impl Reader {
    pub fn new(id: u8) -> Self {
        let token = CallToken(id.into());
        Self {
            token,
            ..Self::default()
        }
    }

    /// Changes the isolation level. The response to a read in flight is ignored.
    pub fn set_isolation(&mut self, isolation: Isolation) {
        self.isolation = isolation;
        self.in_flight = None;
        self.end_seen = None;
    }

    pub fn owns(&self, token: CallToken) -> bool {
        self.token == token
    }

    /// Whether a read other than a long poll is in flight.
    pub fn is_reading(&self) -> bool {
        self.in_flight.is_some_and(|read| read.wait_until.is_none())
    }

    /// The offset of the read in flight.
    pub fn offset(&self) -> Option<u64> {
        self.in_flight.map(|read| read.offset)
    }

    pub fn memory_bytes(&self) -> usize {
        match self.in_flight {
            Some(read) if self.is_reading() => read.bytes_max,
            _ => 0,
        }
    }

    pub fn next_wake(&self, now: Monotonic) -> Option<Monotonic> {
        (self.retry_at > now).then_some(self.retry_at)
    }

    /// Whether no read is in flight or has just failed. A long poll at another offset is replaced.
    pub fn can_read(&self, offset: u64, now: Monotonic) -> bool {
        now >= self.retry_at && !self.is_reading() && self.offset() != Some(offset)
    }

    /// A fetch does not wait for a long poll, so the high watermark must be recent.
    pub fn is_at_end(&self, offset: u64, now: Monotonic) -> bool {
        self.end_seen
            .is_some_and(|seen| seen.offset == offset && now.ms_since(seen.at) < 100)
    }

    pub fn read(
        &mut self,
        from: PartitionId,
        offset: u64,
        bytes_max: usize,
        cx: &mut ShareContext,
    ) {
        let now = cx.now.monotonic;
        if !self.can_read(offset, now) {
            return;
        }
        let wait_until = self
            .is_at_end(offset, now)
            .then(|| now.plus_ms(cx.settings.source_wait_ms));
        self.in_flight = Some(Read {
            offset,
            bytes_max,
            wait_until,
        });
        self.token.0 += 1 << 8;
        let mut fetch = single_fetch(from, Offset(offset), bytes_max, wait_until.unwrap_or(now));
        (fetch.bytes_min, fetch.isolation) = (1, self.isolation);
        cx.call(self.token, from, ShareCall::Fetch(fetch));
    }

    pub fn on_response(&mut self, result: CallResult, cx: &ShareContext) -> ReadResult {
        let mut read = ReadResult::default();
        let Some(request) = self.in_flight.take() else {
            return read;
        };
        let offset = request.offset;
        read.offset = offset;
        let now = cx.now.monotonic;
        let part = match result {
            Ok(CallResponse::Fetched(mut parts)) => parts.pop().map(|part| part.result),
            _ => None,
        };
        self.is_failing = false;
        self.end_seen = None;
        match part {
            Some(Ok(fetched)) => {
                if fetched.batches.is_empty() {
                    let end = match self.isolation {
                        Isolation::ReadUncommitted => fetched.high_watermark,
                        Isolation::ReadCommitted => fetched.stable_end(),
                    };
                    let is_at_end = end.0 <= offset;
                    self.end_seen = is_at_end.then_some(EndSeen { offset, at: now });
                    // A broker that is stopping or short of memory responds at once, without data.
                    let is_early =
                        |until: Monotonic| until.ms_since(now) > cx.settings.source_wait_ms / 2;
                    if !is_at_end || request.wait_until.is_some_and(is_early) {
                        self.back_off(cx);
                    }
                }
                read.log_start = fetched.log_start_offset.0;
                read.visibility = fetched.visibility();
                read.batches = fetched.batches;
            }
            Some(Err(error))
                if let Some(Offset(start)) = error.log_start_offset
                    && start > offset =>
            {
                read.log_start = start
            }
            _ => self.fail(cx),
        }
        read
    }

    /// Records that the latest response was unusable.
    pub fn fail(&mut self, cx: &ShareContext) {
        self.is_failing = true;
        self.back_off(cx);
    }

    pub fn back_off(&mut self, cx: &ShareContext) {
        self.retry_at = cx.now.monotonic.plus_ms(cx.settings.read_backoff_ms);
    }
}
