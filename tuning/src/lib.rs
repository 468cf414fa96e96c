//! What brokers and tools know about a machine: probing, CPU placement, host settings and the
//! calibration file. Also the records and latency histograms of all workloads.
//!
//! Every build of `corelog` includes this crate. Code that only `corelog-bench` needs belongs in `corelog-analysis`.

pub mod apply;
pub mod bounds;
pub mod calibration;
pub mod calibration_file;
pub mod host;
pub mod latency;
pub mod probe;
pub mod quantity;
pub mod sysfs;
pub mod workload;

pub use latency::Latencies;
