//! Locks over several independent groups of nodes, on top of `quorlock-driver`.
//!
//! - [`Shards`] spreads keys over several clients with nodes of their own. If one group of nodes is down, the keys of the others
//!   can still be locked.
//! - [`MultiRequest`] acquires locks of several clients together: all or none.
//! - [`Semaphore`] is a lock that several callers can hold at the same time.
//! - [`lock_across`] locks keys in different hash slots of a Redis Cluster.
//!
//! For several keys in one group of nodes, use [`Client::lock_all`](quorlock_driver::Client::lock_all).

mod all_or_nothing;
mod callers;
mod guard;
mod placement;
mod request;
mod semaphore;
mod shards;

pub use all_or_nothing::{AllOrNothing, PartStep, Refused};
pub use guard::{MultiGuard, MultiLostFuture, MultiRelease, Part};
pub use placement::{Placement, PlacementError};
pub use request::{MultiRequest, lock_across};
pub use semaphore::{Semaphore, permit_keys};
pub use shards::{Shards, ShardsError};
