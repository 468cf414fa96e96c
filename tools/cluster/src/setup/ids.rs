//! The broker ids that a setup directory has given out. Each is a file in `ids`, with the host as its content.
//!
//! Invariant: a host keeps its id, and no other host gets it, even after its broker has been removed.

use std::collections::BTreeMap;
use std::path::Path;

use corelog_tools::Error;

use super::plan::{PlannedBroker, hosts_in, stored_setting};
use super::{create_atomically, list, read};
use crate::secret::write_private;

const DIRECTORY: &str = "ids";

/// The host of each id.
#[derive(Debug)]
pub struct BrokerIds(BTreeMap<u32, String>);

impl BrokerIds {
    /// Reads the ids of a setup directory, which need not exist.
    ///
    /// # Errors
    /// If one of its files cannot be read.
    pub fn read(directory: &Path) -> Result<Self, Error> {
        let mut hosts = BTreeMap::new();
        let ids = directory.join(DIRECTORY);
        for name in list(&ids)? {
            if let Ok(id) = name.parse() {
                hosts.insert(id, read(&ids.join(name))?.trim().to_owned());
            }
        }
        if hosts.is_empty() {
            return Self::from_configurations(&directory.join("brokers"));
        }
        Ok(Self(hosts))
    }

    /// Version 0.1.0 wrote no `ids`. Each of its configurations has all other brokers as seeds, in the order of their ids.
    fn from_configurations(brokers: &Path) -> Result<Self, Error> {
        let mut own = BTreeMap::new();
        let mut seeds = BTreeMap::new();
        for host in list(brokers)?.iter().filter(|name| !name.starts_with('.')) {
            let path = brokers.join(host).join("corelog.toml");
            let text = read(&path)?;
            let id = stored_setting(&text, "broker_id").and_then(|id| id.parse::<u32>().ok());
            let id = id.ok_or_else(|| {
                Error::Usage(format!("{} has no broker_id; restore it", path.display()))
            })?;
            own.insert(id, host.clone());
            let others = hosts_in(stored_setting(&text, "seed_brokers").unwrap_or_default());
            seeds.extend((1..).filter(|other| *other != id).zip(others));
        }
        // An operator may have edited the seeds.
        seeds.retain(|_, seed| !own.values().any(|host| host == seed));
        seeds.extend(own);
        Ok(Self(seeds))
    }

    /// The id of `host`. A new host gets the next one.
    pub fn assign(&mut self, host: &str) -> u32 {
        let mut known = self.0.iter();
        if let Some((id, _)) = known.find(|(_, known)| known.eq_ignore_ascii_case(host)) {
            return *id;
        }
        let id = self.0.keys().last().map_or(1, |id| id.saturating_add(1));
        self.0.insert(id, host.to_owned());
        id
    }

    /// The hosts that have an id, but are not among `brokers`.
    pub(super) fn unlisted(&self, brokers: &[PlannedBroker]) -> Vec<String> {
        let is_listed = |id: u32| brokers.iter().any(|broker| broker.id == id);
        let unlisted = self.0.iter().filter(|(id, _)| !is_listed(**id));
        unlisted.map(|(_, host)| host.clone()).collect()
    }

    /// Whether other hosts have ids, but none of `brokers` has.
    pub(super) fn excludes_all(&self, brokers: &[PlannedBroker]) -> bool {
        !self.0.is_empty() && !brokers.iter().any(|broker| self.0.contains_key(&broker.id))
    }

    /// Durably adds the ids of `brokers` to the setup directory.
    pub(super) fn record(
        mut self,
        brokers: &[PlannedBroker],
        directory: &Path,
    ) -> Result<(), Error> {
        let listed = brokers.iter();
        (self.0).extend(listed.map(|broker| (broker.id, broker.host.clone())));
        let ids = directory.join(DIRECTORY);
        let recorded = list(&ids)?;
        let write_missing = |target: &Path| {
            let all = self.0.iter().map(|(id, host)| (id.to_string(), host));
            all.filter(|(name, _)| !recorded.contains(name))
                .try_for_each(|(name, host)| {
                    write_private(&target.join(name), &format!("{host}\n"))
                })
        };
        if recorded.is_empty() {
            create_atomically(&ids, write_missing)
        } else {
            write_missing(&ids)
        }
    }
}
