//! The file system state, independent of FUSE: nodes, directory entries, injected faults and power
//! state.
//!
//! Invariants:
//! 1. While the power is off, every operation fails with EIO. Handles opened before a power cut
//!    keep failing afterward, because their process would not have survived it.
//! 2. A durable write in flight during a power cut may partially survive, but never reports
//!    success.
//! 3. Attributes other than the length are durable immediately, because the broker does not depend
//!    on them.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::io;
use std::time::SystemTime;

use bytes::Bytes;
use serde::Serialize;

use super::file::{Change, File, SECTOR_BYTES};
use super::namespace::{Inode, Namespace, ROOT};
use super::rng::SplitMix64;

/// The type and contents of a node.
#[derive(Debug)]
pub enum NodeKind {
    /// A directory; its entries are in the [`Namespace`].
    Directory,
    /// A regular file.
    File(File),
}

/// A file or directory with its `stat` attributes.
#[derive(Debug)]
pub struct Node {
    /// Type and contents.
    pub kind: NodeKind,
    /// Permission bits.
    pub permissions: u16,
    /// Owner.
    pub user: u32,
    /// Owning group.
    pub group: u32,
    /// Modification time.
    pub modified_at: SystemTime,
    open_count: u64,
    /// Whether a directory entry for the node was removed, so that closing it may free it.
    unlinked: bool,
}

/// Operation counters, reported by the `stats` command.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Stats {
    /// Operations of any kind received.
    pub operations: u64,
    /// Successful writes, including durable writes.
    pub writes: u64,
    /// Writes with `O_DSYNC` or `O_SYNC`.
    pub durable_writes: u64,
    /// Bytes of successful writes.
    pub written_bytes: u64,
    /// Syncs of files and directories that succeeded.
    pub syncs: u64,
    /// Injected failures of syncs and durable writes.
    pub failed_syncs: u64,
    /// Operations rejected because of a power cut.
    pub rejected: u64,
    /// Power cuts.
    pub cuts: u64,
    /// Durable writes interrupted by a power cut.
    pub torn_in_flight: u64,
}

/// The whole state of the file system.
#[derive(Debug)]
pub struct Disk {
    nodes: HashMap<Inode, Node>,
    namespace: Namespace,
    next_inode: Inode,
    powered: bool,
    generation: u64,
    in_flight: BTreeMap<u64, (Inode, u64, Bytes)>,
    next_ticket: u64,
    failing_syncs: u64,
    capacity_bytes: u64,
    limit_bytes: Option<u64>,
    rng: Option<SplitMix64>,
    stats: Stats,
}

fn os_error(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}

impl Disk {
    /// Creates an empty disk. Without a seed, a power cut loses all unsynced changes. With one,
    /// some survive, possibly torn.
    pub fn new(seed: Option<u64>, capacity_bytes: u64) -> Self {
        let mut disk = Self {
            nodes: HashMap::new(),
            namespace: Namespace::default(),
            next_inode: ROOT,
            powered: true,
            generation: 1,
            in_flight: BTreeMap::new(),
            next_ticket: 1,
            failing_syncs: 0,
            capacity_bytes,
            limit_bytes: None,
            rng: seed.map(SplitMix64::new),
            stats: Stats::default(),
        };
        disk.new_node(NodeKind::Directory, 0o755, (0, 0));
        disk
    }

    fn new_node(&mut self, kind: NodeKind, permissions: u16, owner: (u32, u32)) -> Inode {
        let inode = self.next_inode;
        self.next_inode += 1;
        let node = Node {
            kind,
            permissions,
            user: owner.0,
            group: owner.1,
            modified_at: SystemTime::now(),
            open_count: 0,
            unlinked: false,
        };
        self.nodes.insert(inode, node);
        inode
    }

    /// Counts an operation and checks that the power is on.
    ///
    /// # Errors
    /// EIO while the power is off.
    pub fn admit(&mut self) -> io::Result<()> {
        self.stats.operations += 1;
        if self.powered {
            return Ok(());
        }
        self.stats.rejected += 1;
        Err(os_error(libc::EIO))
    }

    /// Like [`Disk::admit`], for an operation on a handle opened in `generation`.
    ///
    /// # Errors
    /// EIO while the power is off, or if it was cut after the handle was opened.
    pub fn admit_handle(&mut self, generation: u64) -> io::Result<()> {
        self.admit()?;
        if generation == self.generation {
            return Ok(());
        }
        self.stats.rejected += 1;
        Err(os_error(libc::EIO))
    }

    /// Returns the node for an inode number.
    ///
    /// # Errors
    /// ENOENT if a power cut or an unlink removed the node.
    pub fn node(&self, inode: Inode) -> io::Result<&Node> {
        self.nodes.get(&inode).ok_or(os_error(libc::ENOENT))
    }

    /// Returns the node for an inode number, for changing its attributes.
    ///
    /// # Errors
    /// See [`Disk::node`].
    pub fn node_mut(&mut self, inode: Inode) -> io::Result<&mut Node> {
        self.nodes.get_mut(&inode).ok_or(os_error(libc::ENOENT))
    }

    fn file_mut(&mut self, inode: Inode) -> io::Result<&mut File> {
        let node = self.node_mut(inode)?;
        node.modified_at = SystemTime::now();
        match &mut node.kind {
            NodeKind::File(file) => Ok(file),
            NodeKind::Directory => Err(os_error(libc::EISDIR)),
        }
    }

    /// Resolves a name in a directory to an inode.
    ///
    /// # Errors
    /// ENOENT if the name does not exist.
    pub fn lookup(&self, directory: Inode, name: &OsStr) -> io::Result<Inode> {
        self.namespace
            .lookup(directory, name)
            .ok_or(os_error(libc::ENOENT))
    }

    /// Lists a directory's entries, sorted by name.
    pub fn list(&self, directory: Inode) -> Vec<(std::ffi::OsString, Inode)> {
        self.namespace
            .list(directory)
            .map(|(name, inode)| (name.to_owned(), inode))
            .collect()
    }

    /// Lists a directory's durable entries, sorted by name.
    pub fn list_durable(&self, directory: Inode) -> Vec<(std::ffi::OsString, Inode)> {
        self.namespace
            .list_durable(directory)
            .map(|(name, inode)| (name.to_owned(), inode))
            .collect()
    }

    /// Creates a file or directory.
    ///
    /// # Errors
    /// EEXIST, ENOTDIR, ENOENT or ENOSPC.
    pub fn create(
        &mut self,
        directory: Inode,
        name: &OsStr,
        kind: NodeKind,
        permissions: u16,
        owner: (u32, u32),
    ) -> io::Result<Inode> {
        if !matches!(self.node(directory)?.kind, NodeKind::Directory) {
            return Err(os_error(libc::ENOTDIR));
        }
        if self.namespace.lookup(directory, name).is_some() {
            return Err(os_error(libc::EEXIST));
        }
        self.require_space(SECTOR_BYTES)?;
        let inode = self.new_node(kind, permissions, owner);
        self.namespace.add(directory, name, inode);
        Ok(inode)
    }

    /// Adds a node whose directory entry and contents are already durable.
    pub fn import(&mut self, directory: Inode, name: &OsStr, kind: NodeKind) -> Inode {
        let permissions = match kind {
            NodeKind::Directory => 0o755,
            NodeKind::File(_) => 0o644,
        };
        let inode = self.new_node(kind, permissions, (0, 0));
        self.namespace.add_durably(directory, name, inode);
        inode
    }

    /// Unlinks a file, or removes an empty directory if `expect_directory` is set.
    ///
    /// # Errors
    /// ENOENT, EISDIR, ENOTDIR or ENOTEMPTY.
    pub fn remove(
        &mut self,
        directory: Inode,
        name: &OsStr,
        expect_directory: bool,
    ) -> io::Result<()> {
        let inode = self.lookup(directory, name)?;
        let is_directory = matches!(self.node(inode)?.kind, NodeKind::Directory);
        if is_directory && !expect_directory {
            return Err(os_error(libc::EISDIR));
        }
        if !is_directory && expect_directory {
            return Err(os_error(libc::ENOTDIR));
        }
        if is_directory && self.namespace.list(inode).next().is_some() {
            return Err(os_error(libc::ENOTEMPTY));
        }
        self.node_mut(inode)?.unlinked = true;
        self.namespace.remove(directory, name);
        Ok(())
    }

    /// Renames an entry. Overwrites an existing target only if `replace` is set.
    ///
    /// # Errors
    /// ENOENT, EEXIST, or ENOTEMPTY if the target is a nonempty directory.
    pub fn rename(
        &mut self,
        from: (Inode, &OsStr),
        to: (Inode, &OsStr),
        replace: bool,
    ) -> io::Result<()> {
        let inode = self.lookup(from.0, from.1)?;
        if let Some(replaced) = self.namespace.lookup(to.0, to.1) {
            if !replace {
                return Err(os_error(libc::EEXIST));
            }
            if self.namespace.list(replaced).next().is_some() {
                return Err(os_error(libc::ENOTEMPTY));
            }
            self.node_mut(replaced)?.unlinked = true;
        }
        self.namespace
            .rename((from.0, from.1.to_owned()), (to.0, to.1.to_owned()), inode);
        Ok(())
    }

    /// Opens a node and returns the generation to store in its handle.
    ///
    /// # Errors
    /// ENOENT.
    pub fn open(&mut self, inode: Inode) -> io::Result<u64> {
        self.node_mut(inode)?.open_count += 1;
        Ok(self.generation)
    }

    /// Closes a node that was opened in `generation`.
    pub fn close(&mut self, inode: Inode, generation: u64) {
        if generation != self.generation {
            return;
        }
        if let Some(node) = self.nodes.get_mut(&inode) {
            node.open_count = node.open_count.saturating_sub(1);
            let is_last_reference = node.open_count == 0 && node.unlinked;
            if is_last_reference && !self.namespace.linked_inodes().contains(&inode) {
                self.nodes.remove(&inode);
            }
        }
    }

    /// Reads bytes of a file.
    ///
    /// # Errors
    /// ENOENT or EISDIR.
    pub fn read(&self, inode: Inode, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        match &self.node(inode)?.kind {
            NodeKind::File(file) => Ok(file.current().read(offset, length)),
            NodeKind::Directory => Err(os_error(libc::EISDIR)),
        }
    }

    /// Performs an unsynced write.
    ///
    /// # Errors
    /// ENOSPC, ENOENT or EISDIR.
    pub fn write(&mut self, inode: Inode, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.require_space_for(inode, offset, bytes.len() as u64)?;
        let bytes = Bytes::copy_from_slice(bytes);
        self.stats.writes += 1;
        self.stats.written_bytes += bytes.len() as u64;
        self.file_mut(inode)?
            .apply_change(Change::Write { offset, bytes });
        Ok(())
    }

    /// Starts a write that is durable on completion. Returns a ticket for
    /// [`Disk::finish_durable_write`].
    ///
    /// # Errors
    /// ENOSPC, ENOENT, EISDIR, or EIO for an injected sync failure.
    pub fn begin_durable_write(
        &mut self,
        inode: Inode,
        offset: u64,
        bytes: &[u8],
    ) -> io::Result<u64> {
        self.require_space_for(inode, offset, bytes.len() as u64)?;
        if self.take_failing_sync() {
            return Err(os_error(libc::EIO));
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.in_flight
            .insert(ticket, (inode, offset, Bytes::copy_from_slice(bytes)));
        Ok(ticket)
    }

    /// Completes a durable write.
    ///
    /// # Errors
    /// EIO if the power was cut after the write started.
    pub fn finish_durable_write(&mut self, ticket: u64) -> io::Result<()> {
        let Some((inode, offset, bytes)) = self.in_flight.remove(&ticket) else {
            return Err(os_error(libc::EIO));
        };
        self.stats.writes += 1;
        self.stats.durable_writes += 1;
        self.stats.written_bytes += bytes.len() as u64;
        self.file_mut(inode)?.write_durably(offset, &bytes);
        Ok(())
    }

    /// Applies an unsynced change, such as a truncation, to a file.
    ///
    /// # Errors
    /// ENOENT or EISDIR.
    pub fn apply_change(&mut self, inode: Inode, change: Change) -> io::Result<()> {
        self.file_mut(inode)?.apply_change(change);
        Ok(())
    }

    /// Reserves a range, growing the file to its end unless `keep_length`.
    ///
    /// # Errors
    /// ENOSPC on a full disk, ENOENT, EISDIR.
    pub fn reserve(
        &mut self,
        inode: Inode,
        offset: u64,
        length: u64,
        keep_length: bool,
    ) -> io::Result<()> {
        self.require_space_for(inode, offset, length)?;
        let file = self.file_mut(inode)?;
        let end = offset.saturating_add(length);
        if !keep_length && end > file.current().length() {
            file.apply_change(Change::Length(end));
        }
        Ok(())
    }

    /// Makes a file's contents and length, or a directory's entries, durable.
    ///
    /// # Errors
    /// ENOENT, or EIO for an injected sync failure. As on Linux, a file's pending changes then
    /// never become durable.
    pub fn sync(&mut self, inode: Inode) -> io::Result<()> {
        let failing = self.take_failing_sync();
        match &mut self.node_mut(inode)?.kind {
            NodeKind::File(file) if failing => file.fail_sync(),
            NodeKind::File(file) => file.sync(),
            NodeKind::Directory if failing => {}
            NodeKind::Directory => {
                self.namespace.sync(inode);
                let linked = self.namespace.linked_inodes();
                self.nodes.retain(|inode, node| {
                    *inode == ROOT || node.open_count > 0 || linked.contains(inode)
                });
            }
        }
        if failing {
            return Err(os_error(libc::EIO));
        }
        self.stats.syncs += 1;
        Ok(())
    }

    fn take_failing_sync(&mut self) -> bool {
        let failing = self.failing_syncs > 0;
        if failing {
            self.failing_syncs -= 1;
            self.stats.failed_syncs += 1;
        }
        failing
    }

    /// Makes the next `count` syncs and durable writes fail with EIO.
    pub fn fail_syncs(&mut self, count: u64) {
        self.failing_syncs = count;
    }

    /// Limits free space to `free_bytes`. `None` removes the limit.
    pub fn limit_free_bytes(&mut self, free_bytes: Option<u64>) {
        self.limit_bytes = free_bytes.map(|free| self.used_bytes().saturating_add(free));
    }

    /// The space currently allocated to files.
    pub fn used_bytes(&self) -> u64 {
        self.nodes
            .values()
            .map(|node| match &node.kind {
                NodeKind::File(file) => file.current().allocated_bytes(),
                NodeKind::Directory => 0,
            })
            .sum()
    }

    /// The disk capacity, reduced by any free space limit.
    pub fn capacity_bytes(&self) -> u64 {
        self.limit_bytes
            .unwrap_or(self.capacity_bytes)
            .min(self.capacity_bytes)
    }

    fn require_space_for(&self, inode: Inode, offset: u64, length: u64) -> io::Result<()> {
        match &self.node(inode)?.kind {
            NodeKind::File(file) => {
                self.require_space(file.current().additional_bytes(offset, length))
            }
            NodeKind::Directory => Err(os_error(libc::EISDIR)),
        }
    }

    fn require_space(&self, bytes: u64) -> io::Result<()> {
        if bytes > 0 && self.used_bytes().saturating_add(bytes) > self.capacity_bytes() {
            return Err(os_error(libc::ENOSPC));
        }
        Ok(())
    }

    /// Cuts the power. Unsynced changes are lost or, with a seed, randomly kept or torn.
    /// Idempotent.
    pub fn cut(&mut self) {
        if !self.powered {
            return;
        }
        self.powered = false;
        self.generation += 1;
        self.stats.cuts += 1;
        self.stats.torn_in_flight += self.in_flight.len() as u64;
        let mut in_flight: HashMap<Inode, Vec<Change>> = HashMap::new();
        for (inode, offset, bytes) in std::mem::take(&mut self.in_flight).into_values() {
            in_flight
                .entry(inode)
                .or_default()
                .push(Change::Write { offset, bytes });
        }
        self.namespace.lose_power(self.rng.as_mut());
        // Sort the inodes so that the result is deterministic for a seed.
        let mut inodes: Vec<Inode> = self.nodes.keys().copied().collect();
        inodes.sort_unstable();
        for inode in inodes {
            let Some(node) = self.nodes.get_mut(&inode) else {
                continue;
            };
            node.open_count = 0;
            if let NodeKind::File(file) = &mut node.kind {
                let file_writes = in_flight.remove(&inode).unwrap_or_default();
                file.lose_power(file_writes, self.rng.as_mut());
            }
        }
        let linked = self.namespace.linked_inodes();
        self.nodes
            .retain(|inode, _| *inode == ROOT || linked.contains(inode));
    }

    /// Restores the power and cancels pending sync failures.
    pub fn restore(&mut self) {
        self.powered = true;
        self.failing_syncs = 0;
    }

    /// Whether the power is on.
    pub fn powered(&self) -> bool {
        self.powered
    }

    /// Returns the operation counters.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// The number of durable writes in flight.
    pub fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// The number of file and directory changes that a power cut could lose.
    pub fn unsynced_count(&self) -> usize {
        let files: usize = self
            .nodes
            .values()
            .map(|node| match &node.kind {
                NodeKind::File(file) => file.unsynced_count(),
                NodeKind::Directory => 0,
            })
            .sum();
        files + self.namespace.unsynced_count()
    }
}
