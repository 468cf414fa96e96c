//! The last lines of the process's log, which a debug bundle collects.
//!
//! A thread of their own keeps them. The one that writes standard error may be blocked just when a bundle is needed.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::{io, thread};

use corelog_runtime::channel::{Receiver, Reply, Sender, bounded, reply};

const BYTES_MAX: usize = 256 << 10;
const QUEUED_MAX: usize = 4_096;

static QUEUE: OnceLock<Sender<Message>> = OnceLock::new();

enum Message {
    Line(String),
    Read(Reply<Vec<String>>),
}

/// Starts to keep lines.
///
/// # Errors
/// If the thread cannot be started.
pub fn start() -> io::Result<()> {
    let (sender, receiver) = bounded(QUEUED_MAX);
    let thread = thread::Builder::new().name(String::from("recent-log"));
    thread.spawn(move || keep(&receiver))?;
    QUEUE.get_or_init(|| sender);
    Ok(())
}

/// Adds a line that is free of credentials. It never waits, and omits the line if the queue is full.
pub fn push(line: String) {
    if let Some(queue) = QUEUE.get() {
        let _ = queue.try_send(Message::Line(line));
    }
}

/// The last 256 KiB of lines, the oldest first. There are none before [`start`].
pub async fn lines() -> Vec<String> {
    let Some(queue) = QUEUE.get() else {
        return Vec::new();
    };
    let (sender, receiver) = reply();
    let _ = queue.send(Message::Read(sender)).await;
    receiver.await.unwrap_or_default()
}

fn keep(queue: &Receiver<Message>) {
    let mut lines = VecDeque::new();
    let mut bytes = 0;
    while let Ok(message) = queue.recv_blocking() {
        match message {
            Message::Line(line) => {
                bytes += line.len();
                lines.push_back(line);
            }
            // The request may have been canceled.
            Message::Read(reply) => drop(reply.send(lines.clone().into())),
        }
        while bytes > BYTES_MAX
            && let Some(oldest) = lines.pop_front()
        {
            bytes -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_lines_are_forgotten() {
        assert!(start().is_ok());
        for number in 0..300 {
            push(format!("{number:<1024}"));
        }
        let kept = futures_lite::future::block_on(lines());
        assert_eq!(kept.len(), 256);
        assert_eq!([kept[0].trim(), kept[255].trim()], ["44", "299"]);
    }
}
