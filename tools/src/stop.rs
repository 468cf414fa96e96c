//! Cooperative cancellation.

use tokio::sync::watch;

/// The exit code that shells report for a process terminated by SIGINT.
pub const CODE_INTERRUPTED: u8 = 130;

/// A flag that requests a graceful stop. Clones share it, also across threads.
#[derive(Clone, Debug, Default)]
pub struct StopRequest(watch::Sender<bool>);

impl StopRequest {
    /// Sets the flag and wakes all waiting tasks.
    pub fn request(&self) {
        self.0.send_replace(true);
    }

    /// Whether a stop has been requested.
    pub fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until a stop is requested.
    pub async fn until_requested(&self) {
        // The channel cannot close, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(|requested| *requested).await;
    }
}
