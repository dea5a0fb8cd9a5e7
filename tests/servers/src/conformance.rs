//! The tests that every adapter of the driver must pass: `quorlock_tests::conformance!` writes one test for each case.
//!
//! An adapter implements `quorlock_driver::Runtime`. To test it, implement [`Adapter`] and name it:
//!
//! ```ignore
//! struct MyRuntime;
//! impl quorlock_tests::conformance::Adapter for MyRuntime { .. }
//! quorlock_tests::conformance!(my_runtime, MyRuntime);
//! ```
//!
//! The servers are real ones, some of them behind the fault proxy. The cases poll the client's futures on the thread of the test,
//! outside of any runtime, because clients and guards must work everywhere. Only the client's task and the tasks of the crowds
//! run on the adapter's runtime.

mod bench;
mod connecting;
mod deployments;
mod guards;
mod messages;
mod shards;
mod starving;
mod waiting;

use std::sync::Arc;

use quorlock_driver::{RestartCheck, Runtime};

pub use bench::{wait_for_releases, wait_until};
pub use connecting::{
    a_silent_address_is_skipped, half_open_peer, one_byte_at_a_time, reconnects,
    refused_connection, server_is_full, unix_socket, wrong_password,
};
pub use deployments::{
    a_grant_needs_the_replica, a_slot_moves_without_errors, keys_of_several_slots,
    the_sentinels_are_followed,
};
pub use guards::{
    a_ticket_that_is_delivered_twice_is_adopted_once, a_ticket_that_is_lost_ends_with_the_lease,
    cancelled_acquire_leaves_no_key, close_reports_a_slow_node,
    close_waits_for_a_node_that_comes_back, dropped_guard_releases, dropped_runtime,
    last_handle_ends_the_task, run_returns_after_the_release,
};
pub use messages::{
    errors_quote_the_server, ready_names_the_nodes_that_do_not_vote,
    ready_tells_of_a_quarantine_at_once, work_runs_without_a_guard,
};
pub use shards::{
    a_part_lost_during_the_acquisition_is_not_held, a_shard_that_is_down_does_not_delay_the_others,
    a_shard_that_is_down_keeps_nothing_of_the_others, cancelled_over_several_shards,
    crossed_keys_of_two_shards, invalid_keys_are_refused, losing_one_part_loses_the_whole_lock,
    pairs_of_keys_on_one_group, pairs_of_keys_over_three_shards,
};
pub use starving::{
    a_flood_is_cut_off_and_the_others_go_on, a_loss_during_the_last_step_is_reported,
    a_suspend_counts_as_waiting_time, a_suspended_host_does_not_run_a_job_again,
    flood_does_not_stop_the_clock, lost_in_time_without_the_driver,
    reads_go_on_behind_a_blocked_write, replies_are_read_before_time_is_up,
    replies_are_read_when_the_reactor_stood_still, replies_are_read_when_the_runtime_stood_still,
    suspend_ends_the_lease,
};
pub use waiting::{
    crowd_on_distinct_keys, crowd_on_the_same_keys, no_request_is_overlooked,
    waiter_is_told_of_a_release, waiter_subscribes_again_on_a_new_connection,
    waiters_of_all_clients_are_served_in_order, waiters_of_one_client_take_turns,
};

/// An adapter under test: how to start and stop its runtime.
pub trait Adapter {
    /// The restart check of its clients.
    fn restart_check(&self) -> RestartCheck {
        RestartCheck::Off
    }

    /// Starts a runtime that runs in the background.
    fn start(&self) -> Box<dyn Background>;
}

/// A runtime that runs in the background.
pub trait Background {
    /// The runtime for the builder of a client.
    fn runtime(&self) -> Arc<dyn Runtime>;

    /// Ends the runtime. Returns when all its tasks are dropped.
    fn stop(self: Box<Self>);
}

/// Writes a module `$name` with one test for each case. `$adapter` creates the adapter.
#[macro_export]
macro_rules! conformance {
    ($name:ident, $adapter:expr) => {
        $crate::conformance!($name, $adapter, {
            a_flood_is_cut_off_and_the_others_go_on
            a_grant_needs_the_replica
            a_part_lost_during_the_acquisition_is_not_held
            a_shard_that_is_down_does_not_delay_the_others
            a_shard_that_is_down_keeps_nothing_of_the_others
            a_silent_address_is_skipped
            a_slot_moves_without_errors
            a_suspend_counts_as_waiting_time
            a_suspended_host_does_not_run_a_job_again
            a_ticket_that_is_delivered_twice_is_adopted_once
            a_ticket_that_is_lost_ends_with_the_lease
            cancelled_acquire_leaves_no_key
            cancelled_over_several_shards
            close_reports_a_slow_node
            close_waits_for_a_node_that_comes_back
            crossed_keys_of_two_shards
            crowd_on_distinct_keys
            crowd_on_the_same_keys
            dropped_guard_releases
            dropped_runtime
            flood_does_not_stop_the_clock
            half_open_peer
            keys_of_several_slots
            invalid_keys_are_refused
            last_handle_ends_the_task
            a_loss_during_the_last_step_is_reported
            lost_in_time_without_the_driver
            no_request_is_overlooked
            one_byte_at_a_time
            losing_one_part_loses_the_whole_lock
            pairs_of_keys_on_one_group
            pairs_of_keys_over_three_shards
            reads_go_on_behind_a_blocked_write
            ready_names_the_nodes_that_do_not_vote
            ready_tells_of_a_quarantine_at_once
            reconnects
            refused_connection
            replies_are_read_before_time_is_up
            replies_are_read_when_the_reactor_stood_still
            replies_are_read_when_the_runtime_stood_still
            run_returns_after_the_release
            server_is_full
            suspend_ends_the_lease
            the_sentinels_are_followed
            errors_quote_the_server
            unix_socket
            waiter_is_told_of_a_release
            waiter_subscribes_again_on_a_new_connection
            waiters_of_all_clients_are_served_in_order
            waiters_of_one_client_take_turns
            work_runs_without_a_guard
            wrong_password
        });
    };
    ($name:ident, $adapter:expr, { $($case:ident)* }) => {
        mod $name {
            use super::*;

            $(
                #[test]
                fn $case() {
                    let adapter = $adapter;
                    let _turn = $crate::turn::take_with(Adapter::restart_check(&adapter));
                    $crate::conformance::$case(&adapter);
                }
            )*
        }
    };
}
