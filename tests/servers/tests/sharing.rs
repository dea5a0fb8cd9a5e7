//! Jobs that are done once, one leader at a time, and a few holders of a semaphore.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::assert_matches;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::sync::Arc;
use std::thread;
use std::time::{Instant, SystemTime};

use futures_lite::future::block_on;
use quorlock_core::{ClientId, CommandError, Owner, StoredLock, Ttl};
use quorlock_driver::{
    AcquireError, Client, Guard, Holder, Job, JobRun, JobTurn, LockStatus, Replication, Ticket,
};
use quorlock_groups::Semaphore;
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::deployed;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::safety::assert_safe;
use quorlock_tests::servers::{Fleet, Server, calls};
use quorlock_tests::{ports, turn};
use quorlock_tokio::{Builder, TokioRuntime};

fn client(fleet: &Fleet) -> Client {
    let builder = deployed(quorlock_tokio::builder());
    builder.nodes(fleet.urls()).unwrap().build().unwrap()
}

/// A client whose last node is `millis` ms away in each direction. So that node connects after the others.
fn client_with_a_far_node(fleet: &Fleet, millis: u64) -> (Client, Proxy) {
    let last = fleet.len() - 1;
    let proxy = Proxy::start(fleet[last].address());
    proxy.switch_both(Link::Delay(Duration::from_millis(millis)));
    let mut urls = fleet.urls();
    urls[last] = proxy.url();
    let builder = deployed(quorlock_tokio::builder());
    (builder.nodes(urls).unwrap().build().unwrap(), proxy)
}

/// Waits until all nodes have the key of this guard.
fn wait_for_all_nodes(fleet: &Fleet, guard: &Guard) {
    let deadline = Instant::now() + Duration::from_secs(5);
    let (key, owner) = (str::from_utf8(guard.key()).unwrap(), guard.owner().text());
    for server in fleet.iter() {
        while Connection::to(server)
            .call(&["GET", key])
            .value()
            .as_bytes()
            != Some(&owner)
        {
            assert!(
                Instant::now() < deadline,
                "{} does not get the key",
                server.url()
            );
            thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Counts the present holders, and their highest number.
#[derive(Default)]
struct Room {
    inside: AtomicUsize,
    most: AtomicUsize,
}

impl Room {
    fn visit(&self, stay: impl FnOnce()) {
        let inside = self.inside.fetch_add(1, Ordering::SeqCst) + 1;
        self.most.fetch_max(inside, Ordering::SeqCst);
        stay();
        self.inside.fetch_sub(1, Ordering::SeqCst);
    }

    /// Checks that the room was full at some time, and never more than that.
    fn assert_most(self, places: usize) {
        let most = self.most.into_inner();
        assert_safe(most <= places, format_args!("{most} in {places} places"));
        assert_eq!(most, places);
    }
}

/// This test has one client. The test `ticks` of the command line has five hosts.
#[test]
fn a_job_that_failed_is_tried_by_the_next_host() {
    let fleet = Fleet::start(3);
    let client = client(&fleet);
    let job = || client.job("job").at_least(Duration::from_mins(1));
    let run = |result: Result<u8, u8>| block_on(job().run(async { result })).unwrap();
    assert_eq!(run(Err(1)), JobRun::Failed(1));
    assert_eq!(run(Ok(2)), JobRun::Done(2));
    let JobRun::DoneElsewhere(again) = run(Ok(3)) else {
        panic!("it ran twice")
    };
    assert!(again > Duration::from_secs(50) && again <= Duration::from_mins(1));
    // a server can't keep a mark for a year
    let yearly = client.job("job").at_least(Duration::from_hours(365 * 24));
    let refused = block_on(yearly.run(async { Ok::<_, u8>(4) })).unwrap_err();
    assert!(refused.to_string().contains("too long"), "{refused}");
}

#[test]
fn a_job_with_an_interval_needs_a_single_key() {
    let fleet = Fleet::start(1);
    let job = Job::new(client(&fleet).lock_all(["a", "b"])).every(Duration::from_hours(1));
    let refused = block_on(job.run(async { Ok::<_, u8>(1) })).unwrap_err();
    assert!(refused.to_string().contains("lock one key"), "{refused}");
}

#[test]
fn a_waiting_host_starts_after_the_holder_of_a_deleted_key_was_told() {
    let fleet = Fleet::start(1);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let job = client(&fleet).job("job").every(Duration::from_hours(1));
    thread::scope(|scope| {
        let turn = scope.spawn(|| block_on(job.acquire_within(Duration::from_mins(1))));
        thread::sleep(Duration::from_millis(800));
        Connection::to(&fleet[0]).call(&["DEL", "job"]);
        assert_matches!(turn.join().unwrap(), Ok(JobTurn::Mine(_)));
        assert!(!holder.is_held());
    });
}

/// The waiter finds the key missing after 4 s at most, and then gives the holder more than 5 s to notice that.
#[test]
fn a_waiter_that_gives_up_reports_a_deleted_key() {
    let fleet = Fleet::start(3);
    let _holder = block_on(client(&fleet).lock("job").auto_extend(false).acquire()).unwrap();
    let waiter = client(&fleet).lock("job");
    thread::scope(|scope| {
        let refused = scope.spawn(|| block_on(waiter.acquire_within(Duration::from_secs(5))));
        thread::sleep(Duration::from_millis(800));
        for server in fleet.iter() {
            Connection::to(server).call(&["DEL", "job"]);
        }
        let refused = refused.join().unwrap().unwrap_err();
        let AcquireError::Contended {
            free_in: Some(free_in),
            ..
        } = refused
        else {
            panic!("{refused}")
        };
        assert!(free_in < Duration::from_secs(6), "{refused}");
        assert!(refused.to_string().contains("was deleted"), "{refused}");
    });
}

/// The waiter has seen a lease of 10 s. It must neither wait for that, nor take the expired key for a deleted one.
#[test]
fn a_waiter_gets_the_lock_when_a_short_mark_ends() {
    let fleet = Fleet::start(3);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let waiter = client(&fleet).lock("job");
    thread::scope(|scope| {
        let granted = scope.spawn(|| block_on(waiter.acquire_within(Duration::from_secs(5))));
        thread::sleep(Duration::from_millis(500));
        let (finished, mark) = (Instant::now(), Duration::from_millis(300));
        block_on(holder.finish(mark));
        let _guard = granted.join().unwrap().unwrap();
        assert!(finished.elapsed() >= mark * 9 / 10);
    });
}

#[test]
fn a_waiter_gets_the_lock_when_the_short_lease_of_an_adoption_ends() {
    let fleet = Fleet::start(1);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let waiter = client(&fleet).lock("job");
    thread::scope(|scope| {
        let granted = scope.spawn(|| block_on(waiter.acquire_within(Duration::from_secs(5))));
        thread::sleep(Duration::from_millis(500));
        let adoption = client(&fleet).lock("job").ticket(&holder.detach().unwrap());
        let adoption = adoption.ttl(Duration::from_secs(1)).auto_extend(false);
        let adopted = block_on(adoption.acquire()).unwrap();
        let _guard = granted.join().unwrap().unwrap();
        assert!(!adopted.is_held());
    });
}

#[test]
fn an_adoption_reaches_a_node_that_connects_late() {
    let fleet = Fleet::start(3);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    wait_for_all_nodes(&fleet, &holder);
    let (worker, _proxy) = client_with_a_far_node(&fleet, 20);
    let adopted = block_on(worker.adopt(&holder.detach().unwrap())).unwrap();
    wait_for_all_nodes(&fleet, &adopted);
}

#[test]
fn a_ticket_says_when_its_lock_ends() {
    let fleet = Fleet::start(1);
    let lease = Duration::from_secs(8);
    let holder = block_on(client(&fleet).lock("job").ttl(lease).acquire()).unwrap();
    let ticket: Ticket = holder.detach().unwrap().to_string().parse().unwrap();
    let left = ticket.ends().duration_since(SystemTime::now()).unwrap();
    assert!(lease / 2 < left && left < lease, "{left:?}");
}

/// Three nodes, and a ticket whose key is missing on the first one. So a worker needs both of the others.
fn ticket_without_first_node() -> (Fleet, Ticket) {
    let fleet = Fleet::start(3);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    wait_for_all_nodes(&fleet, &holder);
    let ticket = holder.detach().unwrap();
    Connection::to(&fleet[0]).call(&["DEL", "job"]);
    (fleet, ticket)
}

#[test]
fn a_single_try_with_a_ticket_waits_for_a_slow_node() {
    let (fleet, ticket) = ticket_without_first_node();
    let (worker, _proxy) = client_with_a_far_node(&fleet, 40);
    let _adopted = block_on(worker.lock("job").ticket(&ticket).try_acquire()).unwrap();
}

/// The node counts as stalled before it answers. A worker that gave up on it would do so in each round.
#[test]
fn a_worker_waits_for_a_very_slow_node_that_has_the_ticket() {
    let (fleet, ticket) = ticket_without_first_node();
    let (worker, _proxy) = client_with_a_far_node(&fleet, 600);
    let _adopted = block_on(worker.adopt(&ticket)).unwrap();
}

#[test]
fn a_single_try_with_a_ticket_does_not_wait_long_for_a_frozen_node() {
    let (fleet, ticket) = ticket_without_first_node();
    fleet[2].pause();
    let adoption = client(&fleet).lock("job").ticket(&ticket);
    let error = block_on(adoption.try_acquire()).unwrap_err();
    assert!(
        error.refusal().unwrap().waited < Duration::from_secs(3),
        "{error}"
    );
}

/// One node never got the key, and another one is frozen. The worker must not report the ticket as used.
#[test]
fn a_ticket_is_not_reported_as_used_if_a_silent_node_may_have_it() {
    let fleet = Fleet::start(3);
    fleet[2].pause();
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let ticket = holder.detach().unwrap();
    fleet[2].resume();
    fleet[0].pause();
    let worker = client(&fleet);
    let adoption = worker.lock("job").ticket(&ticket);
    let refused = block_on(adoption.acquire_within(Duration::from_millis(500))).unwrap_err();
    assert_matches!(refused, AcquireError::Unreachable { .. }, "{refused}");
    assert!(!refused.to_string().contains("another owner"), "{refused}");
    fleet[0].resume();
    let _adopted = block_on(worker.adopt(&ticket)).unwrap();
}

/// The server becomes full while the worker waits for a replica that does not exist.
#[test]
fn a_full_server_takes_a_ticket_back() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let owner = holder.owner().to_string();
    let ticket = holder.detach().unwrap();
    let mut admin = Connection::to(&fleet[0]);
    let is_detached = || {
        let stored = Connection::to(&fleet[0]).call(&["GET", "job"]);
        stored.value().as_bytes() == Some(owner.as_bytes())
    };
    let mut replication = Replication::new(1);
    replication.timeout = Duration::from_millis(900);
    let builder = deployed(quorlock_tokio::builder()).replicas(replication);
    let worker = builder.nodes(fleet.urls()).unwrap().build().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| block_on(worker.lock("job").ticket(&ticket).try_acquire()).unwrap_err());
        wait_until("the worker has the key", || !is_detached());
        admin.order(&["CONFIG", "SET", "maxmemory", "1"]);
    });
    block_on(worker.close(Duration::from_secs(5)));
    assert!(is_detached());
}

#[test]
fn a_new_client_inspects_and_unlocks_on_all_nodes() {
    let fleet = Fleet::start(3);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    wait_for_all_nodes(&fleet, &holder);
    let found = block_on(client(&fleet).inspect("job")).unwrap();
    assert_matches!(found.holder, Holder::Held { .. }, "{found:?}");
    let (operator, _proxy) = client_with_a_far_node(&fleet, 20);
    assert_eq!(
        block_on(operator.unlock("job")).unwrap().holder,
        Holder::Free
    );
    for server in fleet.iter() {
        let exists = Connection::to(server).call(&["EXISTS", "job"]);
        assert_eq!(exists.value().as_int(), Some(0));
    }
}

#[test]
fn a_holder_that_came_after_the_inspection_is_not_unlocked() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    block_on(async {
        let first = client.lock("job").acquire().await.unwrap();
        let found = client.inspect("job").await.unwrap();
        first.release().await;
        let second = client.lock("job").acquire().await.unwrap();
        let status = client.unlock_owners("job", &found).await.unwrap();
        assert_matches!(status.holder, Holder::Held { .. }, "{status:?}");
        assert_eq!(
            second.release().await.verdict,
            quorlock_driver::Verdict::Verified
        );
    });
}

/// A client gets the lock during the inspection, and only the answer of the last node shows that.
#[test]
fn a_holder_that_came_during_the_inspection_is_not_unlocked() {
    let fleet = Fleet::start(5);
    let client = client(&fleet);
    block_on(client.ready(Duration::from_secs(5))).unwrap();
    let holder = block_on(client.lock("job").acquire()).unwrap();
    wait_for_all_nodes(&fleet, &holder);
    let stored = |owner: Option<Owner>| {
        let (owner, left) = (owner.map(|it| it.to_string().into()), None);
        Ok(StoredLock { owner, left })
    };
    let (new, old, free) = (
        stored(Some(holder.owner())),
        stored(Some(DEAD)),
        stored(None),
    );
    let silent = Err(CommandError::ConnectionLost);
    for (holder, nodes) in [
        (Holder::Free, [&free, &free, &free, &free, &new]),
        (Holder::Unknown, [&old, &old, &silent, &free, &new]),
    ] {
        let nodes = nodes.map(|it| (String::new(), it.clone())).to_vec();
        let status = block_on(client.unlock_owners("job", &LockStatus { holder, nodes })).unwrap();
        assert_matches!(status.holder, Holder::Held { .. }, "{status:?}");
    }
}

/// An owner that does not renew its lock.
const DEAD: Owner = Owner::new(ClientId::from_random([1; 16]), 1);

/// Gives the lock `job` on this server to [`DEAD`]. Returns false if the key exists.
fn put_key(server: &Server) -> bool {
    let reply = Connection::to(server).call(&["SET", "job", &DEAD.to_string(), "NX"]);
    reply.value().as_bytes().is_some()
}

/// Such a key blocks the lock if one of the other nodes can't vote.
#[test]
fn unlock_deletes_a_key_that_is_left_on_one_node() {
    let fleet = Fleet::start(3);
    assert!(put_key(&fleet[0]));
    block_on(client(&fleet).unlock("job")).unwrap();
    assert_eq!(keys(&fleet[0]), Vec::<String>::new());
}

/// A distant client may have its key on one node for seconds before it gets a quorum. If `unlock` deleted that key, the client
/// would still count the vote, and a second client could get the lock too.
#[test]
fn unlock_keeps_a_lease_that_blocks_no_client() {
    let fleet = Fleet::start(5);
    Connection::to(&fleet[4]).order(&["SET", "job", "data of another program"]);
    assert!(put_key(&fleet[0]));
    Connection::to(&fleet[0]).call(&["PEXPIRE", "job", "9000"]);
    let status = block_on(client(&fleet).unlock("job")).unwrap();
    assert_eq!(status.holder, Holder::Free);
    assert_ne!(keys(&fleet[0]), Vec::<String>::new());

    // new servers are in quarantine, so now the lock is not free for a client
    let builder = quorlock_tokio::builder().nodes(fleet.urls()).unwrap();
    let operator = builder.max_ttl(Ttl::MAX).build().unwrap();
    block_on(operator.unlock("job")).unwrap();
    assert_eq!(keys(&fleet[0]), Vec::<String>::new());
}

/// The key on the last node may be the first vote of a client whose other commands arrive after the marks are deleted.
#[test]
fn unlock_of_a_mark_keeps_a_lease_that_blocks_no_client() {
    let fleet = Fleet::start(3);
    assert!(put_key(&fleet[2]));
    Connection::to(&fleet[2]).call(&["PEXPIRE", "job", "9000"]);
    let operator = client(&fleet);
    let guard = block_on(operator.lock("job").acquire()).unwrap();
    block_on(guard.finish(Duration::from_mins(1)));
    let found = block_on(operator.inspect("job")).unwrap();
    assert_matches!(found.holder, Holder::Done(_), "{found:?}");
    let status = block_on(operator.unlock_owners("job", &found)).unwrap();
    assert_eq!(status.holder, Holder::Free);
    assert_ne!(keys(&fleet[2]), Vec::<String>::new());
}

/// The operator can't reach the last node. The test repairs the first one, as the holder does after a renewal.
#[test]
fn unlock_deletes_a_key_that_the_holder_has_put_back() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    assert!(fleet.iter().all(put_key));
    let mut urls = fleet.urls();
    urls[2] = format!("redis://127.0.0.1:{}", ports::free());
    let builder = deployed(quorlock_tokio::builder());
    let operator = builder.nodes(urls).unwrap().build().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| block_on(operator.unlock("job")).unwrap());
        wait_until("the key is put back", || put_key(&fleet[0]));
    });
    assert_eq!(keys(&fleet[0]), Vec::<String>::new());
}

#[test]
fn a_host_learns_that_its_job_may_run_again() {
    let fleet = Fleet::start(3);
    let job = client(&fleet).job("job").every(Duration::from_hours(1));
    // the host waits for the nodes until its lease ends
    let job = job.ttl(Duration::from_secs(3));
    let work = async {
        fleet[0].pause();
        fleet[1].pause();
        Ok::<_, u8>(1)
    };
    assert_eq!(block_on(job.run(work)).unwrap(), JobRun::DoneUnmarked(1));
}

/// Another host may have got the lock before the work ended.
#[test]
fn a_job_is_not_marked_if_its_client_was_closed_during_the_work() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    let job = client.job("job");
    let Ok(JobTurn::Mine(guard)) = block_on(job.acquire_within(Duration::from_secs(5))) else {
        panic!("no other host has the job")
    };
    let began = client.now();
    block_on(client.close(Duration::from_secs(5)));
    let ended = block_on(job.end(guard, began, Ok::<_, u8>(1)));
    assert_eq!(ended.unwrap(), JobRun::DoneUnmarked(1));
}

#[test]
fn a_host_waits_for_its_turn_no_longer_than_it_wants() {
    let fleet = Fleet::start(3);
    let known = client(&fleet);
    block_on(known.ready(Duration::from_secs(5))).unwrap();
    fleet[0].pause();
    fleet[1].pause();
    let patience = Duration::from_secs(2);
    for client in [known, client(&fleet)] {
        let began = Instant::now();
        let job = client.job("job").every(Duration::from_hours(1));
        let refused = block_on(job.acquire_within(patience)).unwrap_err();
        let took = began.elapsed();
        println!("{took:?}: {refused}");
        assert!(took >= patience && took < patience * 2);
    }
}

#[test]
fn one_host_leads_at_a_time_and_its_token_is_the_highest() {
    let fleet = Fleet::start(3);
    let (room, tokens) = (Room::default(), std::sync::Mutex::new(Vec::new()));
    turn::at_once(0..5, |_| {
        let client = client(&fleet);
        for _ in 0..5 {
            let led = client.lead("scheduler", |term| {
                tokens.lock().unwrap().push(term.token.unwrap());
                async { room.visit(|| thread::sleep(Duration::from_millis(5))) }
            });
            block_on(led).unwrap();
        }
    });
    room.assert_most(1);
    let tokens = tokens.into_inner().unwrap();
    assert_eq!(tokens.len(), 25);
    let have_risen = tokens.is_sorted_by(|one, next| one < next);
    assert_safe(have_risen, format_args!("{tokens:?}"));
}

#[test]
fn a_leader_that_has_lost_its_lock_stops_and_leads_again() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    let terms = AtomicUsize::new(0);
    let led = client.lead("scheduler", |_| {
        let term = terms.fetch_add(1, Ordering::SeqCst);
        async move {
            if term == 0 {
                core::future::pending::<()>().await;
            }
        }
    });
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_millis(300));
            fleet[0].restart_empty();
        });
        block_on(led).unwrap();
    });
    assert_eq!(terms.into_inner(), 2);
}

/// One of three nodes is frozen. All four permits are in use again and again, and no caller is passed over for long.
#[test]
fn never_more_than_four_of_fifty_hold_a_permit() {
    const GRANTS: usize = 600;
    let fleet = Fleet::start(3);
    let clients: Vec<Client> = (0..50).map(|_| client(&fleet)).collect();
    for client in &clients {
        block_on(client.ready(Duration::from_secs(5))).unwrap();
    }
    fleet[2].pause();
    let (room, grants) = (Room::default(), AtomicUsize::new(0));
    let granted = || grants.load(Ordering::SeqCst);
    // the most permits that others got during one wait
    let longest = AtomicUsize::new(0);
    let work = |client| {
        let gpus = Semaphore::new(client, "gpu", 4);
        while let asked @ ..GRANTS = granted() {
            let _permit = block_on(gpus.acquire()).unwrap();
            room.visit(|| {
                let number = grants.fetch_add(1, Ordering::SeqCst);
                longest.fetch_max(number - asked, Ordering::SeqCst);
                // a holder stays until three more have come, so the test only ends if no permit stays unused
                let deadline = Instant::now() + Duration::from_mins(1);
                while granted() < GRANTS.min(number + 4) {
                    assert!(Instant::now() < deadline, "a permit stays unused");
                    thread::sleep(Duration::from_millis(1));
                }
                // all permits are held; this pause would let a fifth holder in, if the semaphore allowed it
                thread::sleep(Duration::from_millis(10));
            });
        }
    };
    turn::at_once(&clients, work);
    room.assert_most(4);
    // The permits take turns. So even the last of all callers in one queue gets its permit after four grants for each caller.
    let longest = longest.into_inner();
    println!("the longest wait took {longest} grants");
    assert!(longest <= 4 * clients.len());
}

/// A second permit, taken for a moment, would cost twice as much and could refuse the single try of another caller.
#[test]
fn a_caller_takes_only_one_of_the_free_permits() {
    let fleet = Fleet::start(1);
    let gpus = Semaphore::new(&client(&fleet), "gpu", 8);
    block_on(block_on(gpus.acquire()).unwrap().release());
    let before = calls(&fleet[0], "set");
    for _ in 0..20 {
        block_on(block_on(gpus.acquire()).unwrap().release());
    }
    assert_eq!(calls(&fleet[0], "set") - before, 20);
}

/// A request that waits behind a slow try of the same caller has asked no node. Its error must not hide the outage.
#[test]
fn the_error_of_a_semaphore_names_frozen_nodes() {
    let fleet = Fleet::start(1);
    fleet[0].pause();
    for (permits, millis) in [(1, 300), (1, 1_200), (2, 1_200)] {
        let gpus = Semaphore::new(&client(&fleet), "gpu", permits);
        let refused = block_on(gpus.acquire_within(Duration::from_millis(millis))).unwrap_err();
        let is_outage = matches!(refused, AcquireError::Unreachable { .. });
        assert!(is_outage, "{permits} in {millis} ms: {refused}");
    }
}

#[test]
fn a_free_permit_is_found_at_once() {
    let fleet = Fleet::start(3);
    let gpus = Semaphore::new(&client(&fleet), "gpu", 16);
    let began = Instant::now();
    let mut held: Vec<_> = (0..16).map(|_| block_on(gpus.acquire()).unwrap()).collect();
    // a caller waits for all permits only after 7.5 s
    assert!(began.elapsed() < Duration::from_secs(2));
    let refused = block_on(gpus.acquire_within(Duration::ZERO)).unwrap_err();
    assert_matches!(refused, AcquireError::Contended { .. }, "{refused}");
    thread::scope(|scope| {
        // by then the caller waits for one permit, which is probably not this one
        scope.spawn(|| {
            thread::sleep(Duration::from_millis(300));
            drop(held.pop());
        });
        let _guard = block_on(gpus.acquire_within(Duration::from_secs(4))).unwrap();
    });
}

/// An application uses these names for something else.
#[test]
fn permits_that_are_refused_for_good_do_not_stop_the_others() {
    let fleet = Fleet::start(1);
    for number in 0..3 {
        Connection::to(&fleet[0]).call(&["LPUSH", &format!("gpu#{number}"), "frame"]);
    }
    let gpus = Semaphore::new(&client(&fleet), "gpu", 4);
    for patience in [Duration::ZERO, Duration::from_secs(5)] {
        let guard = block_on(gpus.acquire_within(patience)).unwrap();
        assert_eq!(guard.key(), "gpu#3");
        block_on(guard.release());
    }
}

#[test]
fn a_permit_of_frozen_nodes_is_refused_in_time() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    block_on(client.ready(Duration::from_secs(5))).unwrap();
    fleet[0].pause();
    let gpus = Semaphore::new(&client, "gpu", 4);
    let began = Instant::now();
    block_on(gpus.acquire_within(Duration::from_millis(500))).unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(1));
    fleet[0].resume();
}

#[test]
fn a_permit_waits_for_nodes_that_do_not_vote_yet() {
    let fleet = Fleet::start(3);
    let client = client(&fleet);
    fleet.iter().for_each(Server::kill);
    let gpus = Semaphore::new(&client, "gpu", 4);
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_millis(200));
            fleet.iter().for_each(Server::restart);
        });
        let _guard = block_on(gpus.acquire_within(Duration::from_secs(20))).unwrap();
    });
}

/// A semaphore begins with a random permit, so there are several tries.
#[test]
fn a_frozen_shard_does_not_hide_the_permits_of_another_one() {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    fleets[0][0].pause();
    for round in 0..10 {
        let clients = fleets.each_ref().map(client);
        let permit = |number: usize| clients[number / 3].lock(format!("gpu{round}#{number}"));
        let gpus = Semaphore::over((0..4).map(permit));
        let permit = block_on(gpus.acquire_within(Duration::from_millis(900))).unwrap();
        assert!(permit.key().ends_with(b"#3"));
    }
}

#[test]
fn the_error_of_a_semaphore_has_the_whole_time_of_waiting() {
    let fleet = Fleet::start(1);
    let gpus = Semaphore::new(&client(&fleet), "gpu", 2);
    let _permits = [(); 2].map(|()| block_on(gpus.acquire()).unwrap());
    let patience = Duration::from_millis(700);
    let refused = block_on(gpus.acquire_within(patience)).unwrap_err();
    assert!(refused.refusal().unwrap().waited >= patience, "{refused}");
}

/// Two tries at once would take two permits for a moment.
#[test]
fn a_waiter_far_from_its_nodes_tries_one_permit_at_a_time() {
    let fleet = Fleet::start(1);
    let (client, _proxy) = client_with_a_far_node(&fleet, 80);
    let gpus = Semaphore::new(&client, "gpu", 16);
    let _permit = block_on(gpus.acquire()).unwrap();
    // one try, and the one or two permits that it has waited for
    let taken = calls(&fleet[0], "set");
    assert!(taken <= 3, "{taken}");
}

/// A caller may pass the rest of its own timeout, which can be almost zero.
#[test]
fn a_permit_of_frozen_nodes_is_refused_at_once_if_the_time_is_nearly_over() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    block_on(client.ready(Duration::from_secs(5))).unwrap();
    fleet[0].pause();
    let gpus = Semaphore::new(&client, "gpu", 4);
    let began = Instant::now();
    block_on(gpus.acquire_within(Duration::from_nanos(1))).unwrap_err();
    let took = began.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// A semaphore begins with a random permit, so there are several tries.
#[test]
fn a_single_try_is_not_refused_for_good_if_a_permit_is_only_held() {
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).call(&["LPUSH", "gpu#0", "frame"]);
    let client = client(&fleet);
    let gpus = || Semaphore::new(&client, "gpu", 2);
    let _permit = block_on(gpus().acquire()).unwrap();
    for _ in 0..20 {
        let refused = block_on(gpus().acquire_within(Duration::ZERO)).unwrap_err();
        assert!(!refused.is_final(), "{refused}");
    }
}

#[test]
fn a_semaphore_outlives_the_runtime_of_its_first_permit() {
    let fleet = Fleet::start(1);
    let tokio = tokio::runtime::Runtime::new().unwrap();
    let runtime = TokioRuntime::with_handle(tokio.handle().clone());
    let builder = deployed(Builder::new(move || Ok(Arc::new(runtime))));
    let first = builder.nodes(fleet.urls()).unwrap().build().unwrap();
    let (second, holder) = (client(&fleet), client(&fleet));
    let held = ["gpu#0", "gpu#1"].map(|key| block_on(holder.lock(key).acquire()).unwrap());
    let gpus = Semaphore::over([first.lock("gpu#0"), second.lock("gpu#1")]);
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_millis(200));
            drop(tokio);
            thread::sleep(Duration::from_millis(800));
            drop(held);
        });
        assert_eq!(block_on(gpus.acquire()).unwrap().key(), "gpu#1");
    });
    block_on(second.close(Duration::from_secs(1)));
    let refused = block_on(gpus.acquire()).unwrap_err();
    assert_matches!(refused, AcquireError::Closed, "{refused}");
}

#[test]
fn a_job_with_a_used_ticket_fails_at_once() {
    let (fleet, ticket) = ticket_without_first_node();
    let worker = client(&fleet);
    let _adopted = block_on(worker.adopt(&ticket)).unwrap();
    let job = Job::new(worker.lock("job").ticket(&ticket));
    let patience = Duration::from_secs(5);
    let refused = block_on(job.acquire_within(patience)).unwrap_err();
    assert!(refused.refusal().unwrap().waited < patience, "{refused}");
}

/// To an acquire, the mark looks like a job that is still running.
#[test]
fn a_host_that_may_not_read_the_mark_of_a_job_does_not_wait_for_it() {
    let fleet = Fleet::start(3);
    let job = || client(&fleet).job("job").every(Duration::from_hours(1));
    let forbid = |server| Connection::to(server).order(&["ACL", "SETUSER", "default", "-eval"]);
    let holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    wait_for_all_nodes(&fleet, &holder);
    forbid(&fleet[0]);
    let refused = block_on(job().acquire_within(Duration::from_millis(300))).unwrap_err();
    assert!(!refused.is_final(), "two nodes are enough: {refused}");
    block_on(holder.finish(Duration::from_hours(1)));
    forbid(&fleet[1]);
    let refused = block_on(job().acquire_within(Duration::from_secs(5))).unwrap_err();
    assert!(refused.is_final(), "{refused}");
    assert!(refused.to_string().contains("NOPERM"), "{refused}");
}

/// The mark is written by `EVALSHA`, and read by `EVAL`.
#[test]
fn a_host_that_may_not_read_its_own_mark_says_so_at_once() {
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-eval"]);
    let job = client(&fleet).job("job").every(Duration::from_hours(1));
    let run = block_on(job.run(async { Ok::<_, ()>(Instant::now()) })).unwrap();
    let JobRun::DoneUnmarked(done) = run else {
        panic!("{run:?}")
    };
    assert!(done.elapsed() < Duration::from_secs(5));
}

#[test]
fn a_host_without_patience_can_wait_while_the_job_runs() {
    let fleet = Fleet::start(1);
    let _holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let span = Duration::from_millis(700);
    let job = client(&fleet).job("job").wait_while_running(span);
    let refused = block_on(job.acquire_within(Duration::ZERO)).unwrap_err();
    assert!(refused.refusal().unwrap().waited >= span, "{refused}");
}

/// While a round waits for the missing replica, its key is on the node.
#[test]
fn a_host_does_not_take_its_own_round_for_a_running_job() {
    let fleet = Fleet::start(1);
    let builder = deployed(quorlock_tokio::builder()).replicas(Replication::new(1));
    let client = builder.nodes(fleet.urls()).unwrap().build().unwrap();
    let span = Duration::from_secs(20);
    let job = client.job("job").every(span * 2).wait_while_running(span);
    let refused = block_on(job.acquire_within(span / 4)).unwrap_err();
    assert!(refused.refusal().unwrap().waited < span, "{refused}");
}

#[test]
fn a_host_that_needs_replicas_waits_while_the_job_runs() {
    let fleet = Fleet::start(1);
    let _holder = block_on(client(&fleet).lock("job").acquire()).unwrap();
    let builder = deployed(quorlock_tokio::builder()).replicas(Replication::new(1));
    let client = builder.nodes(fleet.urls()).unwrap().build().unwrap();
    let span = Duration::from_secs(3);
    let job = client.job("job").wait_while_running(span);
    let refused = block_on(job.acquire_within(span / 3)).unwrap_err();
    assert!(refused.refusal().unwrap().waited >= span, "{refused}");
}

/// Each look for the mark waits behind the `WAIT` of a try. So the looks are too far apart for this interval.
#[test]
fn a_host_in_doubt_names_the_replicas_that_are_missing() {
    let fleet = Fleet::start(1);
    let builder = deployed(quorlock_tokio::builder()).replicas(Replication::new(1));
    let client = builder.nodes(fleet.urls()).unwrap().build().unwrap();
    let job = client.job("job").every(Duration::from_secs(1));
    let refused = block_on(job.acquire_within(Duration::from_secs(3))).unwrap_err();
    assert!(refused.to_string().contains("may be done"), "{refused}");
    assert!(refused.to_string().contains("0 of 1 replicas"), "{refused}");
}

#[test]
fn a_single_try_waits_for_missing_replicas_only_once() {
    let fleet = Fleet::start(1);
    let builder = deployed(quorlock_tokio::builder()).replicas(Replication::new(1));
    let client = builder.nodes(fleet.urls()).unwrap().build().unwrap();
    let gpus = Semaphore::new(&client, "gpu", 20);
    let refused = block_on(gpus.acquire_within(Duration::ZERO)).unwrap_err();
    assert!(refused.to_string().contains("replica"), "{refused}");
    let waits = calls(&fleet[0], "wait");
    assert!(waits < 5, "{waits}");
}

/// Each try begins with the next permit.
#[test]
fn a_single_try_reports_a_held_permit_rather_than_a_shard_that_is_down() {
    let fleet = Fleet::start(1);
    let (up, down) = (client(&fleet), client(&Fleet::start(1)));
    let _permit = block_on(client(&fleet).lock("gpu#0").acquire()).unwrap();
    let gpus = Semaphore::over([up.lock("gpu#0"), down.lock("gpu#1")]);
    for _ in 0..2 {
        let refused = block_on(gpus.acquire_within(Duration::ZERO)).unwrap_err();
        assert_matches!(refused, AcquireError::Contended { .. }, "{refused}");
    }
}

/// One of the two callers begins with the permit that stays held.
#[test]
fn a_permit_has_the_whole_time_of_waiting() {
    let fleet = Fleet::start(1);
    let mut server = Connection::to(&fleet[0]);
    server.order(&["SET", "gpu#0", "another owner"]);
    let gpus = Semaphore::new(&client(&fleet), "gpu", 2);
    for _ in 0..2 {
        server.order(&["SET", "gpu#1", "another owner", "PX", "1000"]);
        let began = Instant::now();
        let permit = block_on(gpus.acquire()).unwrap();
        let missing = began.elapsed().saturating_sub(permit.grant().waited);
        assert!(missing < Duration::from_millis(400), "{missing:?}");
        block_on(permit.release());
    }
}
