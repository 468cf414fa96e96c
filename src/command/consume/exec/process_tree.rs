//! Finds and kills all processes of a command.
//!
//! Its process group is not enough, because programs such as `timeout` start another one. Parents are not enough either,
//! because a process outlives its parent.

use std::collections::HashSet;
use std::fs;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// Ends the search if a process that cannot be stopped, such as one of another user, keeps starting others.
const SEARCHES_MAX: usize = 100;

/// What identifies the processes of one command.
pub struct Root {
    /// The first process, which leads a process group.
    pub pid: Option<Pid>,
    /// An entry of their environment, as `NAME=VALUE`.
    pub variable: String,
}

/// Kills the processes of the commands. All are stopped first, so that none starts another or reacts to the end of one.
pub fn kill(roots: &[Root]) {
    if roots.is_empty() {
        return;
    }
    let mut members = HashSet::new();
    for pid in roots.iter().filter_map(|root| root.pid) {
        let _ = kill_process_group(pid, Signal::STOP);
        members.insert(pid);
    }
    for _ in 0..SEARCHES_MAX {
        let count = members.len();
        for pid in processes() {
            if !members.contains(&pid) && (has_relative(pid, &members) || has_variable(pid, roots))
            {
                let _ = kill_process(pid, Signal::STOP);
                members.insert(pid);
            }
        }
        if members.len() == count {
            break;
        }
    }
    for pid in members {
        // The group has any child whose creation was in progress during the last search.
        let _ = kill_process_group(pid, Signal::KILL);
        let _ = kill_process(pid, Signal::KILL);
    }
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|number| *number > 0)?)
}

fn processes() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| parse_pid(entry.file_name().to_str()?))
}

/// Empty if the process has ended or belongs to another user.
fn read(pid: Pid, file: &str) -> Vec<u8> {
    fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// Whether the parent or the group leader of the process is a member.
fn has_relative(pid: Pid, members: &HashSet<Pid>) -> bool {
    let stat = read(pid, "stat");
    let stat = String::from_utf8_lossy(&stat);
    // The name in parentheses is followed by the state, the parent and the group.
    let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
    let mut relatives = fields.split(' ').skip(1).take(2).filter_map(parse_pid);
    relatives.any(|relative| members.contains(&relative))
}

fn has_variable(pid: Pid, roots: &[Root]) -> bool {
    let environment = read(pid, "environ");
    let mut entries = environment.split(|byte| *byte == 0);
    entries.any(|entry| roots.iter().any(|root| root.variable.as_bytes() == entry))
}
