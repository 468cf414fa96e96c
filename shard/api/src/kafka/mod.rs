//! What the Kafka handlers of all subjects use. `server/kafka/` serves the connections and calls the handlers.

pub mod call;
pub mod client_library;
pub mod refresh;
pub mod response_memory;
pub mod throttle;
