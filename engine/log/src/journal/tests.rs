//! The journal between a model of several logs and the virtual disk. The simulator runs it with real logs.

#![allow(clippy::unwrap_used)]

use corelog_base::ids::{PartitionIndex, TopicId};

use super::*;
use crate::RequestList;
use crate::tests::disk::{Disk, File, Files};
use crate::tests::rng::Rng;

const SEGMENT: LogFile = LogFile::Segment(Offset::ZERO);

/// What a log knows about its segment.
#[derive(Default)]
struct Model {
    /// The bytes that are confirmed to be durable.
    durable: Vec<u8>,
    /// The bytes that a request in flight, or a failed one, may have added or left.
    possible: Vec<u8>,
    pending: Option<DiskRequest>,
    has_failed: bool,
    is_tiny: bool,
}

struct Core {
    journal: Journal,
    queue: RequestList,
    disks: BTreeMap<PartitionId, Disk>,
    logs: Vec<Model>,
    now: Monotonic,
    rng: Rng,
}

fn segment(log: usize) -> FileId {
    let partition = PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(log as u32),
    };
    let file = SEGMENT;
    FileId { partition, file }
}

impl Core {
    fn new(logs: usize, partitions_min: usize, seed: u64) -> Self {
        let settings = JournalSettings {
            bytes: 128 << 10,
            partitions_min,
            salt: seed,
        };
        let disk = || Disk::with_files(Some(Files::from([(SEGMENT, File::default())])));
        Self {
            journal: Journal::new(settings, CoreIndex(0)),
            queue: RequestList::default(),
            disks: (0..logs)
                .map(|log| (segment(log).partition, disk()))
                .collect(),
            logs: (0..logs).map(|_| Model::default()).collect(),
            now: Monotonic(1),
            rng: Rng::new(seed),
        }
    }

    /// Runs `event` like a step of a core, and checks the completions.
    fn step(&mut self, event: impl FnOnce(&mut Journal, &mut RequestList) -> usize) {
        let queue = &mut self.queue;
        let first = event(&mut self.journal, queue);
        self.journal.intercept(first, true, false, self.now, queue);
        while let Some((operation, result)) = self.journal.next_completion(self.now) {
            let log = queue.operations().finish(operation).unwrap().partition.0;
            let model = &mut self.logs[log as usize];
            match (model.pending.take().unwrap(), result) {
                (DiskRequest::Read { position, .. }, Ok(DiskReply::Bytes(bytes))) => {
                    assert!(bytes == model.durable[position.0 as usize..])
                }
                (DiskRequest::Read { .. }, Err(_)) => {}
                (_, Err(_)) => model.has_failed = true,
                (DiskRequest::Write { .. }, Ok(_)) => model.durable.clone_from(&model.possible),
                (_, Ok(_)) => (model.possible, model.has_failed) = (model.durable.clone(), false),
            }
        }
        self.journal.advance(self.now, queue);
        for issued in queue.requests.drain(..) {
            let disk = self.disks.entry(issued.request.partition()).or_default();
            disk.enqueue(issued.operation, issued.request);
        }
    }

    fn submit(&mut self, log: usize, request: DiskRequest, is_small: bool) {
        let from = self.logs[log].durable.len() as u64;
        let crc = crc32c::crc32c(&self.logs[log].possible[from as usize..]);
        let is_tiny = self.logs[log].is_tiny;
        self.logs[log].pending = Some(request.clone());
        self.step(|_, queue| {
            let queue: &mut dyn DiskQueue = queue;
            queue.push(request.partition(), request, false);
            if is_small {
                queue
                    .operations()
                    .mark_small_append(SmallAppend { from, crc, is_tiny });
            }
            0
        });
    }

    fn append(&mut self, log: usize, bytes: u64, is_small: bool) {
        let model = &mut self.logs[log];
        let start = model.durable.len() / BLOCK_BYTES * BLOCK_BYTES;
        let value = self.rng.between(1, 255) as u8;
        model.possible.extend((0..bytes).map(|_| value));
        let mut rest = Bytes::copy_from_slice(&model.possible[start..]);
        let first = rest.split_to(self.rng.below(rest.len() as u64) as usize);
        let request = DiskRequest::Write {
            file: segment(log),
            position: Position(start as u64),
            parts: vec![first, rest],
        };
        self.submit(log, request, is_small);
    }

    fn start_random_request(&mut self) {
        let log = self.rng.below(self.logs.len() as u64) as usize;
        let model = &mut self.logs[log];
        let file = segment(log);
        let length = model.durable.len() as u64;
        if model.pending.is_some() {
            return;
        }
        if model.has_failed || self.rng.one_in(25) {
            let length_bytes = self.rng.between(length.saturating_sub(6_000), length);
            model.durable.truncate(length_bytes as usize);
            self.submit(log, DiskRequest::Truncate { file, length_bytes }, false);
        } else if length > 0 && self.rng.one_in(10) {
            let position = Position(self.rng.between(length.saturating_sub(6_000), length - 1));
            let length_bytes = (length - position.0) as usize;
            let request = DiskRequest::Read {
                file,
                position,
                length_bytes,
            };
            self.submit(log, request, false);
        } else {
            let bytes = self.rng.between(1, 3_000);
            let is_direct = self.rng.one_in(15);
            let extra_bytes = if self.rng.one_in(15) {
                RECORD_BYTES_MAX
            } else {
                0
            };
            self.append(log, bytes + extra_bytes, !is_direct);
        }
    }

    /// Completes a random request, which fails one time in `fails_one_in`. Returns false if there is none.
    fn complete(&mut self, fails_one_in: u64) -> bool {
        let mut busy = Vec::from_iter(
            self.disks
                .values_mut()
                .filter(|disk| !disk.pending.is_empty()),
        );
        let index = self.rng.below(busy.len() as u64) as usize;
        let Some(disk) = busy.get_mut(index) else {
            return false;
        };
        let index = self.rng.below(disk.pending.len() as u64) as usize;
        let (operation, request) = disk.pending.remove(index);
        let result = if self.rng.one_in(fails_one_in) {
            disk.perform_partially(&request, &mut self.rng);
            Err(DiskError::Full)
        } else {
            disk.perform(&request)
        };
        let now = self.now;
        self.step(|journal, queue| {
            journal.on_disk(operation, result, now, queue);
            queue.requests.len()
        });
        true
    }

    fn settle(&mut self) {
        while self.complete(0) {}
    }

    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus_ms(ms);
        self.step(|_, _| 0);
    }

    fn journal_files(&self) -> Vec<(FileId, Bytes)> {
        let partition = self.journal.directory;
        let files = self
            .disks
            .get(&partition)
            .and_then(|disk| disk.files.as_ref());
        let copy = |(&file, contents): (&LogFile, &File)| {
            (FileId { partition, file }, contents.bytes.clone().into())
        };
        files.into_iter().flatten().map(copy).collect()
    }

    /// Cuts the power, replays the journal and compares the segments with the model. Returns whether it replayed anything.
    fn crash(mut self) -> bool {
        self.disks
            .values_mut()
            .for_each(|disk| disk.crash(&mut self.rng));
        let replay = Replay::new(self.journal_files());
        assert_eq!(replay.loss, None);
        for (log, model) in self.logs.iter().enumerate() {
            let id = segment(log);
            let file = self.disks.get_mut(&id.partition).unwrap().file_mut(SEGMENT);
            file.replay(replay.writes.get(&id).map_or(&[], |writes| writes));
            assert!(
                file.bytes.starts_with(&model.durable),
                "log {log} lost bytes"
            );
            let mut bytes = file.bytes.iter().enumerate();
            let is_known =
                bytes.all(|(at, byte)| *byte == 0 || model.possible.get(at) == Some(byte));
            assert!(is_known, "log {log} has truncated bytes");
        }
        !replay.writes.is_empty()
    }

    /// Appends to every log at once, `rounds` times.
    fn append_rounds(&mut self, rounds: usize) {
        for _ in 0..rounds {
            (0..self.logs.len()).for_each(|log| self.append(log, 100, true));
            self.settle();
        }
    }
}

#[test]
fn crash_loses_no_completed_append_and_restores_no_truncated_one() {
    let mut replays = 0;
    for seed in 0..300 {
        let mut core = Core::new(4, 1 + seed as usize % 2, seed);
        let fails_one_in = core.rng.pick(&[0, 10, 60]);
        for _ in 0..core.rng.below(800) {
            match core.rng.below(100) {
                0..3 => core.wait(HOLD_MS / 2),
                3..40 => core.start_random_request(),
                _ => _ = core.complete(fails_one_in),
            }
        }
        if seed % 4 == 0 {
            for _ in 0..4 {
                core.settle();
                core.wait(HOLD_MS);
            }
            core.settle();
            assert!(
                core.logs.iter().all(|log| log.pending.is_none()),
                "seed {seed}"
            );
            assert!(core.journal.partitions.is_empty(), "seed {seed}");
            assert!(!core.crash(), "seed {seed}: an idle journal has records");
        } else {
            replays += u32::from(core.crash());
        }
    }
    assert!(replays > 50, "only {replays} crashes needed the journal");
}

#[test]
fn concurrent_appends_share_one_write_and_few_logs_bypass_the_journal() {
    let mut core = Core::new(7, 8, 1);
    core.append_rounds(3);
    assert!(core.journal_files().is_empty());

    let mut core = Core::new(20, 8, 1);
    core.append_rounds(4);
    let counters = core.journal.counters();
    assert_eq!(
        (counters.appends, counters.writes, counters.flushes),
        (60, 3, 0)
    );
}

#[test]
fn larger_append_has_no_record_and_is_written_together_with_the_tail() {
    let mut core = Core::new(20, 8, 1);
    core.append_rounds(2);
    core.append(0, RECORD_BYTES_MAX + 1, true);
    assert!(core.complete(0) && core.logs[0].pending.is_none());
    assert!(!core.complete(0));
    let counters = core.journal.counters();
    assert_eq!((counters.appends, counters.flushes), (20, 1));
    assert!(core.crash());
}

#[test]
fn few_logs_with_tiny_appends_do_not_double_the_writes_of_others() {
    let mut core = Core::new(20, 8, 1);
    core.append_rounds(2);
    // The journal stays in use, as it does while two tiny appends share a step.
    core.journal.crowded_until = Monotonic::default();
    core.logs[1].is_tiny = true;
    let before = core.journal.counters().appends;
    core.append(0, 20 << 10, true);
    core.append(1, 1 << 10, true);
    core.settle();
    assert_eq!(core.journal.counters().appends - before, 1);
    assert!(core.crash());
}

#[test]
fn files_are_reused_and_stay_bounded() {
    let mut core = Core::new(20, 8, 1);
    core.append_rounds(100);
    assert!(core.journal.generation > 4);
    assert!(
        core.journal_files()
            .iter()
            .all(|file| file.1.len() <= 64 << 10)
    );
    assert!(core.crash());
}

#[test]
fn corruption_before_the_last_group_is_not_taken_for_a_torn_write() {
    let mut core = Core::new(20, 8, 1);
    core.append_rounds(4);
    let corrupt = |files: &[(FileId, Bytes)], at: usize| {
        let mut bytes = files[0].1.to_vec();
        bytes[at] ^= 1;
        let replay = Replay::new([(files[0].0, bytes.into()), files[1].clone()]);
        replay.loss.map_or(Ok(()), |loss| Err(loss.position.0))
    };
    let files = core.journal_files();
    assert_eq!(corrupt(&files, 25), Err(0));
    assert_eq!(corrupt(&files, 2 * BLOCK_BYTES + 99), Err(2 * BLOCK));
    assert_eq!(corrupt(&files, 3 * BLOCK_BYTES + 99), Ok(()));

    // The last group of a generation that is not retired yet.
    core.journal.retry_at = Some(Monotonic(u64::MAX));
    core.append_rounds(13);
    assert_eq!(
        corrupt(&core.journal_files(), 15 * BLOCK_BYTES + 99),
        Err(BLOCK)
    );
}

#[test]
fn missing_or_replaced_file_is_a_loss() {
    let journal = |seed, rounds| {
        let mut core = Core::new(20, 8, seed);
        core.append_rounds(rounds);
        core.journal_files()
    };
    let files = journal(1, 100);
    let older = journal(1, 4);
    let foreign = journal(2, 100);
    for index in 0..2 {
        let (id, bytes) = files[index].clone();
        let replacements = [
            None,
            Some(Bytes::new()),
            Some(vec![0; bytes.len()].into()),
            Some(bytes.slice(..2 * BLOCK_BYTES)),
            Some(older[index].1.clone()),
            Some(foreign[index].1.clone()),
        ];
        for (case, replacement) in replacements.into_iter().enumerate() {
            let others = files.iter().filter(|file| file.0 != id).cloned();
            let replay = Replay::new(others.chain(replacement.map(|bytes| (id, bytes))));
            assert_eq!(replay.loss.map(|loss| loss.file), Some(id), "case {case}");
        }
    }
    let mismatch = |file: &[u8]| Replay::mismatch(&files[2].1, file, file.len() as u64);
    let intact = &files[0].1;
    assert_eq!(mismatch(intact), None);
    assert!(mismatch(&intact[..intact.len() / 4]).is_some());
    assert!(mismatch(&older[0].1).or(mismatch(&older[1].1)).is_some());
    assert!(Replay::new([files[2].clone()]).loss.is_some());

    let both_older = Replay::new([&older[0], &older[1], &files[2]].map(Clone::clone));
    assert!(both_older.loss.is_some() && both_older.writes.is_empty());
}

#[test]
fn crash_during_the_removal_of_a_replayed_journal_is_no_loss() {
    let mut core = Core::new(20, 8, 1);
    core.append_rounds(100);
    let mut files = core.journal_files();
    for removed in Replay::new(files.clone()).files {
        files.retain(|file| file.0 != removed);
        assert_eq!(Replay::new(files.clone()).loss, None);
    }
    assert!(files.is_empty());
}

#[test]
fn writes_of_a_rewrite_do_not_flush_the_tail() {
    let mut core = Core::new(1, 1, 0);
    // The first append may precede the creation of the journal.
    for _ in 0..3 {
        core.append(0, 100, true);
        while core.complete(0) {}
    }
    let partition = segment(0).partition;
    let needs_flush = |file| {
        core.journal.partitions[&partition].needs_flush(&DiskRequest::Write {
            file: FileId { partition, file },
            position: Position(0),
            parts: Vec::new(),
        })
    };
    assert!(needs_flush(LogFile::State));
    assert!(!needs_flush(LogFile::StagedSegment(Offset::ZERO)));
}
