//! The marker of types that must stay on their core.

use std::marker::PhantomData;

/// Makes a type neither `Send` nor `Sync`. Required for every handle into a thread-local table.
pub(super) type ThreadBound = PhantomData<*const ()>;
