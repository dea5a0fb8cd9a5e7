//! A model checker for the lock logic. It tries every order of events for two clients and three nodes.
//!
//! Each client is a real [`Locks`](quorlock_core::commands::Locks). Each node is a real (embedded)
//! [`Node`](quorlock_embedded::Node), which executes the bytes that a client would send. Only time and the links are simulated:
//! time goes in ticks of a second, and a command or reply may be in flight for any time. A paused client needs no special fault,
//! because the checker also tries orders in which a client does not read replies or look at its timers.
//!
//! | module | what it is for |
//! |---|---|
//! | `scope` | the length of a run, what the clients want, and the faults |
//! | `world`, `client`, `server` | the state |
//! | `step`, `memo` | what can happen next, and how it changes the state |
//! | `run`, `runs` | the checker ([stateright](https://github.com/stateright/stateright)), what it checks, and the table of runs |
//!
//! # What it can find, and what not
//! The checker tries every order of events within the scope of a run, but it skips orders that differ only in harmless steps. The
//! module `step` gives the reason for each kind; these reasons are arguments, and the checker does not prove them.
//!
//! For each claim, a run without a protection shows that the claim can fail. Each proof also has a list of states that it must
//! reach. The scope has no third client, no second key, no clocks that differ by parts of a tick, and nothing after the last tick;
//! the simulation has random runs with all of these. The checker compares states by a 64-bit hash. With a million states, the
//! chance that a collision hides a state is about one in forty million.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a model that can't go on fails the run with clear words; places of clients and nodes are in bounds"
)]

mod client;
mod memo;
mod run;
mod runs;
mod scope;
mod server;
mod step;
mod world;

pub use run::{Claim, Expected, Outcome, Run, Sight};
pub use runs::runs;
pub use scope::{Clocks, Faults, FreeLock, Intents, Owners, Scope, Tokens, Until, Who, Writes};
pub use step::Action;
pub use world::World;
