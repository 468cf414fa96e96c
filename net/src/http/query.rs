//! The pages of listings.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use corelog_api::Page;
use corelog_engine::ids::{Offset, PartitionIndex};

use super::limits::PAGE_BYTES_MAX;

/// Parses a page token that consists of a partition and an offset of at most 2^63 - 1.
pub(super) fn parse_position(token: &str, separator: char) -> Option<(PartitionIndex, Offset)> {
    let (partition, offset) = token.split_once(separator)?;
    let partition = PartitionIndex(partition.parse().ok()?);
    Some((partition, Offset::from_wire(offset.parse().ok()?)?))
}

/// Reduces sorted `entries` to `page`. Returns the token of the next page, if there is one.
pub(super) fn select<T>(
    page: &Page,
    entries: &mut Vec<T>,
    name: fn(&T) -> &String,
) -> Option<String> {
    entries.retain(|entry| Some(name(entry)) > page.after.as_ref());
    let has_more = entries.len() > page.size;
    entries.truncate(page.size);
    entries.last().filter(|_| has_more).map(name).cloned()
}

/// Selects one page from entries that arrive in any order, without keeping the others.
#[derive(Debug)]
pub struct PageBuilder<T> {
    size: usize,
    /// The size of the strings of an entry.
    entry_bytes: fn(&T) -> usize,
    entries: BTreeMap<String, T>,
    bytes: usize,
    /// The lowest name that did not fit.
    end: Option<String>,
}

impl<T> PageBuilder<T> {
    /// Starts a page of at most `size` entries and [`PAGE_BYTES_MAX`], as measured by `entry_bytes`.
    pub const fn new(size: usize, entry_bytes: fn(&T) -> usize) -> Self {
        Self {
            size,
            entry_bytes,
            entries: BTreeMap::new(),
            bytes: 0,
            end: None,
        }
    }

    /// Offers an entry. Returns `Break` if its name, and so every later one, belongs to another page.
    pub fn offer(&mut self, name: String, entry: T) -> ControlFlow<()> {
        if self.end.as_ref().is_some_and(|end| name >= *end) {
            return ControlFlow::Break(());
        }
        self.bytes += (self.entry_bytes)(&entry);
        if let Some(replaced) = self.entries.insert(name, entry) {
            self.bytes -= (self.entry_bytes)(&replaced);
        }
        while (self.entries.len() > self.size || self.bytes > PAGE_BYTES_MAX)
            && let Some((name, removed)) = self.entries.pop_last()
        {
            self.bytes -= (self.entry_bytes)(&removed);
            self.end = Some(name);
        }
        ControlFlow::Continue(())
    }

    /// Whether another page follows.
    pub const fn has_more(&self) -> bool {
        self.end.is_some()
    }

    /// The entries in name order.
    pub fn into_entries(self) -> Vec<T> {
        self.entries.into_values().collect()
    }
}
