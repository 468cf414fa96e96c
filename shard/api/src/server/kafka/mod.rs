//! The Kafka protocol adapter of a core.
//!
//! [`sasl`] determines the identity of a new connection. Its requests then take these steps:
//! 1. [`connection`] reserves memory from the core's budget and reads the frame.
//! 2. [`request_limits`] checks its strings and entries, and reserves memory for the entries.
//! 3. [`dispatch`] decodes the request and calls its handler, which calls [`crate::service`]. A Produce request is not
//!    decoded, but read in place.
//! 4. The pending response joins the connection's [`response_queue`].
//! 5. A writer task awaits the responses in request order and sends them. A large one first waits
//!    for its [`crate::kafka::response_memory`], and the [`response_writer`] disconnects a client that reads too slowly.
//!
//! A client can therefore pipeline requests, and each partition receives them in the order sent.
//!
//! The handlers are in the `kafka` module of their subject. `corelog_net::kafka` converts between Kafka messages and
//! engine requests.

mod connection;
mod dispatch;
mod frame_reader;
mod oversized;
mod request_limits;
mod response_queue;
mod response_writer;
mod sasl;

use std::rc::Rc;

use corelog_runtime::Stream;

use crate::authentication::Session;
use crate::connection_limit::ConnectionSlot;
use crate::counters::Counter;
use crate::shard::Shard;

/// Serves a connection until it closes. `node` is the virtual node that the client connected to, if
/// the listener advertises several per broker.
pub async fn serve(
    shard: &Rc<Shard>,
    stream: Stream,
    node: Option<u16>,
    slot: &ConnectionSlot,
    session: &Rc<Session>,
) {
    let peer = stream.peer_address();
    let _reset = ResetAtExit {
        shard,
        stream: stream.clone(),
    };
    let close_reason = connection::serve(shard, stream, node, slot, session).await;
    if let Some(reason) = close_reason.metric_reason() {
        shard
            .counters
            .increment(Counter::KafkaConnectionError(reason));
    }
    if let Some(api_key) = close_reason.unsupported_api_key() {
        let label = u8::try_from(api_key).ok().filter(|key| *key < 128);
        shard.counters.increment(Counter::KafkaUnsupported(label));
        tracing::warn!(%peer, api_key, reason = %close_reason, "unsupported Kafka request; closing the connection (see docs/kafka.md)");
    }
    tracing::debug!(%peer, %close_reason, "Kafka connection closed");
}

/// Resets a connection that ends because the broker exits.
///
/// franz-go does not read from an idle connection, so it misses a FIN. When a leader returns to the restarted broker, it writes a
/// request there, loses it and backs off for 250 ms. After a reset the write itself fails, and it reconnects at once.
struct ResetAtExit<'a> {
    shard: &'a Shard,
    stream: Stream,
}

impl Drop for ResetAtExit<'_> {
    fn drop(&mut self) {
        if self.shard.is_stopping() {
            self.stream.abort_if_delivered();
        }
    }
}
