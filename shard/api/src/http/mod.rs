//! What the HTTP handlers of all subjects use. `server/http/` serves the connections and calls the handlers.

pub mod body;
pub mod context;
