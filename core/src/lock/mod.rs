//! One lock, in its three phases. Each phase is a type.
//!
//! ```text
//! Acquisition ──> Lease ──> PendingRelease
//!      └─── a lost round ──────┘
//! ```
//!
//! Each of them makes its own decisions. It knows no other locks and no connections, and gets everything else as an argument.

pub(crate) mod acquire;
mod adoption;
mod backlog;
pub(crate) mod contention;
pub(crate) mod context;
mod counters;
mod deleted_key;
mod failure;
pub(crate) mod fairness;
mod history;
pub(crate) mod lease;
mod next_owner;
pub(crate) mod release;
mod repeated_failures;
pub(crate) mod round;
mod slow_waiter;
mod split_vote;
mod wait;
