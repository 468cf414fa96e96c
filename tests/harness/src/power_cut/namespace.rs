//! Visible directory entries, durable entries and unsynced changes.
//!
//! Invariants:
//! 1. An entry is durable only after its directory is synced. Syncing the file does not persist its
//!    entry.
//! 2. A rename is atomic: syncing either directory makes both halves durable.
//! 3. Only a prefix of the unsynced changes can survive a power cut, as in a journaling file
//!    system.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use super::rng::SplitMix64;

/// An inode number. Numbers are never reused.
pub type Inode = u64;

/// The root directory.
pub const ROOT: Inode = 1;

/// A directory and a name in it.
pub type EntryKey = (Inode, OsString);

/// A directory change that is not durable yet.
#[derive(Clone, Debug)]
enum Change {
    Add(EntryKey, Inode),
    Remove(EntryKey),
    Rename(EntryKey, EntryKey, Inode),
}

impl Change {
    fn directories(&self) -> Vec<Inode> {
        match self {
            Change::Add((directory, _), _) | Change::Remove((directory, _)) => vec![*directory],
            Change::Rename((from, _), (to, _), _) => vec![*from, *to],
        }
    }

    fn apply(&self, names: &mut BTreeMap<EntryKey, Inode>) {
        match self {
            Change::Add(key, inode) => {
                names.insert(key.clone(), *inode);
            }
            Change::Remove(key) => {
                names.remove(key);
            }
            Change::Rename(from, to, inode) => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
        }
    }
}

/// All directory entries of the file system.
#[derive(Debug, Default)]
pub struct Namespace {
    current: BTreeMap<EntryKey, Inode>,
    durable: BTreeMap<EntryKey, Inode>,
    unsynced: Vec<Change>,
}

impl Namespace {
    /// Resolves a name in a directory to an inode.
    pub fn lookup(&self, directory: Inode, name: &OsStr) -> Option<Inode> {
        self.current.get(&(directory, name.to_owned())).copied()
    }

    /// Lists a directory's entries, sorted by name.
    pub fn list(&self, directory: Inode) -> impl Iterator<Item = (&OsStr, Inode)> {
        entries(&self.current, directory)
    }

    /// Lists a directory's durable entries, sorted by name.
    pub fn list_durable(&self, directory: Inode) -> impl Iterator<Item = (&OsStr, Inode)> {
        entries(&self.durable, directory)
    }

    /// The number of changes that a power cut could lose.
    pub fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    /// Adds an entry that is already durable.
    pub fn add_durably(&mut self, directory: Inode, name: &OsStr, inode: Inode) {
        self.current.insert((directory, name.to_owned()), inode);
        self.durable.insert((directory, name.to_owned()), inode);
    }

    /// Adds an unsynced entry.
    pub fn add(&mut self, directory: Inode, name: &OsStr, inode: Inode) {
        self.apply_change(Change::Add((directory, name.to_owned()), inode));
    }

    /// Removes an entry.
    pub fn remove(&mut self, directory: Inode, name: &OsStr) {
        self.apply_change(Change::Remove((directory, name.to_owned())));
    }

    /// Renames an entry, replacing any existing target.
    pub fn rename(&mut self, from: EntryKey, to: EntryKey, inode: Inode) {
        self.apply_change(Change::Rename(from, to, inode));
    }

    fn apply_change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }

    /// Makes a directory's entries durable, together with the changes that its renames depend on.
    pub fn sync(&mut self, directory: Inode) {
        let mut directories = BTreeSet::from([directory]);
        let mut selected = vec![false; self.unsynced.len()];
        for (change, selected) in self.unsynced.iter().zip(&mut selected).rev() {
            let touched = change.directories();
            if touched.iter().any(|inode| directories.contains(inode)) {
                directories.extend(touched);
                *selected = true;
            }
        }
        let changes = std::mem::take(&mut self.unsynced);
        for (change, selected) in changes.into_iter().zip(selected) {
            if selected {
                change.apply(&mut self.durable);
            } else {
                self.unsynced.push(change);
            }
        }
    }

    /// Reverts to the durable entries. With `rng`, a random prefix of the unsynced changes
    /// survives.
    pub fn lose_power(&mut self, rng: Option<&mut SplitMix64>) {
        let changes = std::mem::take(&mut self.unsynced);
        if let Some(rng) = rng {
            let kept = rng.below(changes.len() as u64 + 1) as usize;
            for change in &changes[..kept] {
                change.apply(&mut self.durable);
            }
        }
        self.current = self.durable.clone();
    }

    /// Returns every inode that has an entry now or could have one after a power cut.
    pub fn linked_inodes(&self) -> BTreeSet<Inode> {
        let pending = self.unsynced.iter().filter_map(|change| match change {
            Change::Add(_, inode) | Change::Rename(_, _, inode) => Some(*inode),
            Change::Remove(_) => None,
        });
        self.current
            .values()
            .chain(self.durable.values())
            .copied()
            .chain(pending)
            .collect()
    }
}

fn entries(
    names: &BTreeMap<EntryKey, Inode>,
    directory: Inode,
) -> impl Iterator<Item = (&OsStr, Inode)> {
    names
        .range((directory, OsString::new())..(directory + 1, OsString::new()))
        .map(|((_, name), inode)| (name.as_os_str(), *inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    #[test]
    fn cross_directory_rename_is_durable_when_either_directory_is_synced() {
        for synced in [10, 11] {
            let mut names = Namespace::default();
            names.add_durably(10, name("a"), 5);
            names.rename((10, "a".into()), (11, "b".into()), 5);
            names.sync(synced);
            names.lose_power(None);
            assert_eq!(names.lookup(10, name("a")), None);
            assert_eq!(names.lookup(11, name("b")), Some(5));
        }
    }

    #[test]
    fn directory_sync_does_not_persist_other_directories() {
        let mut names = Namespace::default();
        names.add(10, name("kept"), 5);
        names.add(11, name("lost"), 6);
        names.sync(10);
        names.lose_power(None);
        assert_eq!(names.lookup(10, name("kept")), Some(5));
        assert_eq!(names.lookup(11, name("lost")), None);
    }

    #[test]
    fn unsynced_directory_changes_survive_in_order() {
        for seed in 0..50 {
            let mut names = Namespace::default();
            names.add(ROOT, name("first"), 5);
            names.add(ROOT, name("second"), 6);
            names.lose_power(Some(&mut SplitMix64::new(seed)));
            let first = names.lookup(ROOT, name("first")).is_some();
            let second = names.lookup(ROOT, name("second")).is_some();
            assert!(first || !second, "seed {seed}");
        }
    }
}
