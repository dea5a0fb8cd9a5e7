//! Tests the `quorlock` command on real servers. Some tests measure time, so most tests take turns; see `turn::take`.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests fail by panicking"
)]

mod arm;
mod bad_input;
mod cluster;
mod contended;
mod counter;
mod exits;
mod fair;
mod guard;
mod jobs;
mod lost;
mod next_holder;
mod observed;
mod outlive;
mod output;
mod passing_on;
mod released;
mod sentinel;
mod services;
mod several;
mod shards;
mod starting;
mod status;
mod support;
mod terminal;
mod ticks;
mod tls;
mod token;
