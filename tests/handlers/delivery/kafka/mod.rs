//! Share groups on the Kafka wire, as specified in `docs/kafka.md`.

mod conformance;
mod sessions;
mod settings;
mod suspects;
