//! Answers that a core computes once, and keeps until the facts behind them change.

use std::cell::Cell;

/// Identifies a state of everything that decides what a client may do: the metadata, whether that is stale, and the usage of
/// the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Generation(u64);

impl Generation {
    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A value that depends on nothing but its owner and the [`Generation`] of the core.
#[derive(Debug)]
pub struct Memo<T: Copy>(Cell<Option<(Generation, T)>>);

impl<T: Copy> Default for Memo<T> {
    fn default() -> Self {
        Self(Cell::new(None))
    }
}

impl<T: Copy> Memo<T> {
    /// The value for the `current` generation.
    #[inline]
    pub fn get(&self, current: Generation, compute: impl FnOnce() -> T) -> T {
        match self.0.get() {
            Some((generation, value)) if generation == current => value,
            _ => self.renew(current, compute),
        }
    }

    #[cold]
    #[inline(never)]
    fn renew(&self, current: Generation, compute: impl FnOnce() -> T) -> T {
        let value = compute();
        self.0.set(Some((current, value)));
        value
    }
}
