//! Jobs, leaders, semaphores and tickets in programs without async.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::assert_matches;
use core::cell::Cell;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use quorlock_blocking::{
    AcquireError, BlockingClient, BlockingGuard, Builder, Holder, JobRun, LostCause, RunError,
    TokioRuntime, builder,
};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::deployed;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;
use tokio::task::coop;

fn client(fleet: &Fleet) -> BlockingClient {
    let builder = deployed(builder()).nodes(fleet.urls()).unwrap();
    builder.build().unwrap().into()
}

/// Closes a client, and checks that it has left no key.
fn close(client: &BlockingClient, fleet: &Fleet) {
    client.close(Duration::from_secs(5));
    for server in fleet.iter() {
        assert_eq!(keys(server), [""; 0]);
    }
}

/// Takes the lock away from a guard, and waits until the guard knows.
fn lose(client: &BlockingClient, guard: &BlockingGuard) {
    client.unlock(guard.key()).unwrap();
    assert!(guard.lost_within(Duration::MAX).is_some());
}

#[test]
fn a_lock_of_several_keys_is_extended_and_keeps_another_client_out() {
    let long = Duration::from_secs(30);
    let fleet = Fleet::start(3);
    let (holder, other) = (client(&fleet), client(&fleet));
    other.ready(long).unwrap();
    let request = holder.lock_all(["a", "b"]).ttl(long / 5);
    let guard = request.acquire_within(long).unwrap();
    assert!(guard.extend(long).unwrap() > Instant::now() + long / 2);
    let status = other.inspect("b").unwrap();
    assert_matches!(
        status.holder,
        Holder::Held { left, .. } if left > Some(long / 2),
        "{status:?}"
    );
    let error = other.lock("b").try_acquire().unwrap_err();
    assert_matches!(error, AcquireError::Contended { .. }, "{error}");
    guard.release();
    other.lock("b").acquire_within(long).unwrap().release();
    holder.close(long);
    close(&other, &fleet);
}

/// When a thread ends, the thread-local values of libraries may be destroyed before ours.
#[test]
fn the_destructor_of_a_thread_local_value_may_release_and_close() {
    struct Held(BlockingClient, Option<BlockingGuard>);
    impl Drop for Held {
        fn drop(&mut self) {
            assert_eq!(self.1.take().unwrap().release().lost, None);
            self.0.close(Duration::from_secs(5));
        }
    }
    thread_local!(static HELD: Cell<Option<Held>> = const { Cell::new(None) });
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    let hold = move || {
        // values are destroyed in the reverse order of their first use
        HELD.take();
        let guard = client.lock("key").acquire().unwrap();
        HELD.set(Some(Held(client, Some(guard))));
    };
    thread::spawn(hold).join().unwrap();
    assert!(fleet.iter().all(|server| keys(server).is_empty()));
}

/// The holder works on while another thread closes the client, and another client gets the lock.
#[test]
fn a_release_says_that_the_client_was_closed_during_the_work() {
    let fleet = Fleet::start(1);
    let (client, other) = (client(&fleet), client(&fleet));
    let guard = client.lock("key").acquire().unwrap();
    client.close(Duration::from_secs(5));
    let _next = other.lock("key").acquire().unwrap();
    let cause = guard.release().lost.map(|lost| lost.cause);
    assert_eq!(cause, Some(LostCause::Closed));
}

#[test]
fn a_ticket_is_adopted_once() {
    let fleet = Fleet::start(3);
    let (web, worker) = (client(&fleet), client(&fleet));
    let guard = web.lock("invoice").try_acquire().unwrap();
    let token = guard.token();
    let ticket = guard.detach().unwrap().to_string().parse().unwrap();
    let adopted = worker.adopt(&ticket).unwrap();
    assert!(adopted.is_held() && adopted.token() > token);
    let again = web.adopt(&ticket).unwrap_err();
    assert_matches!(again, AcquireError::Contended { .. }, "{again}");
    adopted.release();
    close(&worker, &fleet);
}

#[test]
fn a_job_that_failed_or_lost_its_lock_is_not_done() {
    let fleet = Fleet::start(3);
    let client = client(&fleet);
    let job = || {
        let job = client.job("job").every(Duration::from_mins(2));
        job.ttl(Duration::from_secs(1))
    };
    assert_eq!(job().run(|_| Err::<(), _>(1)).unwrap(), JobRun::Failed(1));
    let lost = job().run(|guard| {
        lose(&client, guard);
        Ok::<_, u8>(2)
    });
    assert_matches!(lost, Err(RunError::Lost(_)));
    assert_eq!(job().run(|_| Ok::<_, u8>(3)).unwrap(), JobRun::Done(3));
    let JobRun::DoneElsewhere(again) = job().run(|_| Ok::<_, u8>(4)).unwrap() else {
        panic!("it ran twice")
    };
    assert!(again > Duration::from_secs(50) && again <= Duration::from_mins(1));
    let other = client.job("other").every(Duration::from_mins(2));
    let forgotten = other.ttl(Duration::from_secs(3)).run(|_| {
        fleet.iter().for_each(Server::pause);
        Ok::<_, u8>(5)
    });
    assert_eq!(forgotten.unwrap(), JobRun::DoneUnmarked(5));
}

#[test]
fn a_leader_that_has_lost_its_lock_leads_again() {
    let fleet = Fleet::start(3);
    let client = client(&fleet);
    let mut terms = 0;
    let led = client.lead("scheduler", |guard| {
        terms += 1;
        if terms == 1 {
            lose(&client, guard);
        }
        terms
    });
    assert_eq!(led.unwrap(), 2);
    close(&client, &fleet);
}

/// A leader that wants to end must not wait for the lead again.
#[test]
fn a_loss_that_only_the_release_shows_fails_work_but_ends_a_leader() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    let unlock = |guard: &BlockingGuard| drop(client.unlock(guard.key()).unwrap());
    let run = client.lock("key").run(unlock);
    assert_matches!(run, Err(RunError::Lost(_)));
    let job = client.job("report").run(|guard| {
        unlock(guard);
        Err::<(), _>(())
    });
    assert_matches!(job, Err(RunError::Lost(_)));
    let mut terms = 0;
    let led = client.lead("scheduler", |guard| {
        terms += 1;
        if terms == 1 {
            unlock(guard);
        }
        terms
    });
    assert_eq!(led.unwrap(), 1);
}

#[test]
fn two_of_four_threads_have_a_permit() {
    let fleet = Fleet::start(3);
    let permits = client(&fleet).semaphore("gpu", 2);
    let (inside, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
    turn::at_once(0..4, |_| {
        for _ in 0..5 {
            let permit = permits.acquire().unwrap();
            most.fetch_max(inside.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            thread::sleep(Duration::from_millis(20));
            inside.fetch_sub(1, Ordering::SeqCst);
            permit.release();
        }
    });
    assert_eq!(most.into_inner(), 2);
}

/// An async program calls a library without async. tokio runs nothing else on that thread meanwhile.
#[test]
fn timers_fire_while_a_tokio_task_blocks() {
    let fleet = Fleet::start(1);
    block_a_task(&client(&fleet));
    let other = tokio::runtime::Runtime::new().unwrap();
    let runtime = TokioRuntime::with_handle(other.handle().clone());
    let builder = deployed(Builder::new(move || Ok(Arc::new(runtime))));
    block_a_task(&builder.nodes(fleet.urls()).unwrap().build().unwrap().into());
}

fn block_a_task(client: &BlockingClient) {
    let guard = client.lock("invoice").acquire().unwrap();
    let work = || {
        let began = Instant::now();
        assert_eq!(guard.lost_within(Duration::from_millis(10)), None);
        guard.run(|_| ()).unwrap();
        let took = began.elapsed();
        assert!(took < Duration::from_secs(2), "{took:?}");
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        work();
        while coop::has_budget_remaining() {
            coop::consume_budget().await;
        }
        work();
    });
}

#[test]
fn work_does_not_start_under_a_lock_that_is_lost() {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    let lock = client.lock("invoice").ttl(Duration::from_secs(1));
    let guard = lock.acquire().unwrap();
    lose(&client, &guard);
    let _next = client.lock("invoice").acquire().unwrap();
    let mut has_started = false;
    guard.run(|_| has_started = true).unwrap_err();
    assert!(!has_started);
}

/// The program may exit right afterwards, and the client's thread ends with it.
#[test]
fn run_and_lead_return_after_the_release() {
    let fleet = Fleet::start(1);
    let proxy = Proxy::start(fleet[0].address());
    proxy.switch_both(Link::Delay(Duration::from_millis(50)));
    let builder = deployed(builder()).nodes([proxy.url()]);
    let client = BlockingClient::from(builder.unwrap().build().unwrap());
    client.lock("invoice").run(|_| ()).unwrap();
    assert_eq!(keys(&fleet[0]), [""; 0]);
    client.lead("scheduler", |_| ()).unwrap();
    assert_eq!(keys(&fleet[0]), [""; 0]);
}

/// After the end of the lease, the release shows no loss. So `run` must check the guard itself.
#[test]
fn work_fails_if_its_lease_has_ended() {
    let fleet = Fleet::start(1);
    let lock = client(&fleet).lock("key").ttl(Duration::from_secs(1));
    let run = lock.run(|guard| {
        fleet[0].pause();
        guard.lost_within(Duration::from_secs(20))
    });
    assert_matches!(run, Err(RunError::Lost(_)));
}

#[test]
fn jobs_and_permits_keep_their_settings() {
    let fleet = Fleet::start(1);
    let (client, lease) = (client(&fleet), Duration::from_secs(3));
    let job = client
        .job("job")
        .at_least(Duration::from_mins(1))
        .ttl(lease);
    let run = || job.clone().run(|it| Ok::<_, u8>(it.ttl())).unwrap();
    assert_eq!(run(), JobRun::Done(lease));
    assert_matches!(run(), JobRun::DoneElsewhere(it) if it > Duration::from_secs(50));
    let permit = client.semaphore("gpu", 1).ttl(lease).acquire().unwrap();
    assert_eq!(permit.ttl(), lease);
}

#[test]
fn a_waiter_gives_up_after_its_patience() {
    let fleet = Fleet::start(1);
    let (client, patience) = (client(&fleet), Duration::from_millis(200));
    let (permits, lock) = (client.semaphore("gpu", 1), client.lock("key"));
    // these keys expire, so a waiter that ignores its patience does not hang
    for key in ["gpu#0", "key"] {
        Connection::to(&fleet[0]).order(&["SET", key, "other", "PX", "20000"]);
    }
    for refused in [
        permits.acquire_within(patience),
        lock.acquire_within(patience),
    ] {
        assert!(refused.unwrap_err().refusal().unwrap().waited >= patience);
    }
}
