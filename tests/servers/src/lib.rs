//! The harness of the tests on real servers: server processes, a proxy that causes faults, and records of who held which lock.
//!
//! | module | what it is for |
//! |---|---|
//! | [`mod@conformance`] | the tests that every adapter of the driver must pass |
//! | [`connection`] | a blocking RESP client, to look at a server without the product |
//! | [`deployment`] | the restart check and the longest lease that all clients of a test share |
//! | [`history`] | who held which lock at which time, and checks that no two holders overlap and that tokens rise |
//! | [`ports`] | free ports that no other test uses |
//! | [`proxy`] | a TCP proxy that delays, holds, drops or cuts connections |
//! | [`repository`] | where the repository and its build products are, and the names of all tests |
//! | [`safety`] | checks that a second try of a test can't undo |
//! | [`servers`] | Redis and Valkey processes on free ports |
//! | [`skew`] | controls the wall clock of a server |
//! | [`stats`] | medians |
//! | [`turn`] | runs tests that measure time one after the other |
//!
//! No module needs an async runtime. If the harness itself fails, it panics with the log of the server.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::missing_panics_doc,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a harness that can't go on fails the test with clear words; no caller handles it"
)]

pub mod certificates;
pub mod conformance;
pub mod connection;
pub mod deployment;
pub mod history;
pub mod ports;
pub mod proxy;
pub mod repository;
pub mod safety;
pub mod servers;
pub mod skew;
pub mod stats;
pub mod turn;

/// Makes a named pipe. A program that reads it blocks until the test writes to it.
///
/// # Panics
/// `mkfifo` has failed.
pub fn make_pipe(path: &std::path::Path) {
    let made = std::process::Command::new("mkfifo").arg(path).status();
    assert!(made.is_ok_and(|it| it.success()), "{}", path.display());
}
