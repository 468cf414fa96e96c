//! Retries and dead-letters the messages that have failed, and isolates those that crash workers.

pub mod retries;
mod reservation_round;
pub mod isolation;

pub use reservation_round::RESERVATION_SENDER;
