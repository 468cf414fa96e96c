//! The path of a healthy message: it is admitted to the window, leased and settled.

pub mod admission;
pub mod selection;
pub mod settlement;
