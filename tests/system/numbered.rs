//! Numbered records that the command line publishes and consumes. The key of a record follows from its number.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_harness::wait;

pub const KEYS: usize = 50;

/// Feeds a `corelog publish --key-field 1`, until it is finished or dropped.
pub struct Publisher {
    running: Arc<()>,
    writer: JoinHandle<usize>,
}

impl Publisher {
    /// Pads the numbers to `digits`.
    pub fn start(mut command: Command, interval: Duration, digits: usize) -> Self {
        let running = Arc::new(());
        let watched = Arc::downgrade(&running);
        let writer = thread::spawn(move || {
            let mut process = command.stdin(Stdio::piped()).spawn().unwrap();
            let mut input = process.stdin.take().unwrap();
            let mut count = 0;
            while watched.strong_count() > 0 {
                let line = format!("key {}\t{count:0digits$}\n", count % KEYS);
                input.write_all(line.as_bytes()).unwrap();
                count += 1;
                thread::sleep(interval);
            }
            drop(input);
            assert!(process.wait().unwrap().success());
            count
        });
        Self { running, writer }
    }

    /// Returns the number of records, once all are acknowledged.
    pub fn finish(self) -> usize {
        drop(self.running);
        self.writer.join().unwrap()
    }
}

/// A consumer process that writes the numbers of its records to a file. It is killed on drop.
pub struct Consumer {
    process: Child,
    output: PathBuf,
}

impl Consumer {
    pub fn start(mut command: Command, output: &Path) -> Self {
        let process = command.stdout(File::create(output).unwrap()).spawn();
        Self {
            process: process.unwrap(),
            output: output.to_owned(),
        }
    }

    /// Returns the numbers in the order of their first delivery.
    pub fn first_deliveries(&mut self) -> Vec<usize> {
        let status = self.process.try_wait().unwrap();
        assert!(status.is_none(), "{:?}: {status:?}", self.output);
        let mut seen = BTreeSet::new();
        let mut numbers = parse_numbers(&fs::read_to_string(&self.output).unwrap());
        numbers.retain(|number| seen.insert(*number));
        numbers
    }

    /// Waits until the process has received another record.
    pub fn wait_for_progress(&mut self) {
        let before = self.first_deliveries().len();
        wait::until("the group advances", || {
            self.first_deliveries().len() > before
        });
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Each line ends with a tab and a number. Ignores a last line that is still being written.
fn parse_numbers(text: &str) -> Vec<usize> {
    let lines = text.split_inclusive('\n');
    let lines = lines.filter_map(|line| line.strip_suffix('\n'));
    lines.map(number_in).collect()
}

/// The number in the payload of a record.
pub fn number_in(payload: &str) -> usize {
    payload.split_once('\t').unwrap().1.parse().unwrap()
}

/// Runs a `corelog consume` that exits by itself, and returns the numbers that it has printed.
pub fn read_numbers(mut command: Command) -> Vec<usize> {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{command:?}");
    parse_numbers(str::from_utf8(&output.stdout).unwrap())
}

/// Asserts that each number below `count` appears once, in the order of its key.
#[track_caller]
pub fn assert_key_order(numbers: &[usize], count: usize) {
    let mut next = BTreeMap::new();
    for number in numbers {
        let expected = next.entry(number % KEYS).or_insert(number % KEYS);
        assert_eq!(number, expected);
        *expected += KEYS;
    }
    assert_eq!(numbers.len(), count);
}
