//! The log of one partition: a state machine on top of [`corelog_base::disk`].
//!
//! The owner calls the methods of [`Log`] and passes each disk completion for this partition (see
//! [`OperationIds::finish`]) to [`Log::on_disk`], which reports the outcome as [`LogProgress`].
//! Progress made synchronously by other methods is returned by the next [`Log::drain_progress`].
//!
//! Lifecycle: [`Log::open`] → `Recovered` → [`Log::begin_epoch`] → [`Log::append`] … → `DurableEnd`
//! … → [`Log::stop`] → `Stopped`. A follower instead copies the leader's epoch history and batches
//! with [`Log::append_epoch_entry`] and [`Log::append_replicated`], and resolves divergence with
//! [`Log::truncate`], [`Log::remove_epochs`] or [`Log::reset`].
//!
//! Append path: `append` assigns offsets and stages the batches (`writer`) → the first append
//! durably creates the state file and a segment → any state change that the append depends on
//! becomes durable (`state_file`) → whole blocks are written durably → the contiguous durable
//! prefix advances → `DurableEnd`.
//! The core's `journal` may take over small writes. It keeps the guarantees of each request.
//!
//! [`Log`] only coordinates its parts, each of which owns its state. The base layer is the `Store`:
//!
//! - `Status`: the phase and the events to report.
//! - `LogIo`: the disk requests in flight.
//! - `StateFile`: the promise, epoch history, log start and checkpoint, and their durability.
//! - `SegmentSet`: the segments, their indexes, and a `SegmentAppender` for each open segment.
//! - `ObsoleteFiles`: the files to remove.
//!
//! The operations borrow the store: `Recovery`, `Writer`, `Reader`, `Sealer`, `Checkpointer`,
//! `Repairer`, `Rewriter`, `Truncation`, `Reset`, `Removal` and `retention`. A new operation needs a
//! `Task` for its requests, and a place in `facade/dispatch.rs`, which routes completions and orders the work.
//!
//! Invariants:
//! 1. Each offset is assigned once. Only a truncation or reset lowers the log end, and it is
//!    durable before the next append is written.
//! 2. No log file is modified while the state on disk carries the clean-shutdown mark.
//! 3. `DurableEnd` covers only a contiguous prefix of batches whose bytes, and whose files'
//!    directory entries, are confirmed to be on stable storage.
//! 4. The log end is determined by validating batches: magic, length, CRC, offset continuity and
//!    epoch. Any bytes after it are durably removed before the next append.
//! 5. The checkpoint offset is durable, and all segments before the checkpoint's segment are closed
//!    and sealed.
//! 6. After a durable write fails, the log issues no more writes. A staged file is exempt until it
//!    is committed.
//! 7. A segment is not removed while a read or lookup uses it.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;
// The virtual disk is also compiled into other crates, and refers to this one by name.
#[cfg(test)]
extern crate self as corelog_log;

// The public interface.
mod facade;
mod journal;
mod operations;
mod preallocation;
mod progress;
mod settings;

// Operations.
mod checkpoint;
mod reader;
mod recovery;
mod removal;
mod placeholder;
mod repair;
mod reset;
mod retention;
mod rewrite;
mod salvage;
mod sealer;
mod truncation;
mod writer;

// The base layer.
mod append_buffer;
mod appender;
mod io;
mod obsolete;
mod segment;
mod segment_set;
mod state_file;
mod status;
mod store;
mod task;

// File formats.
mod batch_check;
mod cursor;
mod epoch;
mod expected_file;
mod floors;
mod frame;
mod index;
mod seal;
mod state;

#[cfg(test)]
pub(crate) mod tests;

pub use epoch::{EpochEnd, EpochStart, LogStart, Preceding};
pub use expected_file::ExpectedFile;
pub use facade::{ClosedBacklog, ClosedSegment, Log};
pub use floors::{FLOORS_NAME, LogFloor, LogFloors};
pub use journal::{Journal, JournalCounters, JournalSettings, Journals, Replay};
pub use operations::{DiskQueue, IssuedRequest, OperationIds, RequestList};
pub use preallocation::{PreallocationBudget, PreallocationSettings};
pub use progress::{
    Appended, BatchChunks, FoundRecord, LogError, LogPhase, LogProgress, ReadId, ReadStatus,
    Recovered, TimeQuery, VerifiedBatch,
};
pub use reader::BlockScan;
pub use retention::RetentionBounds;
pub use rewrite::{MERGED_OFFSETS_MAX, RewriteStatus};
pub use salvage::{OfflineLog, Salvaged};
pub use seal::PRODUCERS_BYTES_MAX;
pub use settings::{LogSettings, StepBytes};
pub use state::{Compacted, TombstonePass, stored_identity};
pub use writer::BatchBuffer;
