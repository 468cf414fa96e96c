//! The child process of one broker.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Timeout for brokers to become ready.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks of one process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The amount of output that [`BrokerProcess::log_tail`] returns.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// A broker that can be started repeatedly, with one log file for all its processes. The current
/// process is killed on drop.
#[derive(Debug)]
pub struct BrokerProcess {
    log: PathBuf,
    /// Where the output of the latest process begins in the log file.
    log_start: u64,
    /// Present from a start until [`BrokerProcess::kill`] or [`BrokerProcess::wait_for_exit`].
    child: Option<Child>,
    is_listening: Arc<AtomicBool>,
}

impl BrokerProcess {
    /// Creates a broker that is not running. Its processes append to `log`.
    pub fn new(log: PathBuf) -> Self {
        Self {
            log,
            log_start: 0,
            child: None,
            is_listening: Arc::default(),
        }
    }

    /// Starts `command` with all its output in the log file. Does not wait for readiness.
    ///
    /// # Errors
    /// If the broker was already started, or the log file or the process cannot be created.
    pub fn spawn(&mut self, mut command: Command) -> io::Result<()> {
        command.stdin(Stdio::null()).stdout(self.open_log()?);
        self.start(command).map(drop)
    }

    /// Like [`BrokerProcess::spawn`], for a `serve` command that stops when its standard input
    /// closes. It therefore exits with this process, even if this process is killed.
    pub(crate) fn spawn_supervised(&mut self, mut command: Command) -> io::Result<()> {
        command.args(["--json", "--stop-on-stdin-close"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        // Deliver terminal signals only to the parent, which then stops the brokers gracefully.
        command.process_group(0);
        if let Some(stdout) = self.start(command)?.stdout.take() {
            let is_listening = Arc::clone(&self.is_listening);
            std::thread::spawn(move || {
                // A broker prints its first line only after it has bound its listeners.
                let mut line = String::new();
                let read = BufReader::new(stdout).read_line(&mut line);
                is_listening.store(read.is_ok_and(|bytes| bytes > 0), Ordering::Release);
            });
        }
        Ok(())
    }

    fn start(&mut self, mut command: Command) -> io::Result<&mut Child> {
        if self.child.is_some() {
            return Err(io::Error::other("the broker is already running"));
        }
        let log = self.open_log()?;
        self.log_start = log.metadata()?.len();
        let child = command.stderr(log).spawn()?;
        self.is_listening = Arc::default();
        Ok(self.child.insert(child))
    }

    fn open_log(&self) -> io::Result<File> {
        File::options().create(true).append(true).open(&self.log)
    }

    /// Whether a supervised process has bound its listeners. A readiness probe alone could reach
    /// another process at the same address.
    pub(crate) fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::Acquire)
    }

    /// Polls `is_ready` until it holds.
    ///
    /// # Errors
    /// If the process exits, or is not ready within a minute. The error includes the log tail.
    pub fn wait_until_ready(&mut self, mut is_ready: impl FnMut() -> bool) -> io::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_ready() {
            let state = if self.child.is_none() {
                "not started".to_owned()
            } else if let Some(status) = self.exit_status()? {
                status.to_string()
            } else if Instant::now() > deadline {
                "timed out waiting for readiness".to_owned()
            } else {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            };
            let tail = self.log_tail();
            return Err(io::Error::other(format!("broker: {state}; log:\n{tail}")));
        }
        Ok(())
    }

    /// The process id, unless the broker was stopped or killed.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The status of a process that has exited by itself or through a signal from elsewhere.
    pub(crate) fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.as_mut().map_or(Ok(None), Child::try_wait)
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        self.child.is_none() || matches!(self.exit_status(), Ok(Some(_)))
    }

    /// Sends a signal, such as SIGSTOP.
    ///
    /// # Errors
    /// If the broker is not running.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let child = self.child.as_ref().ok_or_else(not_running)?;
        Ok(kill_process(Pid::from_child(child), signal)?)
    }

    /// Asks a supervised process to stop gracefully.
    pub(crate) fn close_input(&mut self) {
        if let Some(child) = &mut self.child {
            child.stdin = None;
        }
    }

    /// Waits for a process that was asked to stop.
    ///
    /// # Errors
    /// If the broker is not running, or still runs at `deadline`. It is killed in that case.
    pub fn wait_for_exit(&mut self, deadline: Instant) -> io::Result<ExitStatus> {
        let child = self.child.as_mut().ok_or_else(not_running)?;
        while Instant::now() < deadline {
            if let Some(status) = child.try_wait()? {
                self.child = None;
                return Ok(status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.kill()?;
        let message = "the broker did not stop in time and was killed";
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }

    /// Sends SIGKILL and waits for the process to exit. Does nothing if the broker is not running.
    ///
    /// # Errors
    /// If the process cannot be killed or reaped.
    pub fn kill(&mut self) -> io::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// The log file.
    pub fn log_path(&self) -> &Path {
        &self.log
    }

    /// The last 16 KiB of the log file, or the reason why it is unreadable.
    pub fn log_tail(&self) -> String {
        read_tail(&self.log)
            .unwrap_or_else(|error| format!("failed to read the broker log: {error}"))
    }

    /// Returns the last error of the latest process, or its last line if there is no error.
    pub(crate) fn last_error(&self) -> String {
        let lines = File::open(&self.log).and_then(|mut file| {
            file.seek(SeekFrom::Start(self.log_start))?;
            Ok(BufReader::new(file).lines().map_while(Result::ok))
        });
        let lines: Vec<String> = lines.map(Iterator::collect).unwrap_or_default();
        // In a usage error, the first line holds the cause and the last line only refers to `--help`.
        let is_error = |line: &&String| {
            ["error: ", "{\"error\":"]
                .iter()
                .any(|prefix| line.starts_with(prefix))
        };
        let error_line = lines.iter().rfind(is_error);
        let Some(last) = error_line.or(lines.last()) else {
            return format!("see {}", self.log.display());
        };
        let error_line = last.parse::<Value>().ok();
        let message = error_line
            .as_ref()
            .and_then(|line| line.get("error").or(line.get("note"))?.as_str());
        message.map_or(last.clone(), str::to_owned)
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Keeps the `CORELOG_*` variables of this process from configuring `command`, except for those in
/// `kept`.
pub fn remove_settings_from_environment(command: &mut Command, kept: &[&str]) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CORELOG_") && !kept.contains(&&*text) {
            command.env_remove(&name);
        }
    }
}

fn not_running() -> io::Error {
    io::Error::other("the broker is not running")
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn failed_start_is_reported_with_the_log_and_can_be_repeated() {
        let log = std::env::temp_dir().join(format!("broker-process-{}", std::process::id()));
        let mut process = BrokerProcess::new(log.clone());
        process
            .spawn(shell("echo 'error: no disk' >&2; echo hint; exit 2"))
            .unwrap();
        let error = process.wait_until_ready(|| false).unwrap_err().to_string();
        assert!(
            error.contains("exit status: 2") && error.contains("hint"),
            "{error}"
        );
        assert_eq!(process.last_error(), "error: no disk");

        process.kill().unwrap();
        process.spawn(shell("exec sleep 600")).unwrap();
        assert!(process.spawn(shell("true")).is_err(), "it is running");
        let error = process.wait_for_exit(Instant::now()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(process.id(), None);
        assert!(!process.last_error().contains("no disk"));
        std::fs::remove_file(log).unwrap();
    }
}
