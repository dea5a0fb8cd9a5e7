//! Tests the core through its interface. The tests choose all replies and times. They form one binary, because that links faster.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "tests fail by panicking"
)]

mod acquiring;
mod client;
mod cluster;
mod cluster_recovery;
mod commands;
mod configuring;
mod connections;
mod fairness;
mod fencing;
mod guarding;
mod holding;
mod inspecting;
mod node_recovery;
mod releasing;
mod replicas;
mod several;
mod support;
mod waiting;
