//! The pages of listings, and their tokens.
//!
//! Most listings are ordered by name, and their token is the last name on the previous page. Those that are ordered
//! by partition and offset have the token `PARTITION:OFFSET`, which is the position of the first entry.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use corelog_api::Page;
use corelog_engine::ids::{Offset, PartitionIndex};

use super::limits::{PAGE_BYTES_MAX, PAGE_SIZE_DEFAULT};
use super::problem::Problem;
use crate::operations::{PagePosition, PositionPage};

/// One page of a listing, in name order.
#[derive(Debug)]
pub struct Listed<T> {
    /// The entries.
    pub entries: Vec<T>,
    /// Whether another page follows.
    pub has_more: bool,
}

impl<T> Listed<T> {
    /// Selects `page` from all `entries`, which are ordered by name.
    pub fn select(mut entries: Vec<T>, page: &Page, name: fn(&T) -> &str) -> Self {
        entries.retain(|entry| Some(name(entry)) > page.after.as_deref());
        let has_more = entries.len() > page.size;
        entries.truncate(page.size);
        Self { entries, has_more }
    }

    /// The token of the next page, or `None` on the last one.
    pub(super) fn next_token(&self, name: fn(&T) -> &str) -> Option<String> {
        if !self.has_more {
            return None;
        }
        self.entries.last().map(|last| name(last).to_owned())
    }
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

    /// Returns the page.
    pub fn finish(self) -> Listed<T> {
        Listed {
            entries: self.entries.into_values().collect(),
            has_more: self.end.is_some(),
        }
    }
}

impl PositionPage {
    /// Validates the query parameters `page_token` and `page_size`.
    pub(super) fn parse(
        token: Option<&str>,
        size: Option<usize>,
        size_max: usize,
    ) -> Result<Self, Problem> {
        let size = size.unwrap_or(PAGE_SIZE_DEFAULT);
        if !(1..=size_max).contains(&size) {
            return Err(Problem::invalid(format!(
                "page_size must be between 1 and {size_max}, got {size}"
            )));
        }
        let start = token.map(|token| {
            PagePosition::from_token(token).ok_or_else(|| {
                Problem::invalid("page_token must be the next_page_token of a previous page")
            })
        });
        Ok(Self {
            start: start.transpose()?,
            size,
        })
    }
}

impl PagePosition {
    fn from_token(token: &str) -> Option<Self> {
        let (partition, offset) = token.split_once(':')?;
        Some(Self {
            partition: PartitionIndex(partition.parse().ok()?),
            offset: Offset::from_wire(offset.parse().ok()?)?,
        })
    }

    /// The token of the page that starts here.
    pub(super) fn token(self) -> String {
        format!("{}:{}", self.partition, self.offset)
    }
}
