//! Events from other brokers, which the control plane passes on.

use tokio::sync::oneshot;

use crate::handshake::Caller;

/// An event from the control-plane listener that the broker must handle.
#[derive(Debug)]
pub enum Inbound {
    /// A controller message that expects a response.
    Message {
        /// The sender.
        from: Caller,
        /// The encoded message, which is opaque to the control plane.
        payload: Vec<u8>,
        /// The channel for the response. If it is dropped, a remote sender times out.
        response: oneshot::Sender<Vec<u8>>,
    },
    /// A broker closed its last message connection, so its process has most likely exited.
    Disconnected(Caller),
}
