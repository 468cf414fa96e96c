//! Chooses the brokers and cores of replicas, and the leaders of partitions (`docs/load.md`).
//!
//! Every choice has the same three parts:
//! - [`Occupancy`] is what each broker holds: the counts in the image, the brokers' reports, and the earlier choices of the
//!   same request or pass.
//! - `constraints` rule out brokers by their state, zone, limit of replicas and free space.
//! - The cost ranks the others. It consists of penalties, such as a broker outside the tenant's pool (`replicas`,
//!   `leaders`), and then of the imbalance that the choice would leave (`imbalance`).
//!
//! Invariants:
//! 1. A choice depends only on its inputs. The lower id breaks ties.
//! 2. A pool or a leader zone never reduces the number of replicas or zones.

mod limits;
mod affinity;
mod usage;
mod imbalance;
mod occupancy;
mod cores;
mod constraints;
mod replicas;
mod leaders;
mod new_partitions;

pub use self::affinity::{
    Affinity, PoolFit, check_coordinator_zone, check_leader_zone, leaders_outside_zone,
    misplaced_replicas, source_of,
};
pub use self::constraints::{Need, Obstacle, Vacancy};
pub use self::cores::spread_over_cores;
pub use self::imbalance::{Shares, Vector, are_loads_uneven, load_gain};
pub use self::leaders::LeaderCost;
pub use self::limits::ReplicaLimits;
pub use self::new_partitions::NewPartitions;
pub use self::occupancy::{Occupancy, Scope};
pub use self::usage::{BrokerUsage, Measurements, Sizes, Usage};
