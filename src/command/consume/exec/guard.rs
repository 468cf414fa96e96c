//! Kills the unfinished commands of a worker when it dies or abandons them.
//!
//! A process cannot react to SIGKILL, so a worker starts one *guard*, a second process of this program. The worker reports
//! each command on the guard's standard input, which the kernel closes however the worker ends.
//!
//! Invariant: a command is reported before it starts. Until its process id follows, [`ID_VARIABLE`] identifies it.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{ChildStdin, ExitCode, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::process_tree::{self, Root};
use crate::signals::runtime;

/// The program name with which a guard is started. It lacks "corelog", so that killing workers by name spares their guards.
pub const PROGRAM: &str = "exec-guard";
/// Has a random id in the environment of each command, which its children inherit.
const ID_VARIABLE: &str = "CORELOG_EXEC_ID";
/// Time for the kernel to set up the environment of a command that was starting when its worker died.
const START_TIME: Duration = Duration::from_millis(100);

/// The standard input of this worker's guard.
static GUARD: OnceLock<io::Result<ChildStdin>> = OnceLock::new();

#[derive(Serialize, Deserialize)]
enum Event {
    Starting,
    Started { pid: i32 },
    Finished,
    Abandoned,
}

fn start_guard() -> io::Result<ChildStdin> {
    // In its own process group, the guard survives a signal to that of the worker.
    let mut guard = std::process::Command::new("/proc/self/exe")
        .arg0(PROGRAM)
        .arg(std::process::id().to_string())
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok(guard.stdin.take().expect("standard input is piped"))
}

fn report(id: u64, event: Event) -> io::Result<()> {
    let guard = GUARD.get_or_init(start_guard).as_ref();
    let mut guard = guard.map_err(|error| {
        io::Error::other(format!(
            "failed to start {PROGRAM} from /proc/self/exe: {error}"
        ))
    })?;
    // One short write is atomic, so the guard never gets a part of a line.
    let line = serde_json::to_string(&(id, event))? + "\n";
    guard.write_all(line.as_bytes()).map_err(|error| {
        io::Error::other(format!(
            "the process {PROGRAM} has ended: {error}; restart the worker"
        ))
    })
}

/// A command that is killed with its children if it is dropped before it has been waited for, or if this process dies.
pub struct Guarded {
    pub child: Child,
    id: u64,
}

impl Guarded {
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let id = getrandom::u64().map_err(io::Error::other)?;
        // In its own process group, the command does not receive Ctrl-C and can finish.
        command.process_group(0).env(ID_VARIABLE, id.to_string());
        report(id, Event::Starting)?;
        let child = command.spawn().inspect_err(|_| {
            let _ = report(id, Event::Finished);
        })?;
        let pid = child.id().expect("nothing has waited for it").cast_signed();
        let guarded = Self { child, id };
        report(id, Event::Started { pid })?;
        Ok(guarded)
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        let Some(pid) = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()))
        else {
            let _ = report(self.id, Event::Finished);
            return;
        };
        // The command must not act any more, but has to exist until the guard has found its children.
        let _ = kill_process_group(pid, Signal::STOP);
        if report(self.id, Event::Abandoned).is_err() {
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

/// Waits until the kernel has given the worker's children another parent, which it does after it has closed the pipe. It
/// sends SIGHUP to a process group that is stopped at that moment, which would end a command before its children are found.
fn wait_until_orphaned() {
    let worker = std::env::args().nth(1).and_then(|pid| pid.parse().ok());
    while worker == Some(parent_id()) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The main function of a guard, whose argument is the process id of its worker.
pub fn main() -> ExitCode {
    // A service manager sends SIGTERM to all processes, after which the worker still finishes its commands.
    let _ignored_signal = runtime().map(|runtime| {
        let _context = runtime.enter();
        signal(SignalKind::terminate())
    });
    let mut input = BufReader::new(io::stdin());
    let mut running = BTreeMap::new();
    let mut abandoned = Vec::new();
    while let Some(Ok(line)) = (&mut input).lines().next()
        && let Ok((id, event)) = serde_json::from_str::<(u64, Event)>(&line)
    {
        let root = |pid| Root {
            pid,
            variable: format!("{ID_VARIABLE}={id}"),
        };
        match event {
            Event::Starting => drop(running.insert(id, root(None))),
            Event::Started { pid } => drop(running.insert(id, root(Pid::from_raw(pid)))),
            Event::Finished => drop(running.remove(&id)),
            Event::Abandoned => abandoned.extend(running.remove(&id)),
        }
        // Leases are often lost together, and one search serves all their commands.
        if input.buffer().is_empty() {
            process_tree::kill(&std::mem::take(&mut abandoned));
        }
    }
    abandoned.extend(running.into_values());
    wait_until_orphaned();
    process_tree::kill(&abandoned);
    abandoned.retain(|root| root.pid.is_none());
    if !abandoned.is_empty() {
        std::thread::sleep(START_TIME);
        process_tree::kill(&abandoned);
    }
    ExitCode::SUCCESS
}
