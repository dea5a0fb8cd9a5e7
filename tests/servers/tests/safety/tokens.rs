//! Fencing tokens rise with every tenure, for all clients and clocks.

use core::time::Duration;

use quorlock_core::server::{COUNTERS, counter};
use quorlock_driver::{Client, RestartCheck};
use quorlock_tests::connection::Connection;
use quorlock_tests::safety::assert_safe;
use quorlock_tests::servers::{Fleet, Options, Server};
use quorlock_tests::{on_each_make, turn};

use crate::{KEY, MAX_TTL, PATIENCE, client_of, clock, votes};

// A server does not know how many others there are, so five nodes of one kind are enough.
on_each_make!(
    tokens_rise_over_three_nodes,
    tokens_rise_over_three_nodes_with_a_clock_ahead,
    counters_catch_up_after_all_clocks_were_set_back,
);

const AN_HOUR: Duration = Duration::from_hours(1);

/// Tenures that follow each other at once, several in a millisecond. The clocks can't tell them apart, so the counters must.
const DENSE: Pace = Pace {
    tenures: 10_000,
    hold: Duration::ZERO,
};

/// Tenures in which the holder does a little work.
const USUAL: Pace = Pace {
    tenures: 2_000,
    hold: Duration::from_millis(1),
};

/// The number of tenures, and the length of each.
#[derive(Clone, Copy)]
struct Pace {
    tenures: usize,
    hold: Duration,
}

/// The nodes that each client reaches: just a quorum, so that any two clients share a node. The clock of node 0 may be ahead; the
/// first client reaches it, the last one does not.
const OF_THREE: [&[usize]; 3] = [&[0, 1], &[0, 1, 2], &[1, 2]];
const OF_FIVE: [&[usize]; 3] = [&[0, 1, 2], &[0, 1, 2, 3, 4], &[2, 3, 4]];

/// Clients with these views take turns on nodes of which one has a clock that is ahead. The restart check is off, because it
/// would exclude that node at first.
fn take_turns<const N: usize>(
    plain: &Options,
    views: [&[usize]; 3],
    ahead: Duration,
    pace: Pace,
) -> Vec<(u64, u32)> {
    let mut nodes: [Server; N] = [(); N].map(|()| Server::start_young(plain));
    let clock = clock();
    clock.forward(ahead);
    nodes[0] = Server::start_young(&clock.steer(plain.clone()));
    let shown = |node: &Server| {
        node.info("server", "server_time_usec")
            .parse::<u64>()
            .unwrap()
    };
    let apart = Duration::from_micros(shown(&nodes[0]).abs_diff(shown(&nodes[1])));
    assert!(
        apart.abs_diff(ahead) < Duration::from_secs(1),
        "clocks are {apart:?} apart"
    );
    smol::block_on(async {
        let clients = views.map(|view| client_of(&nodes, view, RestartCheck::Off));
        for (client, view) in clients.iter().zip(views) {
            votes(client, view.len()).await;
        }
        let mut held = Vec::new();
        for client in clients.iter().cycle().take(pace.tenures) {
            held.push(hold_once(client, pace.hold).await);
        }
        held
    })
}

/// The token, and the number of rounds.
async fn hold_once(client: &Client, hold: Duration) -> (u64, u32) {
    let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
    let guard = lock.acquire_within(PATIENCE).await.unwrap();
    let tenure = (guard.token().unwrap().get(), guard.grant().rounds);
    if !hold.is_zero() {
        smol::Timer::after(hold).await;
    }
    guard.release().await;
    tenure
}

/// Checks the order of the tokens. Prints and returns the percentage of tenures that took one round.
fn check<const N: usize>(
    plain: &Options,
    views: [&[usize]; 3],
    ahead: Duration,
    pace: Pace,
) -> usize {
    let _turn = turn::take();
    let held = take_turns::<N>(plain, views, ahead, pace);
    for pair in held.windows(2) {
        let ((before, _), (after, _)) = (pair[0], pair[1]);
        assert_safe(before < after, format_args!("{after} follows {before}"));
    }
    let once = held.iter().filter(|(_, rounds)| *rounds == 1).count();
    let tenures = held.len();
    println!("{N} nodes, one clock ahead by {ahead:?}: {once} of {tenures} tenures in one round");
    100 * once / tenures
}

fn tokens_rise_over_three_nodes(plain: &Options) {
    assert!(check::<3>(plain, OF_THREE, Duration::ZERO, USUAL) > 95);
}

#[test]
fn tokens_rise_over_five_nodes() {
    assert!(check::<5>(&Options::new(), OF_FIVE, Duration::ZERO, USUAL) > 95);
}

fn tokens_rise_over_three_nodes_with_a_clock_ahead(plain: &Options) {
    check::<3>(plain, OF_THREE, AN_HOUR, DENSE);
}

#[test]
fn tokens_rise_over_five_nodes_with_a_clock_ahead() {
    check::<5>(&Options::new(), OF_FIVE, AN_HOUR, DENSE);
}

/// While the clocks were ahead, each node has missed other rounds. So no two nodes accept the same token at first.
fn counters_catch_up_after_all_clocks_were_set_back(plain: &Options) {
    let nodes = Fleet::start_young(3, plain);
    let client_with = |view: &[usize]| {
        let client = client_of(&nodes[..], view, RestartCheck::Off);
        smol::block_on(votes(&client, view.len()));
        client
    };
    let token_of = |client: &Client| smol::block_on(hold_once(client, Duration::ZERO)).0;
    let client = client_with(&[0, 1, 2]);
    let mut highest = token_of(&client);
    let counter = counter(KEY.as_bytes());
    for node in &nodes[1..] {
        highest += u64::try_from(AN_HOUR.as_micros()).unwrap();
        let score = highest.to_string();
        Connection::to(node).call(&[b"ZADD", COUNTERS, score.as_bytes(), &counter]);
    }
    let token = token_of(&client);
    // only one node has the highest counter, so the others do not follow it
    let second = highest - u64::try_from(AN_HOUR.as_micros()).unwrap();
    assert!((second + 1..highest).contains(&token), "{token}");
    // the first node has caught up, so it votes with the second one again
    assert!(token_of(&client_with(&[0, 1])) > token);
}
