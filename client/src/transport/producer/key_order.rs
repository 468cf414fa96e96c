//! Keeps records from overtaking an earlier record of the same key that is still being uploaded.
//!
//! Invariants:
//! 1. A key has a queue only while it has an upload, or records that arrived during one.
//! 2. The records in a queue take their turns in the order of arrival.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, MutexGuard};

use crate::core::ProducerRecord;
use crate::transport::runtime::{Exclusive, Runtime};

/// The number of records in a queue, and the fair lock for which they wait.
type Queue = (usize, Arc<Mutex<()>>);

/// The queues, by the hash of topic, partition and key. A collision only causes a needless wait.
pub(super) struct KeyQueues<R: Runtime> {
    queues: R::Exclusive<BTreeMap<u64, Queue>>,
    /// Lets inline records skip the lookup.
    is_empty: AtomicBool,
}

/// A record's place in the queue of its key.
pub(super) struct Place<'a, R: Runtime> {
    owner: &'a KeyQueues<R>,
    hash: u64,
    lock: Arc<Mutex<()>>,
}

impl<R: Runtime> KeyQueues<R> {
    pub fn new() -> Self {
        Self {
            queues: Exclusive::new(BTreeMap::new()),
            is_empty: AtomicBool::new(true),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::Acquire)
    }

    /// Returns `None` if the record is unordered, or is inline and has no upload to wait for.
    pub fn join(&self, record: &ProducerRecord<'_>, is_inline: bool) -> Option<Place<'_, R>> {
        if record.key.is_none() && record.partition.is_none() {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        (record.topic, record.partition, record.key).hash(&mut hasher);
        let hash = hasher.finish();
        self.queues.with(|queues| {
            if is_inline && !queues.contains_key(&hash) {
                return None;
            }
            self.is_empty.store(false, Ordering::Release);
            let (records, lock) = queues.entry(hash).or_default();
            *records += 1;
            Some(Place {
                owner: self,
                hash,
                lock: lock.clone(),
            })
        })
    }
}

impl<R: Runtime> Place<'_, R> {
    /// Waits for the earlier records. Later ones wait until the guard is dropped.
    pub async fn turn(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().await
    }
}

impl<R: Runtime> Drop for Place<'_, R> {
    fn drop(&mut self) {
        self.owner.queues.with(|queues| {
            debug_assert!(
                queues
                    .get(&self.hash)
                    .is_some_and(|(_, lock)| Arc::ptr_eq(lock, &self.lock)),
                "invariant 1: the queue of a key was removed before its last record"
            );
            match queues.get_mut(&self.hash) {
                Some((records @ 2.., _)) => *records -= 1,
                _ => drop(queues.remove(&self.hash)),
            }
            (self.owner.is_empty).store(queues.is_empty(), Ordering::Release);
        });
    }
}
