//! The control protocol: one request line and one response line over a Unix socket.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Mutex;

use super::disk::Disk;
use super::mount::lock;

/// Maximum length of a command line.
const LINE_BYTES_MAX: u64 = 256;

/// A control command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Cut the power.
    Cut,
    /// Restore the power.
    Restore,
    /// Report the power state and the number of unsynced changes.
    Status,
    /// Report the operation counters as JSON.
    Stats,
    /// Fail this number of subsequent syncs.
    FailSync(u64),
    /// Limit free space to this number of bytes.
    LimitSpace(u64),
    /// Remove the free space limit.
    RemoveSpaceLimit,
    /// Unmount and exit.
    Unmount,
}

/// Parses a command line. Returns `None` if it is invalid.
pub fn parse(line: &str) -> Option<Command> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["cut"] => Some(Command::Cut),
        ["restore"] => Some(Command::Restore),
        ["status"] => Some(Command::Status),
        ["stats"] => Some(Command::Stats),
        ["fail-sync"] => Some(Command::FailSync(1)),
        ["fail-sync", count] => count.parse().ok().map(Command::FailSync),
        ["full"] => Some(Command::LimitSpace(0)),
        ["full", free_bytes] => free_bytes.parse().ok().map(Command::LimitSpace),
        ["space"] => Some(Command::RemoveSpaceLimit),
        ["unmount"] => Some(Command::Unmount),
        _ => None,
    }
}

/// Executes a command and returns the response line.
pub fn execute(command: Command, disk: &Mutex<Disk>) -> String {
    let mut disk = lock(disk);
    match command {
        Command::Cut => disk.cut(),
        Command::Restore => disk.restore(),
        Command::FailSync(count) => disk.fail_syncs(count),
        Command::LimitSpace(free_bytes) => disk.limit_free_bytes(Some(free_bytes)),
        Command::RemoveSpaceLimit => disk.limit_free_bytes(None),
        Command::Unmount => {}
        Command::Status => {
            let power = if disk.powered() { "on" } else { "cut" };
            let operations = disk.stats().operations;
            let unsynced = disk.unsynced_count();
            return format!("power={power} operations={operations} unsynced={unsynced}");
        }
        Command::Stats => {
            return serde_json::to_string(disk.stats()).unwrap_or_else(|error| error.to_string());
        }
    }
    "ok".to_owned()
}

/// Serves commands at `socket` until `unmount` is received.
///
/// # Errors
/// Fails if the socket cannot be created. An error on a connection closes only that connection.
pub fn serve(socket: &Path, disk: &Mutex<Disk>) -> io::Result<()> {
    let listener = UnixListener::bind(socket)?;
    for stream in listener.incoming() {
        if matches!(handle_connection(stream?, disk), Ok(Some(Command::Unmount))) {
            break;
        }
    }
    std::fs::remove_file(socket)
}

fn handle_connection(stream: UnixStream, disk: &Mutex<Disk>) -> io::Result<Option<Command>> {
    let mut line = String::new();
    BufReader::new((&stream).take(LINE_BYTES_MAX)).read_line(&mut line)?;
    let command = parse(&line);
    let text = match command {
        Some(command) => execute(command, disk),
        None => {
            "error: expected cut, restore, status, stats, fail-sync [N], full [BYTES], space or unmount"
                .to_owned()
        }
    };
    writeln!(&stream, "{text}")?;
    Ok(command)
}

/// Sends a command line to a mounted file system and returns the response.
///
/// # Errors
/// Fails if the connection to `socket` fails.
pub fn send(socket: &Path, line: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    writeln!(stream, "{line}")?;
    let mut response = String::new();
    BufReader::new(stream).read_line(&mut response)?;
    Ok(response.trim_end().to_owned())
}
