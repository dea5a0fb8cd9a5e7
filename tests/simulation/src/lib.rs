//! A simulation in one thread: clients, nodes, links that delay and break, and a clock that jumps from one event to the next. A
//! [`Plan`] decides everything: the same plan gives the same run.
//!
//! Clients and nodes are the code of the product: [`quorlock_core::CoreClient`] and [`quorlock_embedded::Node`]. Only time, network
//! and faults are simulated.
//!
//! ```text
//!  seed ──> Profile ──> Plan ──> run ──> Outcome: counts, and the first violation
//!           by hand ─────┘  └──> record ──> and a Trace, to be drawn
//! ```

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::missing_panics_doc,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a harness that can't go on fails the test with clear words; no caller handles it"
)]

mod application;
mod client;
mod client_checks;
mod clock;
mod cluster;
mod ending;
mod events;
pub mod faults;
pub mod hosts;
mod inspections;
mod invariant;
mod key_checks;
mod network;
pub mod picture;
pub mod plan;
mod profile;
mod replication;
mod rounds;
pub mod scenarios;
mod server;
pub mod sweep;
mod tally;
pub mod trace;
mod trouble;
mod votes;
mod wire;
mod world;

pub use invariant::{Invariant, Violation};
pub use plan::Plan;
pub use profile::Profile;
pub use tally::{Required, Tally};
use trace::Recorder;
pub use trace::Trace;
use world::World;

use std::path::{Path, PathBuf};

use quorlock_core::ClientId;

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Counts of what happened.
    pub tally: Tally,
    /// The violation that ended the run, if there was one.
    pub violation: Option<Violation>,
}

/// Runs a plan.
#[must_use]
pub fn run(plan: &Plan) -> Outcome {
    let (tally, violation, _) = World::new(plan, None).run();
    Outcome { tally, violation }
}

/// Runs a plan and records what happens. The run is the same as without recording.
#[must_use]
pub fn record(plan: &Plan) -> (Outcome, Trace) {
    let (tally, violation, trace) = World::new(plan, Some(Recorder::new(plan))).run();
    let outcome = Outcome { tally, violation };
    (outcome, trace.unwrap_or_default())
}

/// A client id that contains this number, so that tests can recognise the client.
#[must_use]
pub const fn client_id(number: u32) -> ClientId {
    let drawn = 0x9e37_79b9_7f4a_7c15_f39c_c060 << 32;
    ClientId::from_random((drawn | number as u128).to_be_bytes())
}

/// The top of the repository.
#[must_use]
pub fn repository() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package
        .ancestors()
        .nth(2)
        .expect("two directories above")
        .to_owned()
}
