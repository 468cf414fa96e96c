//! Dead letters: their record format, the outbox that publishes them, and redrives that read them.

mod outbox;
mod peers;
mod record;
mod redrives;
mod sequence_set;
#[cfg(test)]
mod tests;

pub use outbox::{OUTBOX_BATCH_BYTES, Outbox, OutboxEntry, OutboxState};
pub use record::{DeadLetter, FetchedDeadLetters};
pub use redrives::{RedriveEntry, Redrives, RedrivesState};
