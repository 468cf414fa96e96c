//! What `corelog export` and `corelog apply` need besides the operations of the other subjects.

pub mod service;
pub mod http;
