//! Stops one thread of a process, which a signal cannot do.

use std::time::Duration;
use std::{fs, io, ptr, thread};

/// Keeps the thread called `name` from running for `duration`.
///
/// # Errors
/// Fails if the process has no such thread, or may not be traced.
#[allow(unsafe_code)]
pub fn stall(process_id: u32, name: &str, duration: Duration) -> io::Result<()> {
    let id = find(process_id, name)?;
    let trace = |request| {
        // SAFETY: These requests access no memory.
        match unsafe { libc::ptrace(request, id, 0_usize, 0_usize) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    };
    trace(libc::PTRACE_SEIZE)?;
    trace(libc::PTRACE_INTERRUPT)?;
    // SAFETY: The status pointer may be null.
    if unsafe { libc::waitpid(id, ptr::null_mut(), libc::__WALL) } == -1 {
        return Err(io::Error::last_os_error());
    }
    thread::sleep(duration);
    trace(libc::PTRACE_DETACH)
}

fn find(process_id: u32, name: &str) -> io::Result<libc::pid_t> {
    for task in fs::read_dir(format!("/proc/{process_id}/task"))? {
        let task = task?;
        if fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == name) {
            return task
                .file_name()
                .to_string_lossy()
                .parse()
                .map_err(io::Error::other);
        }
    }
    Err(io::Error::other(format!(
        "process {process_id} has no thread {name}"
    )))
}
