//! Decides which objects of a partition to list, and which of them are garbage.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::cache::Miss;
use super::format::{Kind, ObjectName};
use super::reads::Reader;
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::mutations::{Rule, holds};
use crate::store::{PATHS_MAX, StoreRequest};

/// The listings that are due. Each job performs one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sweeps {
    /// Manifests go first, so that the store never has a manifest without its data.
    manifests: bool,
    /// Whether to list the oldest data.
    head: bool,
    /// The path after which all data is to be listed.
    tail: Option<String>,
    /// The current state of the topic, if the others are to be deleted.
    state: Option<ObjectName>,
}

impl Sweeps {
    /// Schedules the deletion of replaced manifests, and of the data below the log start if that has advanced.
    pub fn on_changed(&mut self, has_new_start: bool) {
        self.manifests = true;
        self.head |= has_new_start;
    }

    /// Schedules a search for orphans at and above `offset`.
    pub fn search_from(&mut self, id: PartitionId, offset: Offset) {
        let path = format!("{}{:020}", Kind::Part.prefix(id), offset.0);
        self.tail = self.tail.take().into_iter().chain([path]).min();
        self.manifests = true;
    }

    /// Schedules the deletion of all states of the topic but `current`, if there is one.
    pub fn keep_state(&mut self, current: Option<ObjectName>) {
        self.state = current;
    }

    pub fn is_due(&self) -> bool {
        *self != Self::default()
    }

    /// Removes the next listing from the schedule, and returns it as a schedule of its own.
    pub fn take_next(&mut self) -> Self {
        let mut next = Self::default();
        next.manifests = core::mem::take(&mut self.manifests);
        next.head = !next.manifests && core::mem::take(&mut self.head);
        next.tail = self.tail.take_if(|_| !next.manifests && !next.head);
        next.state = self.state.take_if(|_| !next.is_due());
        next
    }

    /// Schedules the listings of `other` again.
    pub fn merge(&mut self, other: Self) {
        self.manifests |= other.manifests;
        self.head |= other.head;
        self.tail = self.tail.take().into_iter().chain(other.tail).min();
        self.state = self.state.or(other.state);
    }

    pub fn request(&self, id: PartitionId) -> StoreRequest {
        let kind = if self.manifests {
            Kind::Manifest
        } else if self.state.is_some() {
            Kind::State
        } else {
            Kind::Part
        };
        StoreRequest::List {
            prefix: kind.prefix(id),
            after: self.tail.clone(),
            limit: PATHS_MAX,
        }
    }

    /// The listing that continues this one.
    pub fn remainder(&self, listed: &[String], has_garbage: bool) -> Self {
        match listed.get(PATHS_MAX - 1) {
            Some(last) if self.tail.is_some() => Self {
                tail: Some(last.clone()),
                ..Self::default()
            },
            Some(_) if has_garbage => self.clone(),
            _ => Self::default(),
        }
    }

    /// The listed objects that the leader of `epoch` may delete, and the number of orphans among them.
    pub fn garbage(
        &self,
        reader: &mut Reader,
        listed: &[String],
        epoch: LeaderEpoch,
    ) -> Result<(Vec<String>, u64), Miss> {
        // The start of the manifest, not of the log, keeps the manifest complete for a restore.
        let start = (reader.log.manifest).map_or(reader.log.start, |manifest| manifest.start);
        let mut garbage = Vec::new();
        let mut orphans = 0;
        for path in listed {
            let name = ObjectName::parse(path);
            let Some(name) =
                name.filter(|name| name.epoch <= epoch || !holds(Rule::LaterEpochKept))
            else {
                continue;
            };
            let is_orphan = match name.kind {
                Kind::Manifest if ObjectName::manifest_of(&reader.log) == Some(name) => continue,
                Kind::State if self.state == Some(name) => continue,
                Kind::Manifest | Kind::State => false,
                _ if name.end <= start.0 => false,
                Kind::Page => {
                    let mut pages = reader.extents()?.0.iter();
                    if pages.any(|page| page.name(Kind::Page) == name) {
                        continue;
                    }
                    true
                }
                _ => match reader.next_segment(Offset(name.end - 1), i64::MIN)? {
                    Some(current)
                        if (current.epoch, current.attempt) == (name.epoch, name.attempt) =>
                    {
                        continue;
                    }
                    _ => true,
                },
            };
            if !is_orphan || holds(Rule::OrphansSwept) {
                orphans += u64::from(is_orphan);
                garbage.push(path.clone());
            }
        }
        Ok((garbage, orphans))
    }
}
