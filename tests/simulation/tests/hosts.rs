//! Tests jobs, semaphores and tickets of the driver in a simulated world. For some rules, a second test shows that it breaks
//! without the protection.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::assert_matches;
use core::error::Error;
use core::future::ready;
use core::net::SocketAddr;
use core::pin::pin;
use core::time::Duration;
use std::env;
use std::sync::{Arc, Mutex};

use quorlock_driver::{
    AcquireError, Client, Credentials, Drift, ExtendError, Fairness, Fencing, Guard, Holder, Job,
    JobRun, JobTurn, Limits, Login, LostCause, Problem, Replication, Request, RequestError,
    RestartCheck, RunError, Runtime, Ticket, TicketError, Timing, Ttl, Verdict,
};
use quorlock_groups::{MultiRequest, Placement, Semaphore, Shards, ShardsError, permit_keys};
use quorlock_simulation::hosts::Hosts;

const TICKS: u32 = 10;
const SECOND: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_mins(1);
const FOR_GOOD: Duration = Duration::from_hours(1);

/// Whether `holds` is true in many worlds.
fn always(holds: impl Fn(u64) -> bool) -> bool {
    let worlds = env::var("QUORLOCK_SEEDS").map_or(30, |it| it.parse().unwrap());
    (0..worlds).all(holds)
}

/// The result of a future, if it is ready within this time.
async fn within<T>(world: &Hosts, span: Duration, future: impl Future<Output = T>) -> Option<T> {
    let too_late = async {
        world.sleep(span).await;
        None
    };
    smol::future::or(async { Some(future.await) }, too_late).await
}

/// Pauses nodes, or restarts them without their keys, again and again while these programs run.
fn run_in_trouble<P: Future<Output = ()> + Send + 'static>(
    world: &Hosts,
    troubled: &'static [usize],
    programs: impl Iterator<Item = P>,
) {
    let programs: Vec<_> = programs.map(|program| world.spawn(program)).collect();
    let trouble = world.spawn({
        let world = world.clone();
        async move {
            loop {
                world.sleep(world.random(INTERVAL)).await;
                if world.random(INTERVAL) < INTERVAL / 4 {
                    let span = world.random(INTERVAL / 2);
                    for node in troubled {
                        world.freeze(*node, span);
                    }
                } else {
                    for node in troubled {
                        world.restart_empty(*node);
                    }
                }
            }
        }
    });
    world.run(async {
        for program in programs {
            program.await;
        }
        drop(trouble);
    });
}

/// Whether a job that five hosts start runs at most once at each tick. `marked`: nodes remember that it is done. A run that loses
/// its lock does not count, because the next host tries again.
fn is_done_once(seed: u64, marked: bool, troubled: &'static [usize]) -> bool {
    let world = Hosts::new(3, seed);
    let runs = Arc::new(Mutex::new([0_u32; TICKS as usize]));
    let host = |_| {
        let (world, runs) = (world.clone(), Arc::clone(&runs));
        async move {
            let client = world.builder().build().unwrap();
            for tick in 0..TICKS {
                // the hosts' clocks differ
                let start = INTERVAL * (tick + 1) + world.random(INTERVAL * 2 / 5);
                world.sleep(start.saturating_sub(world.time())).await;
                let job = client.job("job");
                let job = if marked { job.every(INTERVAL) } else { job };
                let work = async {
                    world.sleep(world.random(INTERVAL / 5)).await;
                    Ok::<_, !>(())
                };
                if matches!(job.run(work).await, Ok(JobRun::Done(()))) {
                    runs.lock().unwrap()[tick as usize] += 1;
                }
            }
            client.close(INTERVAL).await;
        }
    };
    run_in_trouble(&world, troubled, (0..5).map(host));
    let runs = runs.lock().unwrap();
    println!("seed {seed}: {runs:?}");
    assert!(runs.iter().sum::<u32>() >= TICKS / 2);
    runs.iter().all(|runs| *runs <= 1)
}

#[test]
fn a_job_is_done_once_at_each_tick_while_a_majority_keeps_its_memory() {
    assert!(always(|seed| is_done_once(seed, true, &[0])));
}

#[test]
fn without_the_mark_the_job_runs_more_often() {
    assert!(!always(|seed| is_done_once(seed, false, &[0])));
}

#[test]
fn if_a_majority_forgets_the_job_runs_more_often() {
    assert!(!always(|seed| is_done_once(seed, true, &[0, 1])));
}

/// Whether each tick succeeds exactly once, although the hosts start it up to three intervals late. The work of host 0 always fails.
fn late_hosts_run_each_tick_once(seed: u64, job: fn(&Client, u32) -> Job) -> bool {
    let world = Hosts::new(3, seed);
    let runs = Arc::new(Mutex::new(Vec::new()));
    let host = |number: u32| {
        let (world, runs) = (world.clone(), Arc::clone(&runs));
        world.clone().spawn(async move {
            let client = world.builder().build().unwrap();
            for tick in 0..TICKS {
                let start = INTERVAL * tick + world.random(INTERVAL * 3);
                world.sleep(start.saturating_sub(world.time())).await;
                let report = async {
                    let run = (number > 0).then(|| runs.lock().unwrap().push(tick));
                    run.ok_or("the disk is full")
                };
                let lock = client.lock("job");
                let work =
                    async { Ok::<_, Box<dyn Error + Send + Sync>>(lock.run(report).await??) };
                // a host that is in doubt skips its run
                let _result = job(&client, tick).run(work).await;
            }
        })
    };
    let hosts: Vec<_> = (0..5).map(host).collect();
    for host in hosts {
        world.run(host);
    }
    let mut runs = runs.lock().unwrap();
    runs.sort_unstable();
    runs.iter().copied().eq(0..TICKS)
}

#[test]
fn with_the_tick_in_its_name_a_job_runs_once_even_if_hosts_are_late() {
    let named = |client: &Client, tick| client.job(format!("job@{tick}")).at_least(INTERVAL * 7);
    assert!(always(|seed| late_hosts_run_each_tick_once(seed, named)));
    let unnamed = |client: &Client, _| client.job("job@").every(INTERVAL);
    assert!(!always(|seed| late_hosts_run_each_tick_once(seed, unnamed)));
}

/// The first host runs a job for 5 s, and the second one waits for it. After `awake`, its task does not run for `asleep`.
fn second_host(
    first_run: Result<(), ()>,
    patience: Duration,
    (awake, asleep): (Duration, Duration),
) -> Result<JobTurn, AcquireError> {
    let world = Hosts::new(3, 0);
    let [first, second] = [(); 2].map(|()| {
        let client = world.builder().build().unwrap();
        client.job("job").every(INTERVAL)
    });
    let clock = world.clone();
    let _first = world.spawn(first.run(async move {
        clock.sleep(Duration::from_secs(5)).await;
        first_run
    }));
    world.clone().run(async move {
        world.sleep(Duration::from_secs(1)).await;
        let mut run = pin!(second.acquire_within(patience));
        assert!(within(&world, awake, &mut run).await.is_none());
        world.sleep(asleep).await;
        run.await
    })
}

/// The host is paused before its first answer, or after it has seen the other host. The error must be final even if its patience
/// ends during the pause. Otherwise its caller would start to wait again.
#[test]
fn a_host_that_may_have_missed_the_mark_does_not_run_the_job() {
    for awake in [Duration::ZERO, Duration::from_secs(2)] {
        for patience in [INTERVAL, INTERVAL / 3] {
            let error = second_host(Ok(()), patience, (awake, INTERVAL * 3 / 5)).unwrap_err();
            assert_matches!(error, AcquireError::MayBeDone { .. }, "{error}");
            assert!(error.is_final());
        }
    }
}

/// On a server with a fast clock, a mark of 7.5 s may be gone after 5 s. Deleting the mark has the same effect.
#[test]
fn a_host_allows_for_the_drift_that_it_was_given() {
    let world = Hosts::new(1, 0);
    let drift = Drift {
        ppm: 500_000,
        ..Drift::DEFAULT
    };
    let [first, second] = [(); 2].map(|()| {
        let client = world.builder().drift(drift).build().unwrap();
        client.job("job").every(INTERVAL)
    });
    let result = world.clone().run(async move {
        let mut turn = pin!(second.acquire_within(INTERVAL));
        let running = first.acquire_within(SECOND).await.unwrap();
        assert!(within(&world, SECOND * 2, &mut turn).await.is_none());
        if let JobTurn::Mine(guard) = running {
            guard.finish(INTERVAL / 8).await;
        }
        world.sleep(INTERVAL / 8 * 2 / 3).await;
        world.delete(0, "job");
        turn.await
    });
    assert_matches!(result, Err(AcquireError::MayBeDone { .. }));
}

/// Four hosts start at the same time, so some see a split vote and no holder. Each host that has to wait is paused until the mark
/// has expired.
fn runs_after_a_split_vote(seed: u64) -> usize {
    let world = Hosts::new(3, seed);
    let hosts = [(); 4].map(|()| {
        let job = world.builder().build().unwrap().job("job").every(INTERVAL);
        let clock = world.clone();
        world.spawn(async move {
            clock.sleep(Duration::from_secs(1)).await;
            let mut waiting = pin!(job.acquire_within(INTERVAL));
            let Some(turn) = within(&clock, Duration::from_millis(500), &mut waiting).await else {
                clock.sleep(INTERVAL * 3 / 5).await;
                return matches!(waiting.await, Ok(JobTurn::Mine(_)));
            };
            let Ok(JobTurn::Mine(guard)) = turn else {
                return false;
            };
            let work = Duration::from_secs(2);
            clock.sleep(work).await;
            guard.finish(job.rest(Duration::ZERO, work)).await;
            true
        })
    });
    world.run(async {
        let mut runs = 0;
        for host in hosts {
            runs += usize::from(host.await);
        }
        runs
    })
}

#[test]
fn a_host_that_has_seen_no_holder_may_have_missed_the_mark_too() {
    assert!(always(|seed| runs_after_a_split_vote(seed) == 1));
}

#[test]
fn a_host_that_is_a_little_late_takes_over_a_failed_job() {
    for awake in [Duration::ZERO, Duration::from_secs(2)] {
        let result = second_host(Err(()), INTERVAL, (awake, INTERVAL / 12));
        assert_matches!(result, Ok(JobTurn::Mine(_)));
    }
}

/// Lets time pass.
fn pass(world: &Hosts, span: Duration) {
    let clock = world.clone();
    world.run(async move { clock.sleep(span).await });
}

/// Clients that have had a second to connect.
fn connected<const N: usize>(world: &Hosts) -> [Client; N] {
    let clients = [(); N].map(|()| world.builder().build().unwrap());
    pass(world, SECOND);
    clients
}

/// The first inspection of the late host sees the marks, and may wait for the frozen node. The marks expire before the next one.
#[test]
fn a_later_look_does_not_hide_the_marks_that_the_first_has_seen() {
    for (nodes, without_mark) in [(3, None), (3, Some(1)), (4, Some(1))] {
        let world = Hosts::new(nodes, 0);
        let [first, late] = connected(&world);
        let run =
            |it: Client| world.run(it.job("job").every(SECOND).run(async { Ok::<_, ()>(()) }));
        run(first).unwrap();
        world.freeze(0, INTERVAL);
        // until 50 ms before the end of the marks
        pass(
            &world,
            Duration::from_millis(1_450).saturating_sub(world.time()),
        );
        without_mark.inspect(|node| world.delete(*node, "job"));
        let result = run(late);
        assert_matches!(
            result,
            Ok(JobRun::DoneElsewhere(_)) | Err(RunError::Acquire(AcquireError::MayBeDone { .. })),
            "{nodes} nodes, {without_mark:?}"
        );
    }
}

/// Four hosts start a job of a short interval at the same time, and its first run fails. One node is frozen: from the start, or
/// only after the hosts have connected. Returns how often the job has succeeded.
fn successes_with_a_frozen_node(seed: u64, frozen: usize, connected_for: Duration) -> usize {
    let world = Hosts::new(3, seed);
    let clients = [(); 4].map(|()| world.builder().build().unwrap());
    pass(&world, connected_for);
    world.freeze(frozen, INTERVAL);
    let failure = Arc::new(Mutex::new(Some("the disk is full")));
    let hosts = clients.map(|client| {
        let (clock, failure) = (world.clone(), Arc::clone(&failure));
        let job = client.job("job").every(Duration::from_secs(1));
        world.spawn(job.run(async move {
            clock.sleep(Duration::from_millis(150)).await;
            failure.lock().unwrap().take().map_or(Ok(()), Err)
        }))
    });
    let runs = hosts.map(|host| world.run(host).unwrap());
    runs.iter().filter(|it| **it == JobRun::Done(())).count()
}

#[test]
fn a_frozen_node_does_not_make_hosts_skip_a_frequent_job() {
    for connected_for in [Duration::ZERO, Duration::from_secs(1)] {
        for frozen in 0..3 {
            let runs = |seed| successes_with_a_frozen_node(seed, frozen, connected_for);
            assert!(always(|seed| runs(seed) == 1));
        }
    }
}

/// Whether at most three of eight hosts hold one of three permits at any time.
fn shares_three(seed: u64, check: RestartCheck) -> bool {
    let world = Hosts::new(3, seed);
    let inside = Arc::new(Mutex::new((0, 0)));
    let host = |_| {
        let (world, inside) = (world.clone(), Arc::clone(&inside));
        async move {
            let client = world.builder().restart_check(check).build().unwrap();
            let permits = Semaphore::new(&client, "gpu", 3);
            while world.time() < INTERVAL {
                let Ok(permit) = permits.acquire().await else {
                    continue;
                };
                {
                    let (now, most) = &mut *inside.lock().unwrap();
                    *now += 1;
                    *most = (*now).max(*most);
                }
                // the host may lose the permit meanwhile
                let _ = permit.run(world.sleep(world.random(INTERVAL / 2))).await;
                inside.lock().unwrap().0 -= 1;
            }
            client.close(INTERVAL).await;
        }
    };
    run_in_trouble(&world, &[0, 1], (0..8).map(host));
    let (_, most) = *inside.lock().unwrap();
    println!("seed {seed}: at most {most}");
    most == 3
}

#[test]
fn a_semaphore_has_no_more_holders_than_permits() {
    assert!(always(|seed| shares_three(seed, RestartCheck::Uptime)));
}

#[test]
fn without_the_restart_check_a_semaphore_has_more_holders() {
    assert!(!always(|seed| shares_three(seed, RestartCheck::Off)));
}

/// Each task asks again after its turn, so the number of waiting callers hardly changes.
#[test]
fn busy_tasks_of_one_semaphore_use_all_its_permits() {
    const PERMITS: u32 = 50;
    const TURNS: u32 = 20;
    const WORK: Duration = Duration::from_millis(200);
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let permits = Semaphore::new(&client, "gpu", PERMITS);
    let task = |_| {
        let (clock, permits) = (world.clone(), permits.clone());
        world.spawn(async move {
            for _ in 0..TURNS {
                let permit = permits.acquire().await.unwrap();
                clock.sleep(WORK).await;
                permit.release().await;
            }
        })
    };
    let tasks: Vec<_> = (0..2 * PERMITS).map(task).collect();
    world.run(async {
        for task in tasks {
            task.await;
        }
    });
    let (took, ideal) = (world.time(), 2 * TURNS * WORK);
    println!("{took:?} instead of {ideal:?}");
    assert!(took < ideal * 5 / 4);
}

#[test]
fn a_semaphore_without_a_practical_limit_fits_into_memory() {
    assert_eq!(permit_keys(b"any", u32::MAX).size_hint().1, Some(65_536));
    let world = Hosts::new(1, 0);
    let permits = Semaphore::new(&world.builder().build().unwrap(), "any", u32::MAX);
    assert!(world.run(async move { permits.acquire().await.is_ok() }));
}

/// Tasks that each wait for a permit, and release it at once.
fn crowd(world: &Hosts, permits: &Semaphore, size: usize) -> Vec<smol::Task<()>> {
    let task = |_| {
        let permits = permits.clone();
        world.spawn(async move { drop(permits.acquire().await.unwrap()) })
    };
    (0..size).map(task).collect()
}

/// The tasks share clones of one `Semaphore`, or each makes its own, as the handler of a web request would.
#[test]
fn a_large_crowd_tries_permits_no_more_often_than_a_small_one() {
    let tries = |semaphores, tasks_each| {
        let world = Hosts::new(1, 0);
        let client = world.builder().build().unwrap();
        world.clone().run(async move {
            let permits = || Semaphore::new(&client, "gpu", 10);
            let mut held = Vec::new();
            for _ in 0..10 {
                held.push(permits().acquire().await.unwrap());
            }
            let tasks = |_| crowd(&world, &permits(), tasks_each);
            let _crowd: Vec<_> = (0..semaphores).map(tasks).collect();
            world.sleep(Duration::from_secs(3)).await;
            client.metrics().contended
        })
    };
    let small = tries(30, 1);
    for large in [tries(300, 1), tries(1, 300)] {
        assert!(large < 2 * small, "{small} and {large} tries");
    }
}

/// Four clients have tasks that take one lock in a loop. Each request must be granted within `patience`.
fn take_turns(world: &Hosts, keys: &[&str], tasks: usize, work: Duration, patience: Duration) {
    let clients = [(); 4].map(|()| world.builder().build().unwrap());
    let task = |client: &Client| {
        let (lock, clock) = (client.lock_all(keys), world.clone());
        world.spawn(async move {
            while clock.time() < patience * 6 {
                let guard = lock.clone().acquire_within(patience).await?;
                clock.sleep(work).await;
                guard.release().await;
            }
            Ok::<_, AcquireError>(())
        })
    };
    let tasks: Vec<_> = clients.iter().cycle().take(4 * tasks).map(task).collect();
    for task in tasks {
        world.run(task).unwrap();
    }
}

/// Each client has two tasks that hand the lock over to each other, so it keeps the lock for 17 grants, or 0.2 s. In 10 s, a
/// client has about 45 chances of one in three.
#[test]
fn clients_that_hand_a_lock_over_do_not_starve_the_others() {
    for seed in 0..3 {
        let world = Hosts::new(1, seed).distant(&[1]);
        take_turns(&world, &["hot"], 2, Duration::from_millis(10), INTERVAL / 6);
    }
}

/// The busy client's requests have too little time for a head start. With 40 ms of work, its turn ends before 16 handovers.
#[test]
fn requests_with_little_time_do_not_starve_another_client() {
    for (tasks, work) in [(4, 3), (2, 40)] {
        let world = Hosts::new(1, 0).distant(&[2]);
        let [busy, other] = [(); 2].map(|()| world.builder().build().unwrap());
        let task = |_| {
            let (lock, clock) = (busy.lock("hot"), world.clone());
            world.spawn(async move {
                loop {
                    let guard = lock.clone().acquire_within(Duration::from_millis(60)).await;
                    clock.sleep(Duration::from_millis(work)).await;
                    drop(guard);
                }
            })
        };
        let _tasks: Vec<_> = (0..tasks).map(task).collect();
        let clock = world.clone();
        world.run(async move {
            for _ in 0..5 {
                clock.sleep(Duration::from_millis(200)).await;
                let guard = other.lock("hot").acquire_within(INTERVAL / 4).await;
                guard.unwrap().release().await;
            }
        });
    }
}

/// The first holder knows of no rivals, and may have 17 grants of 2 s. Each later turn is one grant. So in 90 s, a client has at
/// least 28 chances of one in three.
#[test]
fn workers_that_ask_again_at_once_do_not_starve_the_others() {
    let (work, patience) = (Duration::from_secs(2), Duration::from_secs(90));
    for keys in [&["hot"][..], &["hot", "other"]] {
        for (nodes, tasks) in [(1, 1), (3, 2)] {
            let world = Hosts::new(nodes, 0).distant(&[1, 1, 1]);
            take_turns(&world, keys, tasks, work, patience);
        }
    }
}

/// Starts a request every `apart`, and returns their results. Each one waits for up to 300 ms, and releases its lock at once.
fn stream_of_requests(
    world: &Hosts,
    apart: Duration,
    requests: Vec<Request>,
) -> Vec<Result<(), AcquireError>> {
    let clock = world.clone();
    world.run(async move {
        let mut tasks = Vec::new();
        for request in requests {
            let acquired = request.acquire_within(Duration::from_millis(300));
            tasks.push(clock.spawn(async { acquired.await.map(drop) }));
            clock.sleep(apart).await;
        }
        let mut results = Vec::new();
        for task in tasks {
            results.push(task.await);
        }
        results
    })
}

/// A round takes 10 ms, so the nodes can grant about 300 of these requests. The oldest waiter is always about to give up.
#[test]
fn a_key_is_still_granted_if_requests_come_faster_than_they_are_served() {
    for has_second_key in [false, true] {
        let world = Hosts::new(3, 0).distant(&[10; 3]);
        let client = world.builder().build().unwrap();
        let request = |number: u32| {
            let second = has_second_key.then(|| number.to_string());
            client.lock_all(second.into_iter().chain(["hot".to_owned()]))
        };
        let requests = (0..3_000).map(request).collect();
        let results = stream_of_requests(&world, Duration::from_millis(1), requests);
        let granted = results.iter().flatten().count();
        assert!(
            granted > 150,
            "{granted} grants, second key: {has_second_key}"
        );
    }
}

/// The same load, but the callers drop their futures after a timeout of their own. So the client knows no deadlines.
#[test]
fn a_key_is_still_granted_if_callers_cancel_under_overload() {
    for count in [1, 2] {
        let world = Hosts::new(3, 0).distant(&[10; 3]);
        let client = world.builder().build().unwrap();
        let granted = world.clone().run(async move {
            let mut tasks = Vec::new();
            for caller in 0..3_000 {
                let keys = ["hot".to_owned(), format!("own-{caller}")];
                let (lock, clock) = (client.lock_all(&keys[..count]).acquire(), world.clone());
                let patience = Duration::from_millis(300);
                tasks.push(world.spawn(async move {
                    matches!(within(&clock, patience, lock).await, Some(Ok(_)))
                }));
                world.sleep(Duration::from_millis(1)).await;
            }
            let mut granted = 0;
            for task in tasks {
                granted += usize::from(task.await);
            }
            granted
        });
        assert!(granted > 150, "{count} keys: {granted} grants");
    }
}

/// The other callers cancel before any round can end, so the client never learns how long a round takes.
#[test]
fn a_patient_waiter_is_not_overtaken_by_callers_that_always_cancel() {
    let world = Hosts::new(3, 0).distant(&[50; 3]);
    let client = world.builder().build().unwrap();
    pass(&world, SECOND * 2);
    let mut patient = None;
    for caller in 0..500 {
        let (lock, clock) = (client.lock("hot").acquire(), world.clone());
        if caller == 100 {
            patient = Some(world.spawn(async { lock.await.unwrap().grant().waited }));
        } else {
            let patience = Duration::from_millis(30);
            let caller = async move { within(&clock, patience, lock).await.is_some() };
            world.spawn(caller).detach();
        }
        pass(&world, Duration::from_millis(7));
    }
    let waited = world.run(patient.unwrap());
    assert!(waited < SECOND, "{waited:?}");
}

/// Each answer of that node shows a new jump of its clock. If each jump caused renewals, they would never end.
#[test]
fn a_clock_that_is_too_fast_causes_no_storm_of_renewals() {
    for check in [RestartCheck::Uptime, RestartCheck::Off] {
        let world = Hosts::new(3, 0);
        let client = world.builder().restart_check(check).build().unwrap();
        let acquire = |key: u32| world.run(client.lock(key.to_string()).acquire()).unwrap();
        let _guards: Vec<_> = (0..300).map(acquire).collect();
        for step in 0..8_000 {
            world.set_ahead(0, Duration::from_micros(200) * step);
            pass(&world, Duration::from_millis(1));
        }
        let renewed = client.metrics().renewed;
        assert!(renewed < 1_500, "{check:?}: {renewed} renewals");
    }
}

/// The first waiters of all clients are about to give up at the same time, and the nodes grant the lock only to the oldest one.
#[test]
fn a_fair_queue_still_grants_if_requests_come_faster_than_they_are_served() {
    let world = Hosts::new(1, 0).distant(&[1]);
    let clients = [(); 4].map(|()| world.builder().fairness(Fairness::QUEUE).build().unwrap());
    let requests = clients.iter().cycle().take(3_000).map(|it| it.lock("hot"));
    let results = stream_of_requests(&world, Duration::from_millis(1), requests.collect());
    let granted = results.iter().flatten().count();
    assert!(granted > 400, "{granted} grants");
}

/// One round trip for each part would take 15 s, and the request would hold the earlier parts all that time.
#[test]
fn a_few_busy_parts_do_not_slow_down_the_free_ones() {
    let world = Hosts::new(1, 0).distant(&[150]);
    let [client, other] = connected::<2>(&world);
    let keys: Vec<_> = (0..100).map(|it| format!("{{batch}}{it:02}")).collect();
    let busy = [0, 40].map(|it| world.run(other.lock(&keys[it]).acquire()).unwrap());
    let request = MultiRequest::new(keys.iter().map(|key| client.lock(key)));
    let acquiring = world.spawn(request.acquire_within(SECOND * 5));
    for guard in busy {
        pass(&world, SECOND / 2);
        drop(guard);
    }
    assert_eq!(world.run(acquiring).unwrap().parts().len(), 100);
}

/// Each transfer needs two of five accounts, which are two locks. If both were only tried, the transfers would refuse each other.
#[test]
fn transfers_between_a_few_accounts_are_granted() {
    let world = Hosts::new(1, 0).distant(&[1]);
    let clients = [(); 4].map(|()| world.builder().build().unwrap());
    let mut random = fastrand::Rng::with_seed(0);
    let transfer = |client: &Client| {
        let accounts = random.choose_multiple(["a", "b", "c", "d", "e"], 2);
        let request = MultiRequest::new(accounts.into_iter().map(|it| client.lock(it)));
        world.run({
            let clock = world.clone();
            async move { clock.sleep(clock.random(Duration::from_millis(18))).await }
        });
        world.spawn(async {
            request
                .acquire_within(Duration::from_millis(500))
                .await
                .is_ok()
        })
    };
    let transfers: Vec<_> = clients.iter().cycle().take(500).map(transfer).collect();
    let granted = transfers
        .into_iter()
        .map(|it| world.run(it))
        .filter(|it| *it)
        .count();
    assert!(granted > 450, "{granted} grants");
}

/// A caller that has the first key must outwait a rival that has only the second. Otherwise they swap keys again and again.
#[test]
fn distant_clients_that_want_the_same_parts_do_not_keep_refusing_each_other() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed).distant(&[160]);
        let host = |client: Client| {
            let both = MultiRequest::new(["a", "b"].map(|key| client.lock(key)));
            let clock = world.clone();
            world.spawn(async move {
                for _ in 0..20 {
                    let guard = both.clone().acquire().await.unwrap();
                    clock.sleep(SECOND / 10).await;
                    guard.release().await;
                    clock.sleep(clock.random(SECOND / 10)).await;
                }
            })
        };
        for host in connected::<4>(&world).map(host) {
            world.run(host);
        }
        world.time() < SECOND * 80
    }));
}

/// A round trip is almost as long as the patience of a caller. So the patience never doubles, but is too short for a busy part.
#[test]
fn very_distant_clients_get_the_same_parts_one_after_the_other() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed).distant(&[950]);
        let host = |client: Client| {
            let all = MultiRequest::new(["a", "b", "c"].map(|key| client.lock(key)));
            world.spawn(async move {
                let guard = all.acquire().await.unwrap();
                guard.release().await;
            })
        };
        let clients = connected::<4>(&world);
        // a try that has to wait for the handshake would double the patience
        pass(&world, SECOND * 10);
        let began = world.time();
        for host in clients.map(host) {
            world.run(host);
        }
        world.time() < began + SECOND * 20
    }));
}

/// Only the first waiter asks the nodes. When it gives up, the others have no time left for a round.
#[test]
fn all_waiters_of_a_client_report_the_holder() {
    for apart in [Duration::ZERO, Duration::from_millis(1)] {
        let world = Hosts::new(3, 0).distant(&[10; 3]);
        let [holder, client] = [(); 2].map(|()| world.builder().build().unwrap());
        let _guard = world.run(holder.lock("hot").acquire()).unwrap();
        for result in stream_of_requests(&world, apart, vec![client.lock("hot"); 50]) {
            let is_contended = matches!(result, Err(AcquireError::Contended { .. }));
            assert!(is_contended, "{result:?}");
        }
    }
}

/// The crowd waits for permits that stay held. The other callers must still search for their free permit.
#[test]
fn a_crowd_does_not_hold_up_callers_of_other_clients_or_other_permits() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let other_client = world.builder().build().unwrap();
    world.clone().run(async move {
        let full = Semaphore::new(&client, "gpu", 2);
        let _held = [full.acquire().await.unwrap(), full.acquire().await.unwrap()];
        let _crowd = crowd(&world, &full, 30);
        world.sleep(Duration::from_secs(1)).await;
        let other_permits = Semaphore::over(["gpu#0", "spare"].map(|key| client.lock(key)));
        let callers = crowd(&world, &other_permits, 2);
        world.sleep(Duration::from_secs(1)).await;
        assert!(callers.iter().all(smol::Task::is_finished));

        let _caller = crowd(&world, &Semaphore::new(&other_client, "gpu", 2), 1);
        world.sleep(Duration::from_secs(1)).await;
        assert!(
            other_client.metrics().contended > 0,
            "the other client has not tried a permit"
        );
    });
}

/// The task is busy with other work, so its first permit expires before it notices the grant.
#[test]
fn a_semaphore_does_not_pause_beyond_its_deadline() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let permit = client.lock("gpu#0").auto_extend(false);
        let permits = Semaphore::over([permit.ttl(Duration::from_secs(1))]);
        let mut acquiring = pin!(permits.acquire_within(Duration::from_millis(2_010)));
        assert!(smol::future::poll_once(&mut acquiring).await.is_none());
        world.sleep(Duration::from_secs(2)).await;
        let ended = within(&world, Duration::from_millis(20), acquiring).await;
        assert!(ended.is_some());
        // if time is left after the pause, the caller asks again
        let permit = client.lock("cpu#0").auto_extend(false);
        let permits = Semaphore::over([permit.ttl(SECOND / 5)]);
        let mut acquiring = pin!(permits.acquire_within(SECOND * 9 / 10));
        assert!(smol::future::poll_once(&mut acquiring).await.is_none());
        world.sleep(SECOND / 2).await;
        assert!(acquiring.await.unwrap().is_held());
    });
}

#[test]
fn the_only_permit_takes_one_round_trip_on_a_distant_node() {
    let world = Hosts::new(1, 0).distant(&[600]);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let _connected = client.lock("other").acquire().await.unwrap();
        let permits = Semaphore::new(&client, "gpu", 1);
        let permit = permits.acquire_within(SECOND).await.unwrap();
        assert!(permit.grant().waited < Duration::from_millis(650));
    });
}

/// Most callers wait for a permit that stays held, and some of those that search give up.
#[test]
fn a_whole_crowd_finds_the_only_free_permit() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let permits = Semaphore::new(&client, "gpu", 20);
    world.clone().run(async move {
        let mut held = Vec::new();
        for _ in 0..20 {
            held.push(permits.acquire().await.unwrap());
        }
        let impatient = crowd(&world, &permits, 30);
        world.sleep(Duration::from_secs(1)).await;
        let patient = crowd(&world, &permits, 100);
        world.sleep(Duration::from_secs(1)).await;
        drop((impatient, held.pop()));
        world.sleep(INTERVAL).await;
        assert!(patient.iter().all(smol::Task::is_finished));
    });
}

/// Otherwise each caller would ask for each permit, and block its thread meanwhile.
#[test]
fn a_closed_client_is_not_asked_for_its_other_permits() {
    let world = Hosts::new(1, 0);
    let clients = [(); 2].map(|()| world.builder().build().unwrap());
    let keys = permit_keys(b"gpu", 1_000).enumerate();
    let permits = Semaphore::over(keys.map(|(number, key)| clients[number % 2].lock(key)));
    world.run(async move {
        for client in &clients {
            client.close(Duration::ZERO).await;
        }
        let refused = permits.acquire().await.unwrap_err();
        assert_matches!(refused, AcquireError::Closed, "{refused}");
        let requests: u64 = clients.iter().map(|it| it.metrics().failed).sum();
        assert!(requests < 10, "{requests}");
    });
}

/// The waiter begins with a random permit. The client refuses the empty name permanently.
#[test]
fn a_waiter_still_finds_other_permits_after_its_client_had_too_many_locks() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed);
        let [rival] = connected(&world);
        let limits = Limits {
            locks: 4,
            ..Limits::default()
        };
        let client = world.builder().limits(limits).build().unwrap();
        let take = |client: &Client, key| world.run(client.lock(key).acquire()).unwrap();
        let own = ["x", "y", "z"].map(|key| take(&client, key));
        let [freed, _held @ ..] = ["a", "b", "c"].map(|key| take(&rival, key));
        let ask = || {
            let permits = Semaphore::over(["a", "b", "c", ""].map(|key| client.lock(key)));
            world.spawn(async move { permits.acquire_within(INTERVAL).await })
        };
        let waiter = ask();
        pass(&world, SECOND * 3);
        let began = world.time();
        let refused = world.run(ask()).unwrap_err();
        assert_matches!(refused, AcquireError::BadRequest { .. }, "{refused}");
        drop((own, freed));
        world.run(waiter).is_ok() && world.time() < began + SECOND
    }));
}

/// A hundred releases go out as one call, without the names of their channels.
#[test]
fn a_waiter_is_woken_if_its_key_is_released_together_with_many_others() {
    let world = Hosts::new(3, 0);
    let [holder, waiter] = [(); 2].map(|()| world.builder().build().unwrap());
    let take = |number| world.run(holder.lock(format!("job-{number}")).acquire());
    let _guards: Vec<_> = (0..100).map(|it| take(it).unwrap()).collect();
    let waiting = world.spawn(waiter.lock("job-50").acquire());
    world.clone().run(async move {
        world.sleep(SECOND / 2).await;
        holder.close(SECOND).await;
        let _guard = within(&world, SECOND / 2, waiting).await.unwrap().unwrap();
    });
}

/// The node of the first part is frozen, so its renewal stays open. The key of the second part is gone.
#[test]
fn the_renewal_of_a_lock_of_parts_reports_a_loss_at_once() {
    let world = Hosts::new(2, 0);
    let [frozen, flushed] = client_for_each_node(&world);
    let both = MultiRequest::new([frozen.lock("a"), flushed.lock("b")]);
    let guard = world.run(both.acquire()).unwrap();
    world.freeze(0, INTERVAL);
    world.delete(1, "b");
    let began = world.time();
    let failed = world.run(async move { guard.extend(SECOND * 10).await.unwrap_err() });
    assert_matches!(failed.result, ExtendError::Lost(_), "{failed}");
    assert_eq!(failed.keys.first(), "b");
    assert!(world.time() < began + SECOND / 2);
}

/// The client's task ends, so no release is sent.
#[test]
fn a_release_without_a_task_names_a_time_at_which_the_keys_are_gone() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let guard = world.run(client.lock("a").acquire()).unwrap();
    world.drop_task();
    if let Verdict::Unverified { until } = world.run(guard.release()).verdict {
        pass(&world, until - world.now());
    }
    assert_eq!(world.look(0, &"a".into()), None);
}

#[test]
fn a_release_without_a_task_still_reports_a_loss() {
    for is_deleted in [true, false] {
        let world = Hosts::new(1, 0);
        let client = world.builder().build().unwrap();
        let guard = world.run(client.lock("a").acquire()).unwrap();
        if is_deleted {
            world.delete(0, "a");
            pass(&world, guard.ttl() / 2);
        }
        world.drop_task();
        if !is_deleted {
            pass(&world, guard.ttl());
        }
        let release = world.run(guard.release());
        assert_eq!(release.verdict, Verdict::ExpiredEarlier, "{is_deleted}");
        let cause = if is_deleted {
            LostCause::KeyMissing
        } else {
            LostCause::Abandoned
        };
        assert_eq!(release.lost.map(|it| it.cause), Some(cause));
    }
}

/// The task has not yet taken some of the requests when it ends.
#[test]
fn all_calls_end_with_the_task_of_their_client_and_count_once() {
    let world = Hosts::new(1, 0);
    let [client] = connected(&world);
    world.clone().run(async move {
        let guard = client.lock("held").acquire().await.unwrap();
        let mut inspection = pin!(client.inspect("held"));
        assert!(smol::future::poll_once(&mut inspection).await.is_none());
        let mut requests = ["a", "b", "c", "d"].map(|key| Box::pin(client.lock(key).acquire()));
        for request in &mut requests {
            assert!(smol::future::poll_once(request).await.is_none());
        }
        world.drop_task();
        let inspected = within(&world, SECOND, inspection).await;
        assert_matches!(inspected, Some(Err(RequestError::Closed)));
        for request in requests {
            let acquired = within(&world, SECOND, request).await;
            assert_matches!(acquired, Some(Err(AcquireError::Closed)));
        }
        let extended = within(&world, SECOND, guard.extend(SECOND)).await;
        assert_matches!(extended, Some(Err(ExtendError::Lost(_))));
        drop(guard);
        let metrics = client.metrics();
        assert_eq!((metrics.failed, metrics.dropped), (4, 1));
    });
}

/// The requests are larger than the buffer of the connection, so some of them wait in the core.
#[test]
fn requests_go_out_as_soon_as_a_full_socket_has_room_again() {
    let world = Hosts::new(1, 0);
    let [client] = connected(&world);
    world.clog(0, SECOND / 2);
    let mut requests = Vec::new();
    for number in 0..100 {
        requests.push(world.spawn(client.lock(format!("{number:04000}")).acquire()));
        pass(&world, SECOND / 1_000);
    }
    pass(&world, SECOND / 2);
    assert_eq!(client.metrics().acquired, 100);
}

fn client_for_each_node(world: &Hosts) -> [Client; 2] {
    let builder = |node| world.empty_builder().nodes([node]).unwrap();
    ["127.0.0.1:1", "127.0.0.1:2"].map(|node| builder(node).build().unwrap())
}

#[test]
fn the_renewal_of_a_lock_of_parts_names_the_part_that_was_not_renewed() {
    let world = Hosts::new(2, 0);
    let [good, frozen] = client_for_each_node(&world);
    world.clone().run(async move {
        let parts = MultiRequest::new([good.lock("a"), frozen.lock("b")]);
        let guard = parts.acquire().await.unwrap();
        world.freeze(1, INTERVAL);
        let part = guard.extend(SECOND * 10).await.unwrap_err();
        assert_eq!(part.keys.first(), "b");
        assert!(guard.is_held());
    });
}

/// A different host may reach each node first.
#[test]
fn one_of_several_single_tries_gets_a_lock_of_parts() {
    assert!(always(|seed| {
        let world = Hosts::new(2, seed).uneven();
        let tries = [(); 4].map(|()| {
            let [east, west] = client_for_each_node(&world);
            world.spawn(MultiRequest::new([east.lock("a"), west.lock("b")]).try_acquire())
        });
        tries.map(|it| world.run(it)).iter().flatten().count() == 1
    }));
}

#[test]
fn shards_need_names_of_their_own() {
    let clients = client_for_each_node(&Hosts::new(2, 0));
    let shards = |count| {
        let named = clients.iter().take(count).map(|it| ("east", it.clone()));
        Shards::new(Placement::default(), named).err()
    };
    let same = ShardsError::SameName("east".into());
    assert_eq!(
        [0, 1, 2].map(shards),
        [Some(ShardsError::None), None, Some(same)]
    );
}

/// The lease of the first part ends while a frozen node delays the second part. `b` is first because of its hash slot.
#[test]
fn a_lock_of_parts_is_not_granted_with_a_part_that_has_expired() {
    for patience in [Duration::ZERO, INTERVAL] {
        let world = Hosts::new(2, 0);
        let [quick, slow] = client_for_each_node(&world);
        world.freeze(1, SECOND / 2);
        let parts = MultiRequest::new([quick.lock("b").ttl(SECOND / 4), slow.lock("c")]);
        match world.run(parts.auto_extend(false).acquire_within(patience)) {
            Ok(guard) => assert!(guard.is_held() && !patience.is_zero()),
            Err(error) => {
                let has_expired = matches!(error, AcquireError::Expired { .. });
                assert!(has_expired && patience.is_zero(), "{error}");
            }
        }
    }
}

/// The frozen nodes delay the second part, and the end of the first client.
#[test]
fn a_lock_of_parts_says_that_the_client_of_a_granted_part_was_closed() {
    let world = Hosts::new(2, 0);
    let [closing, slow] = client_for_each_node(&world);
    world.freeze(1, SECOND / 2);
    let tried = world.spawn(MultiRequest::new([closing.lock("b"), slow.lock("c")]).try_acquire());
    pass(&world, SECOND / 4);
    world.freeze(0, INTERVAL);
    let _closed = world.spawn(async move { closing.close(INTERVAL).await });
    let error = world.run(tried).unwrap_err();
    assert_matches!(error, AcquireError::Closed, "{error}");
}

/// Callers of one semaphore begin with neighbouring permits. If they went on in step, they would be no faster than one caller.
#[test]
fn callers_search_different_parts_of_a_large_semaphore() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let permits = Semaphore::new(&client, "gpu", 400);
    world.clone().run(async move {
        let mut held = Vec::new();
        for _ in 0..400 {
            held.push(permits.acquire().await.unwrap());
        }
        let callers = crowd(&world, &permits, 16);
        world.sleep(Duration::from_secs(1)).await;
        // one caller needs 10 s to get there
        drop(held.swap_remove(390));
        world.sleep(Duration::from_secs(7)).await;
        assert!(callers.iter().any(smol::Task::is_finished));
    });
}

/// Each client names the keys in another order. Fair queues refuse single tries, so all clients soon hold a key while they wait.
#[test]
fn a_crowd_that_wants_the_same_parts_does_not_wait_in_a_circle() {
    let world = Hosts::new(3, 0).uneven();
    let host = |number: usize| {
        let client = world.builder().fairness(Fairness::QUEUE).build().unwrap();
        let mut keys = ["a", "b", "c"];
        keys.rotate_left(number % 3);
        let (request, clock) = (
            MultiRequest::new(keys.map(|it| client.lock(it))),
            world.clone(),
        );
        world.spawn(async move {
            for _ in 0..5 {
                let guard = request.clone().acquire_within(INTERVAL).await.unwrap();
                assert!(guard.tokens().map(|(key, _)| key).eq(&keys));
                clock.sleep(Duration::from_millis(10)).await;
            }
        })
    };
    let hosts: Vec<_> = (0..12).map(host).collect();
    world.run(async {
        for host in hosts {
            host.await;
        }
    });
    println!("{:?}", world.time());
    assert!(world.time() < Duration::from_secs(8), "{:?}", world.time());
}

/// The longest time in which no lock is granted, if six clients want each pair of three keys at the same time.
fn longest_stall(seed: u64) -> Duration {
    let world = Hosts::new(5, seed).uneven();
    let start = Duration::from_secs(1);
    let mut tasks = Vec::new();
    for _ in 0..6 {
        let client = world.builder().build().unwrap();
        for pair in [["a", "b"], ["a", "c"], ["b", "c"]] {
            let (request, clock) = (client.lock_all(pair), world.clone());
            tasks.push(world.spawn(async move {
                clock
                    .sleep(start + clock.random(Duration::from_millis(1)))
                    .await;
                let guard = request.acquire_within(INTERVAL).await;
                drop(guard.unwrap());
                clock.time()
            }));
        }
    }
    let mut times = world.run(async move {
        let mut times = vec![start];
        for task in tasks {
            times.push(task.await);
        }
        times
    });
    times.sort();
    let stalls = times.array_windows().map(|[one, next]| next.abs_diff(*one));
    stalls.max().unwrap()
}

/// The mean is about 28 ms. If latch waiters do not pause for rivals, it is over 60 ms, and a rare stall takes seconds.
#[test]
fn clients_that_want_several_keys_end_their_split_votes_soon() {
    let mean = (0..60).map(longest_stall).sum::<Duration>() / 60;
    println!("{mean:?}");
    assert!(mean < Duration::from_millis(48), "{mean:?}");
}

/// The largest number of workers that get a lock which a third program has left to them. `adopted`: they use its ticket.
/// Otherwise they wait for the lock.
fn most_who_get_it(seed: u64, adopted: bool) -> usize {
    let world = Hosts::new(3, seed);
    let most = Arc::new(Mutex::new(0));
    let program = {
        let (world, most) = (world.clone(), Arc::clone(&most));
        async move {
            let clients = [0; 3].map(|_| world.builder().build().unwrap());
            let [web, workers @ ..] = &clients;
            while world.time() < INTERVAL * TICKS {
                world.sleep(world.random(INTERVAL)).await;
                let guard = web.lock("invoice").acquire().await.unwrap();
                let Ok(ticket) = guard.detach() else {
                    continue;
                };
                let take = |worker: &Client| {
                    let (world, worker, ticket) = (world.clone(), worker.clone(), ticket.clone());
                    async move {
                        world.sleep(world.random(INTERVAL / 20)).await;
                        let guard = if adopted {
                            worker.adopt(&ticket).await
                        } else {
                            worker.lock("invoice").acquire().await
                        };
                        let Ok(guard) = guard else { return false };
                        world.sleep(world.random(INTERVAL / 10)).await;
                        guard.release().await;
                        true
                    }
                };
                let [one, other] = workers
                    .each_ref()
                    .map(take)
                    .map(|worker| world.spawn(worker));
                let winners = usize::from(one.await) + usize::from(other.await);
                let mut most = most.lock().unwrap();
                *most = winners.max(*most);
            }
            for client in clients {
                client.close(INTERVAL).await;
            }
        }
    };
    run_in_trouble(&world, &[0], [program].into_iter());
    let most = *most.lock().unwrap();
    println!("seed {seed}: {most}");
    most
}

#[test]
fn one_of_two_clients_with_the_same_ticket_gets_the_lock() {
    assert!(always(|seed| most_who_get_it(seed, true) == 1));
}

#[test]
fn without_the_ticket_both_get_the_lock() {
    assert!(!always(|seed| most_who_get_it(seed, false) == 1));
}

/// How long a lock stays free although a client waits for it, while a minority of the nodes has this trouble.
fn wake_up(seed: u64, trouble: fn(&Hosts, usize), request: fn(&Client) -> Request) -> Duration {
    let (nodes, bad) = [(3, &[0][..]), (3, &[2]), (5, &[1, 3])][usize::try_from(seed % 3).unwrap()];
    let world = Hosts::new(nodes, seed);
    let [holder, waiter] = [(); 2].map(|()| world.builder().build().unwrap());
    world.clone().run(async move {
        let guard = request(&holder).acquire().await.unwrap();
        for node in bad {
            trouble(&world, *node);
        }
        world.sleep(Duration::from_secs(2)).await;
        let waiter = world.spawn(request(&waiter).acquire());
        world.sleep(world.random(Duration::from_secs(1))).await;
        let released = world.time();
        drop(guard);
        let _guard = waiter.await.unwrap();
        world.time().saturating_sub(released)
    })
}

#[test]
fn a_release_wakes_a_waiter_although_nodes_are_down_or_frozen_or_in_quarantine() {
    let down = |world: &Hosts, node| {
        world.refuse(node, INTERVAL);
        world.cut(node);
    };
    let frozen = |world: &Hosts, node| world.freeze(node, INTERVAL);
    let requests: [fn(&Client) -> Request; 3] = [
        |client| client.lock("a"),
        |client| client.lock("a").fairness(Fairness::QUEUE),
        |client| client.lock_all(["a", "b"]),
    ];
    for trouble in [down, frozen, Hosts::restart_empty] {
        for request in requests {
            assert!(always(|seed| {
                let free = wake_up(seed, trouble, request);
                println!("seed {seed}: {free:?}");
                free < Duration::from_millis(60)
            }));
        }
    }
}

/// Whether a holder knows of its loss before the waiter gets the lock. An operator deletes the key on one node after the other.
fn is_told_of_a_deleted_key(seed: u64) -> bool {
    let lease = Duration::from_secs(3);
    let world = Hosts::new(3, seed).uneven();
    if seed.is_multiple_of(4) {
        world.refuse(0, INTERVAL);
    }
    let [holder, waiter] = [(); 2].map(|()| world.builder().build().unwrap());
    world.clone().run(async move {
        let guard = holder.lock("key").ttl(lease).acquire().await.unwrap();
        world.sleep(world.random(lease)).await;
        let waiter = world.spawn(waiter.lock("key").ttl(lease).acquire());
        world.sleep(lease / 6 + world.random(lease)).await;
        for node in 0..3 {
            world.delete(node, "key");
            world.sleep(world.random(lease / 3)).await;
        }
        // if the holder has repaired the nodes in time, it keeps the lock
        let next = within(&world, lease * 2, waiter).await.transpose().unwrap();
        next.is_some() != guard.is_held()
    })
}

#[test]
fn the_holder_of_a_key_that_is_deleted_node_by_node_is_told_first() {
    assert!(always(
        |seed| (0..20).all(|it| is_told_of_a_deleted_key(seed * 20 + it))
    ));
}

/// One node is down, and a second one loses the key. No renewal can succeed then, but the holder must still ask the third node.
#[test]
fn a_holder_that_can_not_renew_is_told_of_a_deleted_key() {
    let lease = Duration::from_secs(6);
    let world = Hosts::new(3, 0);
    let [holder] = connected(&world);
    world.clone().run(async move {
        let guard = holder.lock("key").ttl(lease).acquire().await.unwrap();
        world.sleep(lease / 6).await;
        world.refuse(2, INTERVAL);
        world.cut(2);
        world.delete(1, "key");
        world.sleep(lease / 5).await;
        assert!(guard.is_held());
        world.delete(0, "key");
        let lost = within(&world, lease / 3, guard.lost()).await;
        assert_eq!(lost.map(|it| it.cause), Some(LostCause::KeyMissing));
    });
}

/// The waiter can't infer the length of the holder's lease from its own.
#[test]
fn the_holder_of_a_deleted_key_is_told_first_if_the_waiter_has_another_lease() {
    let is_told_first = |seed, (held, wanted): (u64, u64)| {
        let [held, wanted] = [held, wanted].map(Duration::from_secs);
        let world = Hosts::new(3, seed);
        let [holder, waiter] = [(); 2].map(|()| world.builder().build().unwrap());
        world.clone().run(async move {
            // the first lock of a client is renewed just when the waiter wakes up, which would hide the fault
            let _first = holder.lock("other").acquire().await.unwrap();
            let guard = holder.lock("key").ttl(held).acquire().await.unwrap();
            world.sleep(world.random(held)).await;
            let waiter = world.spawn(waiter.lock("key").ttl(wanted).acquire());
            world.sleep(held / 6 + world.random(held * 2)).await;
            (0..3).for_each(|node| world.delete(node, "key"));
            waiter.await.is_ok() && !guard.is_held()
        })
    };
    for leases in [(1, 10), (3, 10), (10, 3)] {
        assert!(always(
            |seed| (0..10).all(|it| is_told_first(seed * 10 + it, leases))
        ));
    }
}

/// The waiter has seen the long lease of a dead holder, and another client was faster when that lease ended.
#[test]
fn a_waiter_does_not_take_the_lease_of_a_former_holder_for_that_of_the_next() {
    let is_told_first = |seed| {
        let lease = Duration::from_secs(3);
        let world = Hosts::new(3, seed);
        let [dead, holder, waiter] = [(); 3].map(|()| world.builder().build().unwrap());
        world.clone().run(async move {
            let _first = holder.lock("other").acquire().await.unwrap();
            dead.lock("key").acquire().await.unwrap().detach().unwrap();
            let waiter = world.spawn(waiter.lock("key").acquire());
            let request = holder.lock("key").ttl(lease);
            let guard = request.acquire_within(lease * 4).await.ok()?;
            world.sleep(lease + world.random(lease * 2)).await;
            (0..3).for_each(|node| world.delete(node, "key"));
            Some(waiter.await.is_ok() && !guard.is_held())
        })
    };
    let results: Vec<bool> = (0..200).filter_map(is_told_first).collect();
    assert!(
        results.len() > 50 && !results.contains(&false),
        "{results:?}"
    );
}

/// Otherwise the tests of this file would depend on the load of the machine.
#[test]
fn real_time_does_not_pass_in_a_simulated_world() {
    let world = Hosts::new(3, 0);
    let client = world.builder().build().unwrap();
    let lease = Duration::from_millis(100);
    world.run(async move {
        let guard = client.lock("key").ttl(lease).acquire().await.unwrap();
        std::thread::sleep(lease * 2);
        assert!(guard.is_held());
    });
}

#[test]
fn a_finished_job_leaves_its_place_in_a_fair_queue() {
    let world = Hosts::new(3, 0);
    let [first, second, third] = [(); 3].map(|()| {
        let client = world.builder().fairness(Fairness::QUEUE).build().unwrap();
        client.lock("job")
    });
    let mark = Duration::from_millis(50);
    world.clone().run(async move {
        let guard = first.acquire().await.unwrap();
        let second = world.spawn(second.acquire());
        world.sleep(mark).await;
        let third = world.spawn(third.acquire());
        world.sleep(mark).await;
        drop(guard);
        second.await.unwrap().finish(mark).await;
        let next = within(&world, mark * 2, third).await;
        assert!(next.is_some_and(|it| it.is_ok()));
    });
}

#[test]
fn an_impossible_lease_is_refused_and_costs_no_lock() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let guard = client.lock("held").acquire().await.unwrap();
        for ttl in [Duration::ZERO, SECOND / 1_000, INTERVAL, Duration::MAX] {
            let error = client.lock("key").ttl(ttl).acquire().await.unwrap_err();
            assert_matches!(error, AcquireError::BadRequest { .. }, "{error}");
            let error = guard.extend(ttl).await.unwrap_err();
            assert_matches!(error, ExtendError::Ttl(_), "{error}");
        }
        world.sleep(INTERVAL).await;
        assert!(guard.is_held());
    });
}

#[test]
fn a_host_asks_for_the_lead_again_if_it_has_lost_it_before_its_task_ran() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let mut lead = pin!(client.lead("key", |_| async { world.look(0, &"key".into()) }));
        assert!(smol::future::poll_once(&mut lead).await.is_none());
        world.sleep(SECOND).await;
        world.delete(0, "key");
        world.sleep(INTERVAL).await;
        assert!(lead.await.unwrap().is_some());
        assert_eq!(world.look(0, &"key".into()), None, "the next host can lead");
    });
}

#[test]
fn an_idle_client_unlocks_a_key_after_a_failover_in_a_cluster() {
    for is_frozen in [false, true] {
        let world = Hosts::new(2, 0).cluster();
        let client = world.builder().build().unwrap();
        world.clone().run(async move {
            let guard = client.lock("job").acquire().await.unwrap();
            guard.finish(INTERVAL).await;
            world.sleep(Duration::from_secs(1)).await;
            if is_frozen {
                world.freeze(0, INTERVAL);
            }
            world.promote(0, 1);
            world.sleep(Duration::from_secs(5)).await;
            let status = client.unlock("job").await.unwrap();
            assert_eq!(status.holder, Holder::Free, "{status:?}");
            assert_eq!(world.look(1, &"job".into()), None);
        });
    }
}

/// From the second failover on, the new primary reuses the `NodeId` of a node that the client has dropped.
#[test]
fn a_client_follows_several_failovers_in_a_cluster() {
    let world = Hosts::new(4, 0).cluster();
    let builder = world.empty_builder().cluster(["127.0.0.1:1"]).unwrap();
    let client = builder.build().unwrap();
    world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        for new in 1..4 {
            world.promote(new - 1, new);
            world.sleep(INTERVAL).await;
            assert!(guard.is_held(), "after failover {new}");
            assert!(world.look(new, &"key".into()).is_some());
        }
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
    });
}

#[test]
fn a_job_is_done_although_the_connection_breaks_right_after_its_mark() {
    for micros in (0..10_000).step_by(250) {
        let world = Hosts::new(1, 0);
        let client = world.builder().build().unwrap();
        world.clone().run(async move {
            let work = async {
                let hosts = world.clone();
                let outage = async move {
                    hosts.sleep(Duration::from_micros(micros)).await;
                    hosts.refuse(0, Duration::from_secs(1));
                    hosts.cut(0);
                };
                world.spawn(outage).detach();
                Ok::<_, !>(())
            };
            let run = client.job("job").every(INTERVAL).run(work).await.unwrap();
            assert_eq!(run, JobRun::Done(()), "an outage after {micros} µs");
        });
    }
}

#[test]
fn a_full_semaphore_does_not_blame_healthy_nodes() {
    let world = Hosts::new(3, 0);
    let [holder, waiter] = [(); 2].map(|()| {
        let client = world.builder().build().unwrap();
        Semaphore::new(&client, "gpu", 2)
    });
    world.run(async move {
        let _permits = [
            holder.acquire().await.unwrap(),
            holder.acquire().await.unwrap(),
        ];
        // after 500 ms, the caller begins to wait for the second permit
        for micros in (499_000..505_000).step_by(100) {
            let refused = waiter.acquire_within(Duration::from_micros(micros)).await;
            let error = refused.unwrap_err();
            assert_matches!(error, AcquireError::Contended { .. }, "{error}");
        }
    });
}

/// A semaphore of the permits `held` and `free`, whose leases are not renewed, and the guard of a rival for `held`.
fn half_full_semaphore(world: &Hosts) -> (Semaphore, Guard) {
    let [rival, client] = connected(world);
    let held = world.run(rival.lock("held").acquire()).unwrap();
    let permits = ["held", "free"].map(|key| client.lock(key).auto_extend(false));
    (Semaphore::over(permits), held)
}

/// The task of the caller is blocked for longer than the lease, right after it has asked for the free permit.
#[test]
fn a_held_permit_does_not_hide_that_a_free_one_was_granted_too_late() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed);
        let (permits, _held) = half_full_semaphore(&world);
        world.clone().run(async move {
            let mut trying = pin!(permits.acquire_within(Duration::ZERO));
            while world.look(0, &"free".into()).is_none() {
                assert!(within(&world, Duration::ZERO, &mut trying).await.is_none());
                world.sleep(SECOND / 10).await;
            }
            world.sleep(INTERVAL).await;
            trying.await.unwrap_err().was_granted_too_late()
        })
    }));
}

/// The task of the caller is blocked during its first try, for longer than its patience.
#[test]
fn a_late_caller_of_a_semaphore_blames_neither_nodes_nor_rivals() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed);
        let (permits, _held) = half_full_semaphore(&world);
        world.clone().run(async move {
            let mut waiting = pin!(permits.acquire_within(SECOND));
            assert!(within(&world, Duration::ZERO, &mut waiting).await.is_none());
            world.sleep(SECOND / 10).await;
            let was_granted = world.look(0, &"free".into()).is_some();
            world.sleep(INTERVAL).await;
            matches!(
                (was_granted, waiting.await.unwrap_err()),
                (true, AcquireError::Expired { .. }) | (false, AcquireError::Deadline { .. })
            )
        })
    }));
}

/// The task of the caller is blocked beyond its deadline, while it has one part and asks for the other.
#[test]
fn a_lock_of_several_parts_names_its_last_refusal_at_the_deadline() {
    let world = Hosts::new(2, 0);
    let [one, other] = client_for_each_node(&world);
    let [rival, _] = client_for_each_node(&world);
    let held = world.run(rival.lock("a").acquire()).unwrap();
    pass(&world, SECOND);
    let both = MultiRequest::new([one.lock("a"), other.lock("b")]);
    let error = world.clone().run(async move {
        let mut waiting = pin!(both.acquire_within(SECOND));
        assert!(within(&world, SECOND / 10, &mut waiting).await.is_none());
        world.freeze(1, INTERVAL);
        drop(held);
        assert!(within(&world, SECOND / 50, &mut waiting).await.is_none());
        world.sleep(SECOND).await;
        waiting.await.unwrap_err()
    });
    assert!(!error.refusal().unwrap().problems.is_empty(), "{error}");
}

#[test]
fn an_error_says_how_long_ago_a_server_in_quarantine_has_started() {
    let world = Hosts::new(1, 0);
    world.restart_empty(0);
    let client = world.builder().build().unwrap();
    let refused = world.run(
        client
            .lock("key")
            .acquire_within(Duration::from_millis(8_500)),
    );
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("the server started 8 s ago"), "{error}");
}

#[test]
fn a_lock_from_the_quarantine_of_one_node_outlasts_the_restart_of_the_next() {
    let world = Hosts::new(3, 0);
    let client = world.builder().build().unwrap();
    let second = Duration::from_secs(1);
    world.clone().run(async move {
        world.restart_empty(0);
        world.sleep(second * 9).await;
        let guard = client.lock("key").acquire().await.unwrap();
        world.sleep(second).await;
        world.restart_empty(1);
        guard.run(world.sleep(INTERVAL)).await.unwrap();
    });
}

/// The caller gets one part shortly before its deadline, and then asks for the other one again.
#[test]
fn a_lock_that_runs_out_of_time_does_not_blame_healthy_nodes() {
    const PATIENCE: Duration = Duration::from_secs(1);
    let mut failures = 0;
    for micros in (0..10_000).step_by(100) {
        let world = Hosts::new(3, micros);
        let [holder, waiter] = [(); 2].map(|()| world.builder().build().unwrap());
        let outcome = world.clone().run(async move {
            let guard = holder.lock("a").acquire().await.unwrap();
            let both = MultiRequest::new(["a", "b"].map(|key| waiter.lock(key)));
            let acquiring =
                world.spawn(both.acquire_within(PATIENCE + Duration::from_micros(micros)));
            world.sleep(PATIENCE).await;
            drop(guard);
            acquiring.await.map(drop)
        });
        if let Err(error) = outcome {
            assert!(
                !matches!(error, AcquireError::Unreachable { .. }),
                "{error}"
            );
            failures += 1;
        }
    }
    assert!((1..100).contains(&failures), "{failures} failures");
}

/// The error of a request for the locks `a` and `b`, with a new client for each. A third client holds the keys in `held`, each
/// for its time.
fn refusal_of_distant_nodes(
    round_trip: u64,
    held: &[(&'static str, Duration)],
    patience: Duration,
) -> Option<AcquireError> {
    let world = Hosts::new(3, 0).distant(&[round_trip; 3]);
    let [holder, east, west] = [(); 3].map(|()| world.builder().build().unwrap());
    let held = held.to_vec();
    world.clone().run(async move {
        world.sleep(SECOND * 3).await;
        let mut guards = Vec::new();
        for (key, span) in held {
            guards.push((holder.lock(key).acquire().await.unwrap(), span));
        }
        let release_later = |(guard, span)| {
            let clock = world.clone();
            world.spawn(async move {
                clock.sleep(span).await;
                drop(guard);
            })
        };
        let _holding: Vec<_> = guards.into_iter().map(release_later).collect();
        let both = MultiRequest::new([east.lock("a"), west.lock("b")]);
        both.acquire_within(patience).await.err()
    })
}

/// No round of these clients has ended yet. Only the handshake has shown how far away the nodes are.
#[test]
fn distant_nodes_are_not_unreachable_if_they_had_no_time_to_answer() {
    for round_trip in [80, 300, 700] {
        for tenths in 1..40 {
            let patience = Duration::from_millis(round_trip * tenths / 10);
            let error = refusal_of_distant_nodes(round_trip, &[], patience);
            let is_blamed = matches!(error, Some(AcquireError::Unreachable { .. }));
            assert!(!is_blamed, "{round_trip} ms, {patience:?}: {error:?}");
        }
    }
}

/// The time to connect is no silence of the nodes.
#[test]
fn distant_nodes_of_a_new_client_are_not_called_silent_too_early() {
    for round_trip in [80, 300, 700] {
        for tenths in 1..40 {
            let span = Duration::from_millis(round_trip);
            let world = Hosts::new(3, 0).distant(&[round_trip; 3]);
            let client = world.clone().slow_to_connect(span).builder().build();
            let request = client.unwrap().lock("key");
            let result = world.run(request.acquire_within(span * tenths / 10));
            if let Err(AcquireError::Unreachable { refusal }) = result {
                assert!(refusal.has(|it| *it == Problem::Connecting), "{refusal}");
            }
        }
    }
}

/// The caller gets `a` so late that it has no time to ask for `b`.
#[test]
fn a_lock_that_has_waited_for_a_rival_until_shortly_before_its_deadline_is_contended() {
    for round_trip in [80, 300, 700] {
        for tenths in 0..40 {
            let (patience, left) = (SECOND * 10, Duration::from_millis(round_trip * tenths / 10));
            let held = [("a", patience.saturating_sub(left)), ("b", INTERVAL)];
            let error = refusal_of_distant_nodes(round_trip, &held, patience);
            let is_contended = matches!(error, Some(AcquireError::Contended { .. }));
            assert!(is_contended, "{round_trip} ms, {left:?}: {error:?}");
        }
    }
}

/// Otherwise the seed of a failed test would not reproduce the failure.
#[test]
fn a_seed_repeats_the_pauses_of_clients_and_their_choice_of_a_permit() {
    let run = |seed| {
        let world = Hosts::new(3, seed).uneven();
        let tasks = connected::<4>(&world).map(|client| {
            world.spawn(async move {
                let both = MultiRequest::new(["a", "b"].map(|key| client.lock(key)));
                both.acquire().await.unwrap().release().await;
                let permit = Semaphore::new(&client, "permit", 1_000)
                    .acquire()
                    .await
                    .unwrap();
                (permit.key().to_vec(), permit.token())
            })
        });
        tasks.map(|task| world.run(task))
    };
    assert!(always(|seed| run(seed) == run(seed)));
}

/// Another client takes the two keys in turn, so that it always holds one of the two parts.
#[test]
fn a_lock_of_busy_parts_reports_a_holder() {
    let error_in = |seed| {
        let world = Hosts::new(3, seed).distant(&[2; 3]);
        let [holder, waiter] = [(); 2].map(|()| world.builder().build().unwrap());
        let mut held = world.run(holder.lock("b").acquire()).unwrap();
        let clock = world.clone();
        let _turns = world.spawn(async move {
            for key in ["a", "b"].iter().cycle() {
                held = holder.lock(key).acquire().await.unwrap();
                clock.sleep(Duration::from_millis(300)).await;
            }
            drop(held);
        });
        let both = MultiRequest::new(["a", "b"].map(|key| waiter.lock(key)));
        let patience = Duration::from_secs(2) + Duration::from_millis(seed * 7);
        world.run(both.acquire_within(patience)).unwrap_err()
    };
    let is_contended = |error: &_| matches!(error, AcquireError::Contended { .. });
    let named = (0..100).map(error_in).filter(is_contended).count();
    assert!(named >= 90, "{named} of 100 errors name a holder");
}

#[test]
fn a_client_that_is_closed_before_it_connects_says_so() {
    let world = Hosts::new(1, 0).distant(&[100]);
    let client = world.builder().build().unwrap();
    let error = world.run(async move {
        client.close(Duration::ZERO).await;
        client.ready(INTERVAL).await.unwrap_err().to_string()
    });
    assert!(error.ends_with("the client is closed"), "{error}");
}

#[test]
fn a_job_hears_a_distant_node_if_a_near_one_has_lost_the_mark() {
    let world = Hosts::new(3, 0).distant(&[0, 0, 600]);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let job = client.job("report").every(INTERVAL);
        let run = || job.clone().run(async { Ok::<_, !>(()) });
        world.sleep(INTERVAL).await;
        assert_eq!(run().await.unwrap(), JobRun::Done(()));
        world.delete(0, "report");
        assert_matches!(run().await.unwrap(), JobRun::DoneElsewhere(_));
    });
}

/// The node is out of reach from the end of the job until about the end of the lease. Then both hosts race for it.
#[test]
fn a_host_does_not_take_the_mark_of_a_second_run_for_its_own() {
    let mut second_runs = 0;
    for (lease, outages) in [(10_000, 9_600..10_000), (1_200, 1_000..1_400)] {
        for outage in outages.step_by(2) {
            let world = Hosts::new(1, outage);
            let [first, second] = [(); 2].map(|()| {
                let client = world.builder().build().unwrap();
                let job = client.job("report").every(60 * INTERVAL);
                job.ttl(Duration::from_millis(lease))
            });
            let clock = world.clone();
            let first = world.spawn(first.run(async move {
                clock.sleep(Duration::from_millis(50)).await;
                clock.refuse(0, Duration::from_millis(outage));
                clock.cut(0);
                Ok::<_, !>(())
            }));
            let (first, second) = world.clone().run(async move {
                world.sleep(Duration::from_millis(20)).await;
                let second = second.run(async { Ok::<_, !>(()) }).await;
                (first.await.unwrap(), second.unwrap())
            });
            if second == JobRun::Done(()) {
                second_runs += 1;
                assert_eq!(first, JobRun::DoneUnmarked(()), "outage of {outage} ms");
            }
        }
    }
    assert!(second_runs > 0);
}

/// The first host has not renewed its lease since, so only its release can show the loss.
#[test]
fn a_host_is_told_if_its_key_was_deleted_and_the_job_ran_twice() {
    let world = Hosts::new(1, 0);
    let [first, second] = [(); 2].map(|()| {
        let client = world.builder().build().unwrap();
        client.job("report").every(INTERVAL)
    });
    let run = world.clone().run(first.run(async move {
        world.delete(0, "report");
        second.run(async { Ok::<_, !>(()) }).await
    }));
    assert_eq!(run.unwrap(), JobRun::DoneUnmarked(JobRun::Done(())));
}

/// The work ends before the next renewal, so only the release can show the loss.
#[test]
fn work_fails_if_its_key_was_deleted_on_a_quorum() {
    let lost_cause = |deleted, is_taken: bool| {
        let world = Hosts::new(3, 0);
        let [client, other] = [(); 2].map(|()| world.builder().build().unwrap());
        let run = world.clone().run(client.lock("key").run(async move {
            world.sleep(Duration::from_secs(1)).await;
            (0..deleted).for_each(|node| world.delete(node, "key"));
            if is_taken {
                let guard = other.lock("key").try_acquire().await.unwrap();
                drop(guard.detach().unwrap());
            }
        }));
        run.map_err(|error| match error {
            RunError::Lost(lost) => Some(lost.cause),
            RunError::Acquire(_) => None,
        })
    };
    assert_eq!(lost_cause(1, false), Ok(()));
    assert_eq!(lost_cause(2, false), Err(Some(LostCause::KeyMissing)));
    assert_eq!(lost_cause(3, true), Err(Some(LostCause::Overtaken)));
}

/// The work may have failed because a second host ran it at the same time.
#[test]
fn a_job_that_fails_is_told_that_its_key_was_deleted() {
    let world = Hosts::new(1, 0);
    let job = world.builder().build().unwrap().job("report");
    let run = world.clone().run(job.every(INTERVAL).run(async move {
        world.delete(0, "report");
        Err::<(), _>(())
    }));
    assert_matches!(run, Err(RunError::Lost(_)));
}

/// A renewal finds that the key is gone, but the holder does not look at its guard.
#[test]
fn a_late_release_still_says_that_the_key_was_deleted() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let release = world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        world.delete(0, "key");
        world.sleep(INTERVAL).await;
        guard.release().await
    });
    assert_eq!(release.lost.map(|it| it.cause), Some(LostCause::KeyMissing));
}

/// Another client may get the lock as soon as a node has the release, and the answer may come much later.
#[test]
fn other_tasks_learn_of_a_release_before_it_is_sent() {
    for finishes in [false, true] {
        let world = Hosts::new(1, 0);
        let client = world.builder().build().unwrap();
        world.clone().run(async move {
            let guard = client.lock("key").acquire().await.unwrap();
            let lost = world.spawn(guard.lost());
            world.freeze(0, Duration::from_secs(1));
            let _release = if finishes {
                world.spawn(guard.finish(INTERVAL))
            } else {
                world.spawn(guard.release())
            };
            let lost = within(&world, Duration::from_millis(1), lost).await;
            assert_eq!(lost.map(|it| it.cause), Some(LostCause::Released));
        });
    }
}

/// `lost` is ready shortly before the lease ends, so the guard may be gone before the core reports the loss.
#[test]
fn each_loss_is_counted_once() {
    for keeps_guard in [Duration::ZERO, INTERVAL] {
        let world = Hosts::new(1, 0);
        let client = world.builder().build().unwrap();
        world.clone().run(async move {
            drop(client.lock("other").acquire().await.unwrap());
            let guard = client.lock("key").acquire().await.unwrap();
            world.freeze(0, INTERVAL * 2);
            guard.lost().await;
            if !keeps_guard.is_zero() {
                world.sleep(keeps_guard).await;
                assert_eq!(client.metrics().lost, 1);
            }
            drop(guard);
            world.sleep(INTERVAL).await;
            assert_eq!(client.metrics().lost, 1);
        });
    }
}

/// The first request fails because the node is down, and the last one because the client refuses it.
#[test]
fn the_metrics_count_failed_requests_and_the_time_waited() {
    let world = Hosts::new(1, 0);
    world.refuse(0, SECOND * 2);
    let client = world.builder().build().unwrap();
    world.run(async move {
        client.lock("key").acquire_within(SECOND).await.unwrap_err();
        let mut waited = Duration::ZERO;
        for key in ["a", "b"] {
            waited += client.lock(key).acquire().await.unwrap().grant().waited;
        }
        client.close(INTERVAL).await;
        assert!(client.lock("key").acquire().await.is_err());
        let metrics = client.metrics();
        assert_eq!((metrics.failed, metrics.waited), (2, waited));
    });
}

/// The node answers in time, but the caller's task runs again only after the lease.
#[test]
fn a_caller_that_wakes_late_still_learns_that_the_key_was_deleted() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let release = world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        world.delete(0, "key");
        let mut release = pin!(guard.release());
        assert!(within(&world, Duration::ZERO, &mut release).await.is_none());
        world.sleep(INTERVAL).await;
        release.await
    });
    assert_eq!(release.lost.map(|it| it.cause), Some(LostCause::KeyMissing));
}

/// The host is paused between its first try and the answer, and loses the lock. Another host may have done the job since.
#[test]
fn a_host_whose_first_lease_has_expired_may_have_missed_the_mark() {
    let world = Hosts::new(1, 0);
    let job = world.builder().build().unwrap().job("job").every(INTERVAL);
    let turn = world.clone().run(async move {
        world.sleep(Duration::from_secs(1)).await;
        let mut turn = pin!(job.acquire_within(INTERVAL * 2));
        assert!(within(&world, Duration::ZERO, &mut turn).await.is_none());
        world.sleep(Duration::from_secs(1)).await;
        world.delete(0, "job");
        world.sleep(INTERVAL * 3 / 5).await;
        turn.await
    });
    assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
}

/// One host does the job. The other one starts at the same tick, and reaches no node for `outage`.
fn after_an_outage(job: fn(Job) -> Job, outage: Duration) -> Result<JobTurn, AcquireError> {
    let world = Hosts::new(1, 0);
    let host = || job(world.builder().build().unwrap().job("job"));
    let done = world.run(host().run(async { Ok::<_, !>(()) }));
    assert_eq!(done, Ok(JobRun::Done(())));
    world.freeze(0, outage);
    let second = host();
    world.run(async move { second.acquire_within(INTERVAL).await })
}

#[test]
fn a_host_that_reaches_no_node_while_the_mark_lasts_does_not_run_the_job() {
    let every = |job: Job| job.every(INTERVAL);
    let turn = after_an_outage(every, INTERVAL / 3);
    assert_matches!(turn, Ok(JobTurn::DoneElsewhere(_)));
    // the second outage lasts for longer than the host waits
    for outage in [INTERVAL * 3 / 5, INTERVAL * 2] {
        let error = after_an_outage(every, outage).unwrap_err();
        assert_matches!(error, AcquireError::MayBeDone { .. }, "{error}");
        assert_eq!(error.refusal().unwrap().problems.len(), 1, "{error}");
    }
    // this kind of job may run as soon as its mark has ended
    let turn = after_an_outage(|job| job.at_least(INTERVAL / 2), INTERVAL * 3 / 5);
    assert_matches!(turn, Ok(JobTurn::Mine(_)));
}

/// If the host waited for the end of the outage, it would take the mark of a later run for its own.
#[test]
fn a_host_skips_its_run_without_waiting_for_the_end_of_the_outage() {
    for outage in [Hosts::freeze, Hosts::refuse] {
        let world = Hosts::new(1, 0);
        outage(&world, 0, INTERVAL * 5);
        let job = world.builder().build().unwrap().job("job").every(INTERVAL);
        let error = world.run(job.run(async { Ok::<_, ()>(()) })).unwrap_err();
        let is_skipped = matches!(error, RunError::Acquire(AcquireError::MayBeDone { .. }));
        assert!(is_skipped, "{error}");
        assert!(world.time() < INTERVAL * 3 / 5, "{:?}", world.time());
    }
}

/// The host can no longer run the job, but it can still learn the result.
#[test]
fn a_host_in_doubt_waits_for_a_holder_that_it_sees() {
    let world = Hosts::new(1, 0);
    let [first, second] = connected(&world).map(|it| it.job("job").at_least(SECOND * 8));
    let clock = world.clone();
    let _first = world.spawn(first.run(async move {
        clock.sleep(INTERVAL).await;
        Ok::<_, ()>(())
    }));
    let turn = world.clone().run(async move {
        world.sleep(SECOND).await;
        let mut turn = pin!(second.acquire_within(Duration::MAX));
        assert!(within(&world, SECOND, &mut turn).await.is_none());
        world.sleep(SECOND * 10).await;
        // the next inspection fails
        world.freeze(0, SECOND * 2);
        turn.await
    });
    assert_matches!(turn, Ok(JobTurn::DoneElsewhere(_)));
}

/// The outage is shorter than a round, so the first try of the second host is granted after the mark has expired.
#[test]
fn a_host_whose_first_try_outlasts_the_mark_does_not_run_the_job() {
    for (interval, outage, patience) in [
        (SECOND * 6, SECOND * 4, Duration::ZERO),
        (SECOND, SECOND * 3 / 4, INTERVAL),
    ] {
        let world = Hosts::new(1, 0);
        let [first, second] = connected(&world).map(|it| it.job("job").every(interval));
        let done = world.run(first.run(async { Ok::<_, !>(()) }));
        assert_eq!(done, Ok(JobRun::Done(())));
        world.freeze(0, outage);
        let turn = world.run(async move { second.acquire_within(patience).await });
        assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
    }
}

/// The connection breaks at the end of the job. It is back after the end of the mark, but before the report of the release is due.
#[test]
fn a_job_is_not_done_if_an_outage_has_outlasted_its_mark() {
    let world = Hosts::new(1, 0);
    let [client] = connected(&world);
    let network = world.clone();
    let run = world.run(client.job("job").every(SECOND).run(async move {
        network.refuse(0, SECOND);
        network.cut(0);
        Ok::<_, ()>(())
    }));
    assert_eq!(run, Ok(JobRun::DoneUnmarked(())));
}

/// The first try finds the node in quarantine. But the later outage hides the mark, so the error must name the outage.
#[test]
fn a_host_in_doubt_names_the_outage_that_has_hidden_the_mark() {
    let second = Duration::from_secs(1);
    let world = Hosts::new(1, 0);
    world.restart_empty(0);
    let builder = world.builder().restart_check(RestartCheck::Uptime);
    let job = builder.build().unwrap().job("job").at_least(second * 20);
    let turn = world.clone().run(async move {
        let turn = world.spawn(async move { job.acquire_within(INTERVAL * 5).await });
        world.sleep(second).await;
        world.refuse(0, second * 8);
        world.cut(0);
        turn.await
    });
    let error = turn.unwrap_err().to_string();
    assert!(error.contains("may be done"), "{error}");
    assert!(error.contains("not connected"), "{error}");
}

/// Each look for the mark times out, so only the failed request names the node.
#[test]
fn a_host_in_doubt_names_a_node_that_is_frozen() {
    let second = Duration::from_secs(1);
    let world = Hosts::new(1, 0);
    let [first, other] = [(); 2].map(|()| world.builder().build().unwrap());
    let turn = world.clone().run(async move {
        let _guard = first.lock("job").acquire().await.unwrap();
        let job = other.job("job").every(second * 8);
        let turn = world.spawn(async move { job.acquire_within(second * 3).await });
        world.sleep(second).await;
        world.freeze(0, INTERVAL);
        turn.await
    });
    let error = turn.unwrap_err();
    assert_matches!(error, AcquireError::MayBeDone { .. }, "{error}");
    assert_eq!(error.refusal().unwrap().problems.len(), 1, "{error}");
}

/// Another host runs the job all the time. The waiting host is in doubt if the node is frozen for longer than a mark lasts.
#[test]
fn a_host_that_gives_up_says_why() {
    let error_after = |outage, closes: bool| {
        let world = Hosts::new(1, 0);
        let [first, other] = connected(&world);
        let _guard = world.run(first.lock("job").acquire()).unwrap();
        let job = other.job("job").every(SECOND * 8);
        let turn = world.spawn(async move { job.acquire_within(SECOND * 10).await });
        pass(&world, SECOND);
        world.freeze(0, outage);
        pass(&world, SECOND * 5);
        if closes {
            world.run(async move { other.close(SECOND).await });
        }
        world.run(turn).unwrap_err()
    };
    let error = error_after(Duration::ZERO, false);
    assert_matches!(error, AcquireError::Contended { .. }, "{error}");
    let error = error_after(SECOND * 4, false);
    assert_matches!(error, AcquireError::MayBeDone { .. }, "{error}");
    assert_eq!(error.refusal().unwrap().problems.len(), 1, "{error}");
    let error = error_after(SECOND * 4, true);
    assert_matches!(error, AcquireError::Closed, "{error}");
}

/// A login token ages while the client connects, for example through sentinels.
#[test]
fn credentials_are_renewed_in_time_after_a_slow_connect() {
    let world = Hosts::new(1, 0).slow_to_connect(SECOND * 2);
    let asked = Arc::new(Mutex::new(Vec::new()));
    let (times, clock) = (Arc::clone(&asked), world.clone());
    let builder = world.builder().logins(move || {
        times.lock().unwrap().push(clock.time());
        let (username, password) = (None, "token".into());
        ready(Ok(Login {
            credentials: Credentials { username, password },
            renew_after: Some(SECOND * 5),
        }))
    });
    let (_client, clock) = (builder.build().unwrap(), world.clone());
    world.run(async move { clock.sleep(SECOND * 8).await });
    let asked = asked.lock().unwrap();
    assert_eq!((asked[1].saturating_sub(asked[0])).as_secs(), 5);
}

/// The time is over after the first try and the first look for the mark.
#[test]
fn a_host_that_gives_up_soon_does_not_blame_a_healthy_node() {
    let world = Hosts::new(3, 0);
    let [client] = connected(&world);
    (0..2).for_each(|node| world.freeze(node, INTERVAL));
    let job = client.job("job").every(INTERVAL);
    let turn = world.run(async move { job.acquire_within(SECOND * 2).await });
    let error = turn.unwrap_err();
    assert_eq!(error.refusal().unwrap().problems.len(), 2, "{error}");
}

/// A host waits on a node where it can't get the lock, and which shows no mark. After `span`, its connection breaks. If `is_replaced`,
/// the address then leads to another server, as it does when a host learns of a failover. The lock is free afterwards.
fn turn_after_new_connection(span: Duration, is_replaced: bool) -> Result<JobTurn, AcquireError> {
    let world = Hosts::new(2, 0);
    let [rival, host] = [(); 2].map(|()| {
        let builder = world.empty_builder().nodes(["127.0.0.1:1"]).unwrap();
        builder.build().unwrap()
    });
    world.clone().run(async move {
        let guard = rival.lock("job").acquire().await.unwrap();
        let job = host.job("job").every(INTERVAL);
        let turn = world.spawn(async move { job.acquire_within(INTERVAL).await });
        world.sleep(span).await;
        guard.detach().unwrap();
        if is_replaced {
            world.swap(0, 1);
        } else {
            world.cut(0);
        }
        turn.await
    })
}

/// The former primary never got the mark that another host may have left on the new one.
#[test]
fn a_host_that_has_waited_on_a_former_primary_does_not_run_the_job() {
    let turn = turn_after_new_connection(INTERVAL * 3 / 5, true);
    assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
    let error = turn.unwrap_err().to_string();
    assert!(error.contains("server of the key has changed"), "{error}");
    // in the first case, a mark would still be there
    for (span, is_replaced) in [(INTERVAL * 2 / 5, true), (INTERVAL * 3 / 5, false)] {
        let turn = turn_after_new_connection(span, is_replaced);
        assert_matches!(turn, Ok(JobTurn::Mine(_)), "{span:?}");
    }
}

/// The two other nodes have shown all the time that the job was not done.
#[test]
fn a_host_takes_over_a_failed_job_although_one_of_three_nodes_has_restarted() {
    let world = Hosts::new(3, 0);
    let [first, second] = connected(&world);
    let turn = world.clone().run(async move {
        let guard = first.lock("job").acquire().await.unwrap();
        let job = second.job("job").every(INTERVAL);
        let turn = world.spawn(async move { job.acquire_within(INTERVAL).await });
        world.sleep(SECOND * 5).await;
        world.restart_empty(0);
        world.sleep(INTERVAL * 3 / 5).await;
        guard.release().await;
        turn.await
    });
    assert_matches!(turn, Ok(JobTurn::Mine(_)));
}

/// The connection breaks between the grant and the next step of the host's task. No server is known to be new.
#[test]
fn a_host_takes_over_a_failed_job_although_its_node_is_down_right_after_the_grant() {
    let world = Hosts::new(1, 0);
    let [first, second] = connected(&world);
    let turn = world.clone().run(async move {
        let guard = first.lock("job").acquire().await.unwrap();
        let job = second.job("job").every(INTERVAL);
        let mut turn = pin!(job.acquire_within(INTERVAL));
        assert!(within(&world, INTERVAL * 3 / 5, &mut turn).await.is_none());
        guard.release().await;
        world.sleep(SECOND / 10).await;
        world.refuse(0, SECOND);
        world.cut(0);
        world.sleep(SECOND / 10).await;
        turn.await
    });
    assert_matches!(turn, Ok(JobTurn::Mine(_)));
}

/// Connects two clients to the first three nodes. A test can swap one of these nodes for a spare one.
fn on_three_nodes(world: &Hosts) -> [Client; 2] {
    let clients = [(); 2].map(|()| client_with_own_addresses(world, 1).0);
    pass(world, SECOND);
    clients
}

/// Two of three nodes fail over, and the host has reached only one of the new primaries so far.
#[test]
fn a_node_that_is_down_does_not_vouch_for_its_former_server() {
    let world = Hosts::new(5, 0);
    let [rival, host] = on_three_nodes(&world);
    let turn = world.clone().run(async move {
        let guard = rival.lock("job").acquire().await.unwrap();
        let job = host.job("job").every(INTERVAL);
        let turn = world.spawn(async move { job.acquire_within(INTERVAL).await });
        world.sleep(INTERVAL * 3 / 5).await;
        guard.detach().unwrap();
        world.delete(2, "job");
        world.refuse(4, INTERVAL);
        world.swap(0, 3);
        world.swap(1, 4);
        turn.await
    });
    let error = turn.unwrap_err();
    assert_matches!(error, AcquireError::MayBeDone { .. }, "{error}");
    let problems = &*error.refusal().unwrap().problems;
    assert_matches!(
        problems,
        [(_, Problem::Replaced), (_, Problem::Disconnected(_))],
        "{error}"
    );
}

/// An inspection ends before the slowest node answers. The host must still notice when the server of that node is replaced.
#[test]
fn a_host_notices_a_new_server_on_its_most_distant_node() {
    let world = Hosts::new(5, 0).distant(&[1, 1, 50, 1, 50]);
    let [rival, host] = on_three_nodes(&world);
    let turn = world.clone().run(async move {
        let guard = rival.lock("job").acquire().await.unwrap();
        let job = host.job("job").every(INTERVAL);
        let turn = world.spawn(async move { job.acquire_within(INTERVAL).await });
        world.sleep(INTERVAL * 3 / 5).await;
        world.swap(2, 4);
        world.sleep(SECOND * 3).await;
        guard.detach().unwrap();
        world.delete(1, "job");
        world.swap(0, 3);
        turn.await
    });
    assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
}

/// The client still remembers the former server when the wait begins. But during the wait, it reaches only the new server.
#[test]
fn a_restart_just_before_the_wait_does_not_keep_a_host_from_a_failed_job() {
    let world = Hosts::new(1, 0);
    let address = "127.0.0.2:1";
    let builder = world.empty_builder().nodes([address]).unwrap();
    let second = builder.build().unwrap();
    let [first] = connected(&world);
    let turn = world.clone().run(async move {
        world.partition(address.parse().unwrap(), INTERVAL);
        world.restart_empty(0);
        let guard = first.lock("job").acquire().await.unwrap();
        world.partition(address.parse().unwrap(), SECOND * 3);
        let job = second.job("job").every(INTERVAL);
        let turn = world.spawn(async move { job.acquire_within(INTERVAL).await });
        world.sleep(INTERVAL * 3 / 5).await;
        guard.release().await;
        turn.await
    });
    assert_matches!(turn, Ok(JobTurn::Mine(_)));
}

/// The node is frozen for 4 s of the handshake, so the first reading of its clock is uncertain by 4 s.
#[test]
fn a_slow_handshake_does_not_hide_a_later_jump_of_the_clock() {
    let world = Hosts::new(1, 0).distant(&[100]);
    let builder = world.builder().restart_check(RestartCheck::Uptime);
    let idle = builder.build().unwrap();
    world.clone().run(async move {
        world.sleep(Duration::from_millis(120)).await;
        world.freeze(0, SECOND * 4);
        world.sleep(SECOND * 6).await;
        let holder = world.builder().build().unwrap();
        let _guard = holder.lock("key").ttl(SECOND * 3).acquire().await.unwrap();
        world.set_ahead(0, SECOND * 7 / 2);
        let error = idle.lock("key").try_acquire().await.unwrap_err();
        assert!(error.to_string().contains("quarantine"), "{error}");
    });
}

/// The token of the first waiter may be too high after its slow handshake, but its place in the queue must not be.
#[test]
fn a_slow_handshake_does_not_cost_the_place_in_a_fair_queue() {
    let world = Hosts::new(1, 0).distant(&[20]);
    let (first, second) = world.clone().run(async move {
        let client = || world.builder().fairness(Fairness::QUEUE).build().unwrap();
        let wait = |client: Client| {
            let clock = world.clone();
            world.spawn(async move { client.lock("key").run(async { clock.time() }).await })
        };
        let (holder, late) = (client(), client());
        let guard = holder.lock("key").acquire().await.unwrap();
        let first = wait(client());
        world.sleep(Duration::from_millis(25)).await;
        world.freeze(0, SECOND * 4);
        world.sleep(SECOND * 2).await;
        let second = wait(late);
        world.sleep(SECOND * 4).await;
        guard.release().await;
        (first.await.unwrap(), second.await.unwrap())
    });
    assert!(first < second, "{first:?}, {second:?}");
}

/// A firewall has forgotten the connection. The client starts a probe each second, and each one needs longer than that: the node is
/// distant, a packet is lost, or the name has dead addresses.
#[test]
fn a_probe_counts_although_the_next_one_has_begun() {
    let world = Hosts::new(1, 0).slow_to_connect(Duration::from_millis(1_200));
    let client = world.builder().build().unwrap();
    let guard = world.run(client.lock("key").acquire()).unwrap();
    world.clog(0, INTERVAL);
    // `quorlock run` would end its command after this time
    pass(&world, Duration::from_millis(7_400));
    assert!(guard.remaining() > SECOND * 5, "{:?}", guard.remaining());
}

/// If `unlock` waited, it could find the mark of the next run, and report that it has failed.
#[test]
fn unlock_does_not_wait_for_a_key_that_it_will_keep() {
    let world = Hosts::new(3, 0);
    let [host] = connected(&world);
    let builder = world.empty_builder().nodes(["127.0.0.1:3"]).unwrap();
    let stray = builder.build().unwrap();
    world.clone().run(async move {
        let _key = stray.lock("job").acquire().await.unwrap();
        let guard = host.lock("job").acquire().await.unwrap();
        guard.finish(INTERVAL).await;
        let began = world.time();
        assert_eq!(host.unlock("job").await.unwrap().holder, Holder::Free);
        assert!(world.time() < began + Duration::from_millis(100));
    });
}

/// Two owners have one node each, so they block the lock. While `unlock` waits, one of them may give up, or the third node may
/// freeze. Then the first owner may be about to get the lock, or may have it.
#[test]
fn unlock_deletes_a_key_without_a_quorum_only_if_it_still_blocks_the_lock() {
    for (gives_up, freezes) in [(false, false), (true, false), (false, true)] {
        let world = Hosts::new(3, 0);
        let [operator] = connected(&world);
        let owners = client_for_each_node(&world);
        let [_first, second] = owners.map(|it| world.run(it.lock("key").acquire()).unwrap());
        let unlocked = world.spawn(async move { operator.unlock("key").await });
        pass(&world, SECOND / 10);
        if gives_up {
            world.run(second.release());
        }
        if freezes {
            world.freeze(2, INTERVAL);
        }
        world.run(unlocked).unwrap();
        let is_kept = world.look(0, &"key".into()).is_some();
        assert_eq!(is_kept, gives_up || freezes, "{gives_up}, {freezes}");
    }
}

/// A client has two of four nodes, so it blocks the lock. Its commands to the other two are late. If `unlock` deleted its keys, the
/// client would still count those votes, and the next client would get the same nodes.
#[test]
fn unlock_does_not_delete_a_vote_that_can_still_win() {
    for delay in [100, 300, 1_000, 3_000, 4_900].map(Duration::from_millis) {
        let world = Hosts::new(4, 0);
        // by default, the client would replace its silent connections after a second
        let timing = Timing {
            stall_after: INTERVAL,
            stall_limit: INTERVAL,
            ..Timing::DEFAULT
        };
        let slow = world.builder().timing(timing).build().unwrap();
        pass(&world, SECOND);
        world.clog(2, delay);
        world.clog(3, INTERVAL);
        world.clone().run(async move {
            let began = world.time();
            let first = world.spawn(slow.lock("key").try_acquire());
            let operator = world.builder().build().unwrap();
            operator.unlock("key").await.unwrap();
            let took = world.time().saturating_sub(began);
            let first = first.await.unwrap();
            let second = operator.lock("key").try_acquire().await;
            assert!(first.is_held(), "{delay:?}");
            assert!(second.is_err(), "two holders with a delay of {delay:?}");
            assert!(took < delay + SECOND / 2, "{took:?} for {delay:?}");
        });
    }
}

/// Dead owners have three of four nodes. Some nodes miss a read, so for a moment they seem to have no keys, or a quorum.
#[test]
fn a_missed_read_changes_neither_the_wait_nor_the_result_of_unlock() {
    for (cut_at, cut) in [(Duration::ZERO, &[0, 1, 2][..]), (SECOND, &[3])] {
        let world = Hosts::new(4, 0);
        let [operator] = connected(&world);
        world.clone().run(async move {
            let mut keys = Vec::new();
            for nodes in [&["127.0.0.1:1", "127.0.0.1:2"][..], &["127.0.0.1:3"]] {
                let stray = world.empty_builder().nodes(nodes).unwrap().build().unwrap();
                let request = stray.lock("key").auto_extend(false);
                keys.push(request.acquire().await.unwrap());
            }
            let found = operator.inspect("key").await.unwrap();
            let (began, trouble) = (world.time(), world.clone());
            let _trouble = world.spawn(async move {
                trouble.sleep(cut_at).await;
                for node in cut {
                    trouble.refuse(*node, SECOND / 3);
                    trouble.cut(*node);
                }
            });
            world.sleep(Duration::from_millis(1)).await;
            let status = operator.unlock_owners("key", &found).await.unwrap();
            assert_eq!(status.holder, Holder::Free, "{cut:?}");
            assert!(world.time() > began + SECOND * 9 / 2, "{cut:?}");
        });
    }
}

/// A round lasts for half of its lease, and at most for 5 s.
#[test]
fn unlock_frees_a_blocked_lock_before_its_keys_expire() {
    for (ttl, round) in [(SECOND * 4, SECOND * 2), (INTERVAL, SECOND * 5)] {
        let world = Hosts::new(3, 0);
        let [operator] = connected(&world);
        world.clone().run(async move {
            let mut keys = Vec::new();
            for node in ["127.0.0.1:1", "127.0.0.1:2"] {
                let builder = world.empty_builder().nodes([node]).unwrap();
                let stray = builder.max_ttl(Ttl::new(ttl).unwrap()).build().unwrap();
                let request = stray.lock("key").ttl(ttl).auto_extend(false);
                keys.push(request.acquire().await.unwrap());
            }
            let began = world.time();
            assert_eq!(operator.unlock("key").await.unwrap().holder, Holder::Free);
            let took = world.time().saturating_sub(began);
            assert!(round <= took && took < round + SECOND / 2, "{took:?}");
        });
    }
}

/// The other nodes are in quarantine, so the lock stays blocked.
#[test]
fn unlock_does_not_wait_for_an_owner_that_has_given_up() {
    let world = Hosts::new(3, 0);
    (1..3).for_each(|node| world.restart_empty(node));
    let [operator] = connected(&world);
    let [stray, _] = client_for_each_node(&world);
    let guard = world.run(stray.lock("key").acquire()).unwrap();
    let began = world.time();
    let unlocked = world.spawn(async move { operator.unlock("key").await });
    pass(&world, SECOND);
    world.run(guard.release());
    world.run(unlocked).unwrap();
    assert!(world.time() < began + SECOND * 3 / 2);
}

/// Too few nodes are free because of the new holder. So the other key is not in the way.
#[test]
fn unlock_keeps_a_key_without_a_quorum_beside_a_new_holder() {
    let world = Hosts::new(3, 0);
    let [client] = connected(&world);
    let [stray, _] = client_for_each_node(&world);
    world.clone().run(async move {
        let _key = stray.lock("key").acquire().await.unwrap();
        let found = client.inspect("key").await.unwrap();
        let _guard = client.lock("key").acquire().await.unwrap();
        let status = client.unlock_owners("key", &found).await.unwrap();
        assert_matches!(status.holder, Holder::Held { .. }, "{status:?}");
        assert!(world.look(0, &"key".into()).is_some());
    });
}

/// One node is down, so the old mark may be left there. But all marks have the same owner.
#[test]
fn unlock_keeps_the_mark_of_the_next_run() {
    let world = Hosts::new(3, 0);
    world.refuse(2, INTERVAL);
    let [host, operator] = connected(&world);
    let job = || host.job("job").every(INTERVAL);
    let run = || world.run(job().run(async { Ok::<_, ()>(()) }));
    assert_eq!(run(), Ok(JobRun::Done(())));
    let unlocked = world.spawn(async move { operator.unlock("job").await });
    pass(&world, SECOND / 20);
    assert_eq!(run(), Ok(JobRun::Done(())));
    world.run(unlocked).unwrap();
    assert_matches!(run(), Ok(JobRun::DoneElsewhere(_)));
}

/// The near nodes are connected already, and they are a quorum.
#[test]
fn a_new_client_unlocks_a_key_on_a_distant_node_too() {
    let world = Hosts::new(3, 0).distant(&[100]);
    let [host, _] = client_for_each_node(&world);
    world.clone().run(async move {
        let guard = host.lock("job").acquire().await.unwrap();
        guard.finish(INTERVAL).await;
        let operator = world.builder().build().unwrap();
        operator.ready(SECOND).await.unwrap();
        operator.unlock("job").await.unwrap();
        assert_eq!(world.look(0, &"job".into()), None);
    });
}

#[test]
fn inspections_at_the_same_time_get_their_own_answers() {
    let world = Hosts::new(1, 0);
    let [client] = connected(&world);
    world.clone().run(async move {
        let _guard = client.lock("held").acquire().await.unwrap();
        let both = smol::future::zip(client.inspect("held"), client.inspect("free"));
        let (held, free) = within(&world, SECOND, both).await.unwrap();
        assert_matches!(held.unwrap().holder, Holder::Held { .. });
        assert_eq!(free.unwrap().holder, Holder::Free);
    });
}

/// Node 2 is down, so the lock has a bare quorum. Then node 1 loses the key, and only node 0 confirms the mark.
#[test]
fn a_job_is_not_done_if_its_key_is_missing_on_a_bare_quorum() {
    let world = Hosts::new(3, 0);
    world.refuse(2, INTERVAL);
    let job = world.builder().build().unwrap().job("job").every(INTERVAL);
    let nodes = world.clone();
    let run = world.run(job.run(async move {
        nodes.delete(1, "job");
        Ok::<_, ()>(())
    }));
    assert_eq!(run, Ok(JobRun::DoneUnmarked(())));
}

/// Otherwise a job with a lock inside it would need nine times the stack of its work.
#[test]
fn the_future_of_run_contains_its_work_only_once() {
    const SIZE: usize = 16_000;
    let work = || async {
        let buffer = [0_u8; SIZE];
        core::future::ready(()).await;
        Ok::<_, ()>(buffer.len())
    };
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let nested = client.job("job").run(client.lock("key").run(work()));
    assert!(size_of_val(&nested) < SIZE * 3 / 2);
    let guard = world.run(client.lock("one").acquire()).unwrap();
    assert!(size_of_val(&guard.run(work())) < SIZE * 3 / 2);
    let parts = world
        .run(MultiRequest::new([client.lock("part")]).acquire())
        .unwrap();
    assert!(size_of_val(&parts.run(work())) < SIZE * 3 / 2);
}

/// The work has ended in time. An error could make the caller repeat it.
#[test]
fn a_key_that_expires_during_the_release_is_no_loss() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    let lease = Duration::from_millis(500);
    let release = world.clone().run(async move {
        let guard = client.lock("key").ttl(lease).acquire().await.unwrap();
        world.freeze(0, lease * 3 / 2);
        guard.release().await
    });
    assert_eq!(
        (release.verdict, release.lost),
        (Verdict::ExpiredEarlier, None)
    );
}

/// The host is cut off long after the end of its patience. Meanwhile, the other host may end the job, and its mark may expire.
#[test]
fn a_host_that_waits_longer_still_knows_that_it_may_have_missed_the_mark() {
    let second = Duration::from_secs(1);
    let world = Hosts::new(1, 0);
    let [first, other] = [(); 2].map(|()| world.builder().build().unwrap());
    let turn = world.clone().run(async move {
        let guard = first.lock("report").acquire().await.unwrap();
        let job = other.job("report").every(second * 250);
        let job = job.wait_while_running(second * 180);
        let turn = world.spawn(async move { job.acquire_within(second * 60).await });
        world.sleep(second * 112).await;
        world.refuse(0, second * 40);
        world.cut(0);
        drop(guard);
        turn.await
    });
    assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
}

/// Waits as `quorlock run --every 610s report` does.
fn wait_for_report(world: &Hosts, request: Request) -> smol::Task<Result<JobTurn, AcquireError>> {
    let job = Job::new(request).every(SECOND * 610);
    let job = job.wait_while_running(SECOND * 305);
    world.spawn(async move { job.acquire_within(INTERVAL).await })
}

#[test]
fn a_host_takes_over_a_failed_job_after_short_outages_at_any_time() {
    for outages in [&[58][..], &[118], &[58, 118], &[0, 58]] {
        let world = Hosts::new(1, 0);
        let [first, other] = connected(&world);
        let guard = world.run(first.lock("report").acquire()).unwrap();
        let turn = wait_for_report(&world, other.lock("report"));
        for second in 0..135 {
            if outages.contains(&second) {
                world.refuse(0, SECOND * 3);
                world.cut(0);
            }
            pass(&world, SECOND);
        }
        assert!(guard.is_held());
        drop(guard);
        let turn = world.run(turn);
        assert_matches!(turn, Ok(JobTurn::Mine(_)), "{outages:?}");
    }
}

#[test]
fn a_host_waits_beyond_its_patience_only_if_it_has_seen_the_job_run() {
    for (outage, seconds) in [(Duration::ZERO, 305), (INTERVAL * 60, 60)] {
        let world = Hosts::new(1, 0);
        let [first] = connected(&world);
        let _guard = world.run(first.lock("report").acquire()).unwrap();
        world.refuse(0, outage);
        let [other] = connected(&world);
        let error = world
            .run(wait_for_report(&world, other.lock("report")))
            .unwrap_err();
        assert_eq!(error.refusal().unwrap().waited.as_secs(), seconds);
    }
}

/// The node has no replica, so the host can't get the lock even after the other key is gone.
#[test]
fn with_replicas_a_host_waits_beyond_its_patience_only_if_the_job_still_runs() {
    let world = Hosts::new(1, 0);
    let host = world
        .builder()
        .replicas(Replication::new(1))
        .build()
        .unwrap();
    let [first] = connected(&world);
    let guard = world.run(first.lock("report").acquire()).unwrap();
    let turn = wait_for_report(&world, host.lock("report"));
    pass(&world, SECOND * 5);
    drop(guard);
    let error = world.run(turn).unwrap_err();
    assert!(world.time() < INTERVAL + SECOND * 5, "{error}");
}

/// A new request would not know that the key was deleted, and would lose its place in a fair queue.
#[test]
fn a_host_keeps_its_request_when_its_patience_ends() {
    for tenths in (560..600).step_by(5) {
        let world = Hosts::new(1, 0);
        let [first, other] = connected(&world);
        let guard = world.run(first.lock("report").acquire()).unwrap();
        pass(&world, SECOND);
        let turn = wait_for_report(&world, other.lock("report"));
        pass(&world, SECOND / 10 * tenths);
        world.delete(0, "report");
        assert_matches!(world.run(turn), Ok(JobTurn::Mine(_)));
        assert!(!guard.is_held(), "two hosts run the job");
    }
}

/// The first answers differ, so `inspect` waits for the frozen node. It must give up before the job gives up on `inspect`.
#[test]
fn a_job_sees_a_short_mark_although_one_node_lacks_it_and_one_is_frozen() {
    let world = Hosts::new(5, 0).distant(&[0, 10, 10, 10, 10]);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let job = client.job("report").at_least(Duration::from_secs(3));
        let run = || job.clone().run(async { Ok::<_, !>(()) });
        assert_eq!(run().await.unwrap(), JobRun::Done(()));
        world.delete(0, "report");
        world.freeze(4, INTERVAL);
        assert_matches!(run().await.unwrap(), JobRun::DoneElsewhere(_));
    });
}

#[test]
fn an_adoption_waits_for_a_distant_node_if_a_near_one_lacks_the_key() {
    for (distances, lacking) in [([0, 0, 450], 0), ([100, 300, 600], 1)] {
        let world = Hosts::new(3, 0).distant(&distances);
        let client = world.builder().build().unwrap();
        world.clone().run(async move {
            world.sleep(INTERVAL).await;
            let guard = client.lock("key").acquire().await.unwrap();
            let ticket = guard.detach().unwrap();
            world.sleep(Duration::from_secs(1)).await;
            world.delete(lacking, "key");
            client.adopt(&ticket).await.unwrap().release().await;
        });
    }
}

/// One node is down, and another owner has the key on a second one. So no answer names a holder, but none has a mark either.
#[test]
fn a_host_that_sees_neither_a_holder_nor_a_mark_takes_over_a_failed_job() {
    let world = Hosts::new(3, 0);
    let [first, second] = [(); 2].map(|()| world.builder().build().unwrap());
    world.clone().run(async move {
        let guard = first.lock("report").acquire().await.unwrap();
        let job = second.job("report").every(INTERVAL);
        let running = world.spawn(job.run(async { Ok::<_, !>(()) }));
        world.sleep(Duration::from_secs(1)).await;
        // the first host dies, and leaves its key on one node
        drop(guard.detach().unwrap());
        world.refuse(0, INTERVAL);
        world.restart_empty(0);
        world.delete(1, "report");
        assert_eq!(running.await.unwrap(), JobRun::Done(()));
    });
}

/// What a host gets at the second tick, if another host had the lock for more than half of the interval, and left no mark.
fn after_a_late_run(schedule: fn(Job) -> Job) -> JobRun<(), !> {
    let world = Hosts::new(3, 0);
    let other = world.builder().build().unwrap().lock("report");
    let (held, clock) = (world.run(other.acquire()).unwrap(), world.clone());
    let _release = world.spawn(async move {
        clock.sleep(INTERVAL * 3 / 5).await;
        held.release().await
    });
    let job = schedule(world.builder().build().unwrap().job("report"));
    world.clone().run(async move {
        let late = job.clone().run(async { Ok::<_, !>(()) }).await;
        assert_eq!(late.unwrap(), JobRun::Done(()));
        world.sleep(INTERVAL.saturating_sub(world.time())).await;
        job.run(async { Ok(()) }).await.unwrap()
    })
}

#[test]
fn a_late_run_does_not_cost_the_next_tick() {
    let next = after_a_late_run(|job| job.every(INTERVAL));
    assert_eq!(next, JobRun::Done(()));
}

#[test]
fn the_shortest_time_between_two_runs_does_not_include_the_wait() {
    let next = after_a_late_run(|job| job.every(INTERVAL).at_least(INTERVAL / 2));
    assert_matches!(next, JobRun::DoneElsewhere(_));
}

/// All permits but one stay held. A worker asks for that one again right after each release, so a single try hardly ever wins it.
/// The waiters start at different permits, so most of them are not in its queue at first.
#[test]
fn a_worker_that_asks_again_at_once_does_not_keep_the_only_free_permit() {
    const WORK: Duration = Duration::from_secs(10);
    let world = Hosts::new(1, 0);
    let [permits, of_waiters] =
        [(); 2].map(|()| Semaphore::new(&world.builder().build().unwrap(), "gpu", 12));
    world.clone().run(async move {
        let mut held = Vec::new();
        for _ in 0..11 {
            held.push(permits.acquire().await.unwrap());
        }
        let clock = world.clone();
        let _worker = world.spawn(async move {
            loop {
                let permit = permits.acquire().await.unwrap();
                clock.sleep(WORK).await;
                permit.release().await;
            }
        });
        for _ in 0..12 {
            world.sleep(WORK / 2).await;
            let permit = of_waiters.acquire_within(WORK * 30).await;
            permit.unwrap().release().await;
        }
    });
}

/// Each host has its own address for a node, so a partition can separate just these two.
fn address(host: usize, node: usize) -> SocketAddr {
    format!("127.0.0.{}:{}", host + 1, node + 1)
        .parse()
        .unwrap()
}

/// A client of three nodes, and the addresses by which only this client reaches them.
fn client_with_own_addresses(world: &Hosts, number: u8) -> (Client, [SocketAddr; 3]) {
    let addresses = [0, 1, 2].map(|node| address(usize::from(number) - 1, node));
    let builder = world
        .empty_builder()
        .nodes(addresses.map(|it| it.to_string()));
    (builder.unwrap().build().unwrap(), addresses)
}

/// How many of two punctual hosts report `Done` for a job of 15 s, and how many `DoneElsewhere`. The first one is cut off for this
/// long at the end of its work, and the second one sees all nodes all the time. The mark is meant to last for 5 s.
fn runs_after_an_outage_at_the_end(seed: u64, outage: Duration) -> (usize, usize) {
    let world = Hosts::new(3, seed);
    let runs = Arc::new(Mutex::new(Vec::new()));
    let host = |number: u8| {
        let (world, runs) = (world.clone(), Arc::clone(&runs));
        let (client, addresses) = client_with_own_addresses(&world, number);
        world.clone().spawn(async move {
            world
                .sleep(Duration::from_millis(100) * number.into())
                .await;
            let work = async {
                world.sleep(Duration::from_secs(15)).await;
                if number == 1 {
                    for address in addresses {
                        world.partition(address, outage);
                    }
                }
                Ok::<_, !>(())
            };
            let job = client.job("job").every(Duration::from_secs(40));
            let run = job.run(work).await;
            runs.lock().unwrap().push(run);
        })
    };
    world.run(smol::future::zip(host(1), host(2)));
    let runs = runs.lock().unwrap();
    println!("seed {seed}, outage {outage:?}: {runs:?}");
    let is_done = |run: &&_| matches!(run, Ok(JobRun::Done(())));
    let is_skipped = |run: &&_| matches!(run, Ok(JobRun::DoneElsewhere(_)));
    (
        runs.iter().filter(is_done).count(),
        runs.iter().filter(is_skipped).count(),
    )
}

#[test]
fn a_waiting_host_sees_a_mark_that_is_written_late() {
    for outage in (3_600..5_400).step_by(200).map(Duration::from_millis) {
        assert!(always(|seed| {
            let (done, skipped) = runs_after_an_outage_at_the_end(seed, outage);
            // After a longer outage, the first host may connect too late. It then reports `DoneUnmarked`, and the job runs again.
            done == 1 && (skipped == 1 || outage > Duration::from_millis(4_400))
        }));
    }
}

/// Node 0 is frozen at the end of the job, so its mark ends after the others. The waiting host reaches only this node until then.
#[test]
fn a_late_mark_on_one_node_does_not_hide_that_the_others_have_expired() {
    for delay in (100..1_000).step_by(50).map(Duration::from_millis) {
        let world = Hosts::new(3, 0);
        let [(first, _), (waiting, addresses)] =
            [1, 2].map(|it| client_with_own_addresses(&world, it));
        let job = |client: Client| client.job("job").every(8 * SECOND);
        let clock = world.clone();
        let done = world.spawn(job(first).run(async move {
            clock.sleep(3 * SECOND + SECOND / 2).await;
            clock.freeze(0, SECOND / 2);
            for address in &addresses[1..] {
                clock.partition(*address, SECOND);
            }
            Ok::<_, !>(())
        }));
        pass(&world, delay);
        let again = world.run(job(waiting).run(async { Ok::<_, !>(()) }));
        assert_eq!(world.run(done).unwrap(), JobRun::Done(()));
        assert!(!matches!(again, Ok(JobRun::Done(()))), "{delay:?}");
    }
}

/// A host waits for a job that runs on nodes 1 and 2. Then it reaches only node 0 for `outage`, and finds a `mark` there. The job
/// ends at the start of the outage, and leaves a mark that lasts for `rest`. Without `rest`, it fails much later.
fn turn_after_a_single_mark(
    mark: Duration,
    outage: Duration,
    rest: Option<Duration>,
) -> Result<JobTurn, AcquireError> {
    let world = Hosts::new(3, 0).distant(&[0, 10, 10]);
    let [single, _] = client_for_each_node(&world);
    let (host, addresses) = client_with_own_addresses(&world, 2);
    let [first] = connected(&world);
    world.clone().run(async move {
        let single = single.lock("job").acquire().await.unwrap();
        let guard = first.lock("job").acquire().await.unwrap();
        let job = host.job("job").at_least(SECOND * 4);
        let turn = world.spawn(async move { job.acquire_within(INTERVAL).await });
        world.sleep(SECOND * 2).await;
        for address in addresses[1..].iter().filter(|_| !outage.is_zero()) {
            world.partition(*address, outage);
        }
        single.finish(mark).await;
        if let Some(rest) = rest {
            guard.finish(rest).await;
        } else {
            world.sleep(SECOND * 8).await;
            guard.release().await;
        }
        turn.await
    })
}

/// A short mark may have been written late, and so outlast the other marks. A long mark shows that the others have not expired yet.
#[test]
fn a_single_mark_stops_a_host_only_if_other_marks_may_have_expired_unseen() {
    for outage in (1_000..1_800).step_by(100).map(Duration::from_millis) {
        let turn = turn_after_a_single_mark(SECOND * 2, outage, Some(SECOND));
        let is_skipped = matches!(turn, Err(AcquireError::MayBeDone { .. }));
        assert!(is_skipped, "{outage:?}: {turn:?}");
    }
    for (mark, outage) in [(SECOND * 3, Duration::ZERO), (INTERVAL, SECOND * 3)] {
        let turn = turn_after_a_single_mark(mark, outage, None);
        assert_matches!(turn, Ok(JobTurn::Mine(_)), "{mark:?}");
    }
}

#[test]
fn a_job_may_run_again_when_too_few_marks_are_left() {
    for marks in [[SECOND * 10, INTERVAL], [INTERVAL, SECOND * 10]] {
        let world = Hosts::new(3, 0);
        for (client, mark) in client_for_each_node(&world).into_iter().zip(marks) {
            let guard = world.run(client.lock("job").acquire()).unwrap();
            world.run(guard.finish(mark));
        }
        let job = world.builder().build().unwrap().job("job").every(INTERVAL);
        let run = world.run(job.run(async { Ok::<_, ()>(()) }));
        let is_soon = matches!(run, Ok(JobRun::DoneElsewhere(left)) if left <= SECOND * 10);
        assert!(is_soon, "{run:?}");
    }
}

/// A host is cut off for longer than its lease, so a second host runs the job too, and marks it. The late mark of the first host
/// finds that mark.
#[test]
fn a_late_mark_that_finds_a_mark_is_not_repeated() {
    let world = Hosts::new(3, 0);
    let (first, addresses) = client_with_own_addresses(&world, 2);
    let second = world.builder().build().unwrap();
    world.clone().run(async move {
        let job = |client: &Client| client.job("job").at_least(Duration::from_hours(1));
        let work = async {
            for address in addresses {
                world.partition(address, Duration::from_secs(12));
            }
            world.sleep(Duration::from_millis(100)).await;
            Ok::<_, !>(())
        };
        let run = job(&first).run(work).await.unwrap();
        assert_eq!(run, JobRun::DoneUnmarked(()));
        let run = job(&second).run(async { Ok::<_, !>(()) }).await;
        assert_eq!(run.unwrap(), JobRun::Done(()));
        world.sleep(Duration::from_secs(10)).await;
        assert_eq!(second.unlock("job").await.unwrap().holder, Holder::Free);
        world.sleep(Duration::from_secs(2)).await;
        assert_eq!(second.inspect("job").await.unwrap().holder, Holder::Free);
    });
}

#[path = "hosts/blocking.rs"]
mod blocking;
#[path = "hosts/changes.rs"]
mod changes;
#[path = "hosts/events.rs"]
mod events;
#[path = "hosts/names.rs"]
mod names;
#[path = "hosts/sentinels.rs"]
mod sentinels;
#[path = "hosts/unlocking.rs"]
mod unlocking;

/// Each worker gets one node. If both waited for the frozen one, each would always find the key of the other.
#[test]
fn one_of_two_workers_adopts_a_ticket_although_a_node_is_frozen() {
    assert!((0..100).all(|seed| {
        let world = Hosts::new(3, seed).uneven();
        world.freeze(2, INTERVAL);
        let [web, workers @ ..] = connected::<3>(&world);
        let guard = world.run(web.lock("key").ttl(SECOND).acquire());
        let ticket = guard.unwrap().detach().unwrap();
        let workers = workers.map(|worker| {
            let ticket = ticket.clone();
            world.spawn(async move { worker.adopt(&ticket).await })
        });
        let guards: Vec<_> = workers.into_iter().flat_map(|it| world.run(it)).collect();
        // a round that waits for the frozen node takes half of the lease
        matches!(&guards[..], [winner] if winner.grant().waited < SECOND / 2)
    }));
}

/// The round ends when the client gives up its first connection. The other frozen node must count as failed too.
#[test]
fn a_single_try_for_a_held_lock_reports_that_no_quorum_answers() {
    assert!(always(|seed| {
        let world = Hosts::new(3, seed);
        let [holder, other] = connected::<2>(&world);
        let _guard = world.run(holder.lock("key").acquire()).unwrap();
        pass(&world, SECOND);
        world.freeze(1, INTERVAL);
        world.freeze(2, INTERVAL);
        let tried = world.run(other.lock("key").try_acquire());
        matches!(tried, Err(AcquireError::Unreachable { refusal }) if refusal.problems.len() == 3)
    }));
}

#[test]
fn a_renewal_that_is_granted_too_late_says_so() {
    let world = Hosts::new(3, 0).distant(&[100, 100, 100]);
    let [client] = connected::<1>(&world);
    // a failed node must not hide the reason
    world.refuse(2, INTERVAL);
    world.cut(2);
    let error = world.run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        guard.extend(SECOND / 20).await.unwrap_err().to_string()
    });
    assert!(error.contains("answered too late"), "{error}");
}

/// The server has joined a cluster, and another node has the slot.
#[test]
fn the_error_of_a_refused_renewal_quotes_the_server() {
    let world = Hosts::new(2, 0);
    let [client, _] = client_for_each_node(&world);
    let guard = world.run(client.lock("key").acquire()).unwrap();
    world.promote(0, 1);
    let error = world.run(async move { guard.extend(SECOND * 10).await.unwrap_err() });
    assert!(error.to_string().contains("MOVED"), "{error}");
}

#[test]
fn a_second_worker_does_not_keep_the_first_on_a_bare_quorum() {
    assert!(always(|seed| {
        let world = Hosts::new(3, seed);
        let [web, workers @ ..] = connected::<3>(&world);
        let guard = world.run(web.lock("key").acquire());
        let ticket = guard.unwrap().detach().unwrap();
        pass(&world, SECOND / 20);
        let workers = workers.map(|worker| {
            let (clock, ticket) = (world.clone(), ticket.clone());
            world.spawn(async move {
                let guard = worker.adopt(&ticket).await.ok()?;
                guard.run(clock.sleep(SECOND * 20)).await.ok()
            })
        });
        pass(&world, SECOND * 5);
        world.freeze(0, INTERVAL);
        workers.into_iter().filter_map(|it| world.run(it)).count() == 1
    }));
}

/// The key expires on node 0 while the holder is cut off from it. From then on, the rivals take that node in each of their tries.
#[test]
fn a_holder_gets_a_node_back_from_rivals_with_another_lease() {
    assert!(always(|seed| {
        let world = Hosts::new(3, seed).distant(&[20; 3]);
        let (holder, addresses) = client_with_own_addresses(&world, 2);
        let guard = world.run(holder.lock("key").acquire()).unwrap();
        world.partition(addresses[0], SECOND * 12);
        pass(&world, SECOND * 11);
        let _rivals = connected::<3>(&world).map(|rival| {
            let clock = world.clone();
            world.spawn(async move {
                while rival.lock("key").ttl(SECOND).try_acquire().await.is_err() {
                    clock.sleep(SECOND / 20 + clock.random(SECOND / 5)).await;
                }
            })
        });
        pass(&world, SECOND * 6);
        world.freeze(1, INTERVAL);
        pass(&world, SECOND * 10);
        guard.is_held()
    }));
}

/// The locks are granted before the distant node is connected.
#[test]
fn all_locks_of_a_new_client_soon_outlast_a_frozen_node() {
    let world = Hosts::new(3, 0).distant(&[0, 0, 15]);
    let client = world.builder().build().unwrap();
    let guards = ["a", "b", "c"].map(|key| world.spawn(client.lock(key).acquire()));
    let guards = guards.map(|it| world.run(it).unwrap());
    pass(&world, SECOND / 5);
    world.freeze(0, INTERVAL);
    pass(&world, SECOND * 12);
    assert_eq!(guards.map(|it| it.is_held()), [true; 3]);
}

/// The last node still has the key of a rival, so it gets the mark a little later.
#[test]
fn a_frequent_job_is_marked_although_a_node_dies_right_after_its_mark() {
    let world = Hosts::new(3, 0);
    let [host, rival] = connected(&world);
    let guard = world.run(rival.lock("job").ttl(SECOND / 12).try_acquire());
    let _ticket = guard.unwrap().detach().unwrap();
    pass(&world, SECOND / 100);
    world.delete(0, "job");
    world.delete(1, "job");
    assert!(world.clone().run(async move {
        let guard = host.lock("job").acquire().await.unwrap();
        let ended = host.runtime().now();
        let release = guard.finish(SECOND / 2).await;
        world.refuse(0, INTERVAL);
        world.cut(0);
        let job = host.job("job").every(SECOND);
        job.is_marked(&release, ended, SECOND / 2).await
    }));
}

/// Each `quorlock run -n` starts a new client. That client knows only the clocks of the nodes that are connected so far.
#[test]
fn the_first_try_of_a_new_client_succeeds_with_two_bad_nodes_of_five() {
    const HOUR: Duration = Duration::from_hours(1);
    let kinds = [
        "ahead",
        "behind",
        "down",
        "far ahead",
        "frozen",
        "restarted",
    ];
    let pairs = kinds.iter().flat_map(|one| kinds.map(|other| [one, other]));
    let pairs = pairs.filter(|[one, other]| one <= other);
    let succeeds = |pair: &[&str; 2], seed| {
        let world = Hosts::new(5, seed).rough();
        (0..5).for_each(|node| world.set_ahead(node, HOUR));
        for (node, kind) in pair.iter().enumerate() {
            match *kind {
                "ahead" => world.set_ahead(node, HOUR + INTERVAL),
                "behind" => world.set_ahead(node, Duration::ZERO),
                "down" => world.refuse(node, HOUR),
                "far ahead" => world.set_ahead(node, HOUR * 2),
                "frozen" => world.freeze(node, HOUR),
                _ => world.restart_empty(node),
            }
        }
        // the second client finds the counters that the first one has left
        (0..2).all(|_| {
            let (client, began) = (world.builder().build().unwrap(), world.time());
            let tried = world.run(client.lock("key").try_acquire());
            let took = world.time().saturating_sub(began);
            let is_granted = tried
                .inspect_err(|error| println!("{pair:?}: {error}"))
                .is_ok();
            pass(&world, SECOND);
            is_granted && took < SECOND
        })
    };
    let failing: Vec<_> = pairs
        .filter(|pair| !always(|seed| succeeds(pair, seed)))
        .collect();
    assert!(failing.is_empty(), "{failing:?}");
}

#[test]
fn a_waiter_goes_on_after_two_of_three_nodes_have_swapped_their_addresses() {
    assert!(always(|seed| {
        let world = Hosts::new(3, seed);
        let [holder, waiter] = connected(&world);
        let first = world.run(holder.lock("key").acquire()).unwrap();
        let second = world.spawn(waiter.lock("key").acquire_within(SECOND * 20));
        pass(&world, SECOND);
        world.swap(0, 1);
        let second = world.run(second).unwrap();
        !first.is_held() && second.token() > first.token()
    }));
}

#[test]
fn a_new_client_locks_although_a_key_has_outlived_its_lease_on_a_slow_clock() {
    assert!(always(|seed| {
        let world = Hosts::new(3, seed).rough();
        (0..3).for_each(|node| world.set_ahead(node, INTERVAL));
        let [crashed] = connected(&world);
        let guard = world.run(crashed.lock("key").acquire()).unwrap();
        pass(&world, SECOND);
        let _ticket = guard.detach().unwrap();
        world.set_ahead(0, Duration::ZERO);
        pass(&world, SECOND * 12);
        let client = world.builder().build().unwrap();
        world.run(client.lock("key").try_acquire()).is_ok()
    }));
}

#[test]
fn a_node_that_has_refused_a_token_as_too_high_gets_the_key_soon() {
    assert!(always(|seed| {
        let world = Hosts::new(3, seed).distant(&[0, 10, 100]);
        world.set_ahead(0, Duration::from_millis(2_600));
        let client = world.builder().build().unwrap();
        let _guard = world.run(client.lock("key").try_acquire()).unwrap();
        pass(&world, SECOND);
        world.look(1, &"key".into()).is_some()
    }));
}

#[test]
fn a_try_that_needs_only_a_higher_token_does_not_wait_for_a_frozen_node() {
    let world = Hosts::new(5, 0);
    world.set_ahead(1, SECOND / 5);
    let client = world.builder().build().unwrap();
    let [first, second] = client_for_each_node(&world);
    world.clone().run(async move {
        // the first node gets an old key, and the second one a high counter
        first.lock("a").acquire().await.unwrap().detach().unwrap();
        world.sleep(SECOND).await;
        second.lock("a").acquire().await.unwrap().release().await;
        world.freeze(4, INTERVAL);
        let waited = client.lock("a").try_acquire().await.unwrap().grant().waited;
        assert!(waited < SECOND / 10, "{waited:?}");
    });
}

/// Three clients ask for a lock at the same time, and each holds it once. The first node freezes after this time. Returns the
/// longest time for which the lock was free.
fn longest_time_free(world: Hosts, hold: Duration, freeze_after: Duration) -> Duration {
    let clients = [(); 3].map(|()| world.builder().build().unwrap());
    world.clone().run(async move {
        world.sleep(SECOND).await;
        let mut holds = vec![(Duration::ZERO, world.time())];
        let tasks = clients.map(|client| {
            let world = world.clone();
            world.clone().spawn(async move {
                let guard = client.lock("a").acquire().await.unwrap();
                let granted = world.time();
                world.sleep(hold).await;
                guard.release().await;
                (granted, granted + hold)
            })
        });
        world.sleep(freeze_after).await;
        world.freeze(0, INTERVAL);
        for task in tasks {
            holds.push(task.await);
        }
        holds.sort();
        let gaps = holds
            .windows(2)
            .map(|it| it[1].0.checked_sub(it[0].1).unwrap());
        gaps.max().unwrap()
    })
}

/// One of three nodes is down, so each client needs the slower of the other two.
#[test]
fn a_waiter_asks_again_soon_if_a_straggler_turns_out_to_be_free() {
    for seed in 0..100 {
        let world = Hosts::new(3, seed).uneven();
        world.refuse(0, INTERVAL);
        let free = longest_time_free(world, SECOND / 1_000, Duration::ZERO);
        assert!(free < SECOND / 10, "seed {seed}: {free:?}");
    }
}

/// The node that has broken the tie freezes while the second client holds the lock, so it never reports the release.
#[test]
fn a_waiter_does_not_pause_for_a_split_vote_that_is_long_over() {
    for seed in 0..100 {
        let free = longest_time_free(Hosts::new(3, seed), SECOND / 2, SECOND * 4 / 5);
        assert!(free < SECOND / 10, "seed {seed}: {free:?}");
    }
}

#[test]
fn a_job_ends_without_the_answer_of_a_frozen_node() {
    let world = Hosts::new(3, 0);
    let job = world.builder().build().unwrap().job("a").every(INTERVAL);
    world.clone().run(async move {
        world.sleep(SECOND).await;
        world.freeze(2, INTERVAL);
        let run = job.run(async { Ok::<_, !>(world.time()) }).await;
        let is_prompt = |ended| world.time() < ended + SECOND / 20;
        assert_matches!(run, Ok(JobRun::Done(ended)) if is_prompt(ended));
    });
}

/// One node has another owner, one is free, and one is frozen. So the holder is not known, but the job is certainly not marked.
#[test]
fn a_host_stops_looking_for_its_mark_if_a_quorum_lacks_it() {
    let world = Hosts::new(3, 0);
    let client = world.builder().build().unwrap();
    let [other, _] = client_for_each_node(&world);
    world.clone().run(async move {
        let release = client.lock("a").acquire().await.unwrap().release().await;
        let _guard = other.lock("a").acquire().await.unwrap();
        world.freeze(2, INTERVAL);
        let job = client.job("a").every(INTERVAL);
        let is_marked = job.is_marked(&release, world.now(), INTERVAL);
        assert_eq!(within(&world, SECOND / 20, is_marked).await, Some(false));
    });
}

/// The release is verified, but the host can't confirm the mark afterwards.
#[test]
fn a_host_stops_looking_for_its_mark_when_no_further_look_can_help() {
    for (trouble, rest, limit) in [
        ("closed", INTERVAL, SECOND / 20),
        ("deleted", INTERVAL, SECOND / 20),
        ("down", INTERVAL, SECOND * 10),
        ("down", SECOND * 3, SECOND * 3),
        // the mark ends during the second look
        ("frozen", SECOND * 3 / 2, SECOND * 3),
    ] {
        let world = Hosts::new(4, 0);
        let [client] = connected(&world);
        world.clone().run(async move {
            let guard = client.lock("a").acquire().await.unwrap();
            let (ended, release) = (world.now(), guard.finish(rest).await);
            world.sleep(SECOND / 100).await;
            for node in 0..2 {
                match trouble {
                    "closed" => drop(client.close(Duration::ZERO).await),
                    "deleted" => world.delete(node, "a"),
                    "down" => {
                        world.refuse(node, INTERVAL);
                        world.cut(node);
                    }
                    _ => world.freeze(node, INTERVAL),
                }
            }
            let job = client.job("a").every(INTERVAL);
            let is_marked = within(&world, limit, job.is_marked(&release, ended, rest)).await;
            assert_eq!(is_marked, Some(false), "{trouble}, {rest:?}");
        });
    }
}

/// A client of one node that can have only one lock.
fn client_with_one_lock(world: &Hosts, node: &str) -> Client {
    let limits = Limits {
        locks: 1,
        ..Limits::default()
    };
    let builder = world.empty_builder().limits(limits);
    builder.nodes([node]).unwrap().build().unwrap()
}

/// The waiter begins with a random permit. Permit `a` is always free, but its client is full for the first second.
#[test]
fn a_waiter_goes_back_to_its_first_permit_after_its_client_had_too_many_locks() {
    assert!(always(|seed| {
        let world = Hosts::new(2, seed);
        let full = client_with_one_lock(&world, "127.0.0.1:1");
        let [[_, other], [_, rival]] = [(); 2].map(|()| client_for_each_node(&world));
        let own = world.run(full.lock("x").acquire()).unwrap();
        let _held = world.run(rival.lock("b").acquire()).unwrap();
        let permits = Semaphore::over([full.lock("a"), other.lock("b")]);
        let waiter = world.spawn(async move { permits.acquire_within(INTERVAL).await });
        pass(&world, SECOND);
        drop(own);
        world.run(waiter).is_ok()
    }));
}

/// A busy client refuses the first permit, and has room again for the second one, which a rival holds.
#[test]
fn a_waiter_of_a_busy_client_does_not_forget_the_free_permit() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed).rough();
        let [rival] = connected(&world);
        let _held = world.run(rival.lock("gpu#0").acquire()).unwrap();
        let limits = Limits {
            locks: 8,
            ..Limits::default()
        };
        let client = world.builder().limits(limits).build().unwrap();
        pass(&world, SECOND);
        let work = |number| {
            let (clock, lock) = (world.clone(), client.lock(format!("job-{number}")));
            world.spawn(async move {
                loop {
                    drop(lock.clone().try_acquire().await);
                    clock.sleep(clock.random(SECOND / 2_000)).await;
                }
            })
        };
        let busy: Vec<_> = (0..30).map(work).collect();
        let permits = Semaphore::new(&client, "gpu", 2);
        let clock = world.clone();
        let waiter = world.spawn(async move {
            loop {
                clock.sleep(SECOND / 100).await;
                match permits.acquire_within(INTERVAL).await {
                    Err(AcquireError::BadRequest { .. }) => {}
                    permit => return permit,
                }
            }
        });
        pass(&world, SECOND / 2);
        drop(busy);
        world.run(waiter).is_ok()
    }));
}

/// The task of the waiter runs late. By then, its time is over, and the client of one permit is closed.
#[test]
fn a_semaphore_reports_a_permanent_error_only_if_all_permits_have_one() {
    assert!(always(|seed| {
        let world = Hosts::new(2, seed);
        let [east, west] = client_for_each_node(&world);
        pass(&world, SECOND);
        (0..2).for_each(|node| world.freeze(node, INTERVAL));
        let permits = Semaphore::over([east.lock("a"), west.lock("b")]);
        world.clone().run(async move {
            let mut waiter = pin!(permits.acquire_within(SECOND * 10));
            assert!(within(&world, SECOND * 9, waiter.as_mut()).await.is_none());
            west.close(Duration::ZERO).await;
            world.sleep(SECOND * 2).await;
            !waiter.await.unwrap_err().is_final()
        })
    }));
}

/// The waiter begins with a random permit. One node is down. The other one is healthy, but too distant to answer in time.
#[test]
fn a_semaphore_reports_an_outage_rather_than_its_deadline() {
    assert!(always(|seed| {
        let world = Hosts::new(2, seed).distant(&[0, 800]);
        world.refuse(0, INTERVAL);
        let [down, distant] = client_for_each_node(&world);
        pass(&world, SECOND * 5);
        let permits = Semaphore::over([down.lock("a"), distant.lock("b")]);
        let refused = world.run(async move { permits.acquire_within(SECOND * 3 / 5).await });
        matches!(refused, Err(AcquireError::Unreachable { .. }))
    }));
}

/// A rival holds all permits but the one with the empty name, which the client refuses permanently.
#[test]
fn a_waiter_uses_at_most_ten_locks_and_seldom_repeats_a_refused_request() {
    assert!(always(|seed| {
        let world = Hosts::new(1, seed);
        let [rival] = connected(&world);
        let limits = Limits {
            locks: 10,
            ..Limits::default()
        };
        let take = |key| world.run(rival.lock(key).acquire()).unwrap();
        let _held: Vec<_> = permit_keys(b"gpu", 20).map(take).collect();
        let clients = [(); 2].map(|()| world.builder().limits(limits).build().unwrap());
        let many = Semaphore::new(&clients[0], "gpu", 20);
        let refused = Semaphore::over(["gpu#0", ""].map(|key| clients[1].lock(key)));
        let _waiters = [many, refused].map(|it| crowd(&world, &it, 1));
        pass(&world, SECOND * 20);
        let failed = clients.map(|it| it.metrics().failed);
        println!("seed {seed}: {failed:?}");
        failed[0] == 0 && failed[1] < 10
    }));
}

/// The wait for the first permit fills the client, so each try of the search fails at once. A busy loop would make the world panic.
#[test]
fn a_full_client_is_not_asked_for_all_permits_in_one_poll() {
    let world = Hosts::new(1, 0);
    let client = client_with_one_lock(&world, "127.0.0.1:1");
    world.freeze(0, INTERVAL);
    let permits = Semaphore::new(&client, "gpu", 65_536);
    world.run(async move { permits.acquire_within(SECOND / 2).await.unwrap_err() });
    assert!(
        client.metrics().failed < 10_000,
        "{}",
        client.metrics().failed
    );
}

/// The client is full or closed before the call, so no request ever yields.
#[test]
fn a_caller_does_not_ask_a_full_or_closed_client_for_each_permit() {
    for (patience, closes) in [(0, false), (0, true), (5, false)] {
        let world = Hosts::new(1, 0);
        let client = client_with_one_lock(&world, "127.0.0.1:1");
        let _own = world.run(client.lock("x").acquire()).unwrap();
        let permits = Semaphore::new(&client, "gpu", 1_000);
        world.run(async move {
            if closes {
                client.close(SECOND).await;
            }
            let error = permits.acquire_within(SECOND * patience).await.unwrap_err();
            assert!(error.is_final(), "{error}");
            let requests = client.metrics().failed;
            assert!(requests < 20, "{patience} s, {closes}: {requests}");
        });
    }
}

/// The caller waits for the only permit of the open client, and searches among the others.
#[test]
fn the_search_does_not_ask_a_closed_client_for_all_permits_in_one_poll() {
    let world = Hosts::new(2, 0);
    let [open, closed] = client_for_each_node(&world);
    let _held = world.run(open.lock("x").acquire()).unwrap();
    let others = permit_keys(b"gpu", 600).map(|key| closed.lock(key));
    let permits = Semaphore::over(others.chain([open.lock("x")]));
    world.run(async move {
        closed.close(SECOND).await;
        // each caller begins with the next permit, so one of them begins with that of the open client
        for _ in 0..=600 {
            let before = closed.metrics().failed;
            permits.acquire_within(SECOND / 100).await.unwrap_err();
            let requests = closed.metrics().failed - before;
            assert!(requests < 300, "{requests}");
        }
    });
}

/// The waiter begins with a random permit. Only the last one belongs to a client with room.
#[test]
fn a_full_client_does_not_keep_a_waiter_from_the_permit_of_another() {
    assert!(always(|seed| {
        let world = Hosts::new(2, seed);
        let full = client_with_one_lock(&world, "127.0.0.1:1");
        let [_, other] = client_for_each_node(&world);
        let _own = world.run(full.lock("x").acquire()).unwrap();
        let refused = (0..10).map(|number| full.lock(format!("gpu#{number}")));
        let permits = Semaphore::over(refused.chain([other.lock("gpu#10")]));
        let waiter = async move { permits.acquire_within(SECOND * 3 / 10).await };
        world.run(waiter).is_ok()
    }));
}

/// The first two permits belong to a full client, and a rival holds the third.
#[test]
fn a_full_client_does_not_hide_that_waiting_helps() {
    assert!(always(|seed| {
        let world = Hosts::new(2, seed);
        let full = client_with_one_lock(&world, "127.0.0.1:1");
        let [[_, other], [_, rival]] = [(); 2].map(|()| client_for_each_node(&world));
        let _own = world.run(full.lock("x").acquire()).unwrap();
        let _held = world.run(rival.lock("c").acquire()).unwrap();
        let permits = Semaphore::over([full.lock("a"), full.lock("b"), other.lock("c")]);
        let waiter = async move { permits.acquire_within(SECOND * 2 / 5).await };
        !world.run(waiter).unwrap_err().is_final()
    }));
}

#[test]
fn work_is_stopped_when_its_lease_ends() {
    for is_job in [false, true] {
        let world = Hosts::new(1, 0);
        let [client] = connected(&world);
        let nodes = world.clone();
        let work = async move {
            nodes.freeze(0, INTERVAL * 2);
            nodes.sleep(INTERVAL).await;
            Ok::<_, !>(())
        };
        let error = if is_job {
            world.run(client.job("key").ttl(SECOND).run(work)).err()
        } else {
            world.run(client.lock("key").ttl(SECOND).run(work)).err()
        };
        assert_matches!(error, Some(RunError::Lost(_)));
        assert!(world.time() < SECOND * 3, "{:?}", world.time());
    }
}

/// Otherwise the mark could reach into the next tick.
#[test]
fn the_mark_is_shorter_by_the_time_of_the_work() {
    let world = Hosts::new(1, 0);
    let [client] = connected(&world);
    let (job, clock) = (client.job("job").every(INTERVAL), world.clone());
    let work = async move {
        clock.sleep(SECOND * 20).await;
        Ok::<_, !>(())
    };
    assert_eq!(world.run(job.clone().run(work)), Ok(JobRun::Done(())));
    let next = world.run(job.run(async { Ok::<_, !>(()) }));
    let is_rest = |left: Duration| (left + SECOND * 20).abs_diff(INTERVAL / 2) < SECOND;
    assert_matches!(next, Ok(JobRun::DoneElsewhere(left)) if is_rest(left));
}

/// A host is paused twice, each time for less than the mark lasts. It asks for the mark before the first pause, so the answer
/// "no mark" is too old to trust.
#[test]
fn the_age_of_an_answer_about_the_mark_counts_from_the_question() {
    let world = Hosts::new(1, 0);
    let [first, second] = connected(&world);
    let turn = world.clone().run(async move {
        let guard = first.lock("job").acquire().await.unwrap();
        let job = second.job("job").every(INTERVAL);
        let mut turn = pin!(job.acquire_within(INTERVAL));
        assert!(within(&world, SECOND / 2, &mut turn).await.is_none());
        world.sleep(SECOND).await;
        // the host asks, and reads the answer only 4 s later
        assert!(within(&world, Duration::ZERO, &mut turn).await.is_none());
        world.sleep(SECOND / 10).await;
        guard.finish(INTERVAL / 8).await;
        world.sleep(SECOND * 4).await;
        assert!(within(&world, Duration::ZERO, &mut turn).await.is_none());
        world.sleep(SECOND * 5).await;
        turn.await
    });
    assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
}

#[test]
fn a_ticket_has_the_token_and_the_rest_of_the_lease() {
    let world = Hosts::new(1, 0);
    let [client] = connected(&world);
    let lock = client.lock("key").ttl(SECOND * 8).auto_extend(false);
    let guard = world.run(lock.acquire()).unwrap();
    pass(&world, SECOND * 6);
    let token = guard.token().unwrap().to_string();
    let before = std::time::SystemTime::now();
    let ticket = guard.detach().unwrap();
    assert!(ticket.ends() > before + SECOND);
    assert!(ticket.ends() < std::time::SystemTime::now() + SECOND * 2);
    assert_eq!(ticket.to_string().split(':').nth(4), Some(&*token));
    // the text of a ticket needs a key, but no token
    let client = world.builder().fencing(Fencing::Off).build().unwrap();
    let guard = world.run(client.lock("other").acquire()).unwrap();
    let ticket = guard.detach().unwrap();
    let text = ticket.to_string();
    assert_eq!(text.parse(), Ok(ticket));
    let without_key = text.replace(":other:", "::");
    assert_eq!(without_key.parse::<Ticket>(), Err(TicketError));
}

/// The first try and the first look take two round trips. The rest of the patience is too short for another answer.
#[test]
fn a_distant_host_reports_the_holder_of_a_job() {
    for round_trip in [200, 260, 300, 400, 490, 600] {
        let world = Hosts::new(3, 0).distant(&[round_trip; 3]);
        let [holder, host] = connected(&world);
        pass(&world, SECOND * 10);
        let _guard = world.run(holder.lock("job").acquire()).unwrap();
        let job = host.job("job").every(INTERVAL);
        let turn = world.run(async move { job.acquire_within(SECOND).await });
        assert_matches!(turn, Err(AcquireError::Contended { .. }), "{round_trip} ms");
    }
}

/// The nodes refuse `SET` after one round trip. The time to wait ends before the script has said why.
#[test]
fn nodes_that_have_refused_set_are_not_called_unreachable() {
    for (round_trip, patience) in [(300, 500), (600, 900), (600, 1_100), (900, 1_500)] {
        let world = Hosts::new(3, 0).distant(&[round_trip; 3]);
        let [holder, client] = connected(&world);
        pass(&world, SECOND * 10);
        let _guard = world.run(holder.lock("key").acquire()).unwrap();
        // a client uses `SET` only after its first script
        world.run(client.lock("key").try_acquire()).unwrap_err();
        let patience = Duration::from_millis(patience);
        let result = world.run(client.lock("key").acquire_within(patience));
        assert_matches!(result, Err(AcquireError::Deadline { .. }), "{patience:?}");
    }
}

/// If the client sent an eighth of its renewals in each round trip, all leases would end.
#[test]
fn a_client_keeps_thousands_of_locks_on_a_distant_node_and_gets_more() {
    let world = Hosts::new(1, 0).distant(&[250]);
    let limits = Limits {
        in_flight: 4_096,
        ..Limits::DEFAULT
    };
    let client = world.builder().limits(limits).build().unwrap();
    let request = |number| client.lock(format!("{number}")).ttl(SECOND * 2);
    let ask = |number| world.spawn(request(number).acquire_within(SECOND * 10));
    let tasks: Vec<_> = (0..9_000).map(ask).collect();
    let guards: Vec<_> = tasks.into_iter().map(|it| world.run(it).unwrap()).collect();
    pass(&world, SECOND * 4);
    assert!(guards.iter().all(Guard::is_held));
    for number in 9_000..9_005 {
        let guard = world.run(ask(number)).unwrap();
        assert!(guard.grant().waited < SECOND / 3);
    }
}

/// Gets 4,000 locks with a lease of 1 s, evenly over that second.
fn many_locks(world: &Hosts, client: &Client) -> Vec<Guard> {
    let ask = |number| {
        if number % 100 == 0 {
            pass(world, SECOND / 40);
        }
        let request = client.lock(format!("{number}")).ttl(SECOND);
        world.spawn(request.acquire_within(SECOND * 10))
    };
    let tasks: Vec<_> = (0..4_000).map(ask).collect();
    tasks.into_iter().map(|it| world.run(it).unwrap()).collect()
}

/// A renewal is pending for up to three `WAIT`s. With about 1,000 renewals at a time, all leases would end.
#[test]
fn a_client_keeps_thousands_of_locks_if_its_replica_is_slow() {
    let world = Hosts::new(1, 0).replicated(SECOND / 10);
    let builder = world.builder().replicas(Replication::new(1));
    let guards = many_locks(&world, &builder.build().unwrap());
    pass(&world, SECOND * 3);
    assert!(guards.iter().all(Guard::is_held));
}

/// A real replica must work through all these renewals before it can confirm the next ones.
#[test]
fn a_frozen_replica_does_not_make_a_client_send_more_renewals() {
    let world = Hosts::new(1, 0).replicated(SECOND / 1_000);
    let replication = Replication {
        timeout: SECOND / 10,
        ..Replication::new(1)
    };
    let client = world.builder().replicas(replication).build().unwrap();
    let _guards = many_locks(&world, &client);
    world.set_replica_lag(INTERVAL);
    pass(&world, SECOND * 2);
    let failed = client.metrics().renewals_failed;
    assert!((1..3_000).contains(&failed), "{failed}");
}

/// The link is too narrow to renew each lock three times in a lease. If the client took the timeout or its own queue for the delay
/// of the replica, it would send too many renewals, and they would arrive too late.
#[test]
fn a_quick_replica_does_not_make_a_client_flood_a_narrow_link() {
    let world = Hosts::new(1, 0).replicated(SECOND / 1_000);
    let world = world.narrow(1_100_000);
    let builder = world.builder().replicas(Replication::new(1));
    let guards = many_locks(&world, &builder.build().unwrap());
    pass(&world, SECOND * 3);
    assert!(guards.iter().all(Guard::is_held));
}

/// How many of 4,000 locks a client keeps on a narrow link, if its node pauses for this many milliseconds.
fn kept_after_pause(bytes_per_second: u32, millis: u64) -> usize {
    let world = Hosts::new(1, 0).narrow(bytes_per_second);
    let guards = many_locks(&world, &world.builder().build().unwrap());
    pass(&world, SECOND);
    assert!(guards.iter().all(Guard::is_held));
    world.freeze(0, Duration::from_millis(millis));
    pass(&world, SECOND * 3);
    guards.iter().filter(|it| it.is_held()).count()
}

/// If the most urgent lease always went first, each answer would come too late, and the client would keep no lock.
#[test]
fn a_client_that_can_not_renew_all_its_locks_in_time_keeps_some() {
    let kept = kept_after_pause(1_200_000, 650);
    assert!((500..4_000).contains(&kept), "{kept}");
}

/// If the client skipped leases from the first loss on, it would keep fewer than 2,000 locks.
#[test]
fn a_client_that_is_only_a_little_late_skips_no_lease() {
    let kept = kept_after_pause(1_200_000, 500);
    assert!((2_700..4_000).contains(&kept), "{kept}");
}
