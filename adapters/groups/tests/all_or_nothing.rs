//! One acquisition of several locks, whose answers the tests make up.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    missing_docs,
    reason = "tests fail by panicking"
)]

use core::time::Duration;

use quorlock_core::{Instant, Wait};
use quorlock_groups::{AllOrNothing, PartStep, Refused};

/// How long an acquisition waits for the answer to a try.
const PATIENCE: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Instant {
    Instant::ORIGIN + Duration::from_millis(millis)
}

fn locks(parts: usize, wait: Wait) -> AllOrNothing {
    AllOrNothing::new(at(0), parts, wait, PATIENCE, 1)
}

fn orders(locks: &mut AllOrNothing) -> Vec<PartStep> {
    core::iter::from_fn(|| locks.poll_step()).collect()
}

const fn ask(part: usize, wait: Wait) -> PartStep {
    PartStep::Ask { part, wait }
}

const fn give_back(part: usize) -> PartStep {
    PartStep::GiveBack { part }
}

const fn failed(part: usize) -> PartStep {
    PartStep::Failed { part }
}

/// An acquisition of three parts whose first try was refused by part 1, after part 0 was granted.
fn refused_once(wait: Wait) -> AllOrNothing {
    let mut locks = locks(3, wait);
    orders(&mut locks);
    locks.handle_granted(at(1), 0);
    locks.handle_refused(at(2), 1, Refused::ForNow);
    locks
}

#[test]
fn all_are_tried_at_once_and_all_are_needed() {
    let mut locks = locks(3, Wait::Forever);
    let tries = [0, 1, 2].map(|part| ask(part, Wait::Try));
    assert_eq!(locks.poll_timeout(), Some(at(0)), "steps are queued");
    assert_eq!(orders(&mut locks), tries);
    for part in [2, 0] {
        locks.handle_granted(at(1), part);
        assert_eq!(orders(&mut locks), []);
    }
    locks.handle_granted(at(2), 1);
    assert_eq!(orders(&mut locks), [PartStep::Acquired]);
    assert_eq!(locks.poll_timeout(), None);
}

#[test]
fn all_is_given_back_before_the_one_that_refused_is_waited_for() {
    let mut locks = refused_once(Wait::Until(at(500)));
    let wait = Wait::Until(at(500));
    assert_eq!(
        orders(&mut locks),
        [give_back(0), give_back(2), ask(1, wait)]
    );
    // no timer is needed: the request ends at the deadline
    assert_eq!(locks.poll_timeout(), None);
    locks.handle_granted(at(100), 1);
    // it tries the earlier part, and waits a short time for the later one
    let others = orders(&mut locks);
    let until = Wait::Until(locks.poll_timeout().unwrap());
    assert_eq!(others, [ask(0, Wait::Try), ask(2, until)]);
    locks.handle_granted(at(101), 0);
    locks.handle_granted(at(101), 2);
    assert_eq!(orders(&mut locks), [PartStep::Acquired]);
}

/// If two callers have each other's part, the one with the earlier part goes on.
#[test]
fn the_refusal_of_an_earlier_part_makes_the_caller_wait_for_the_first_one() {
    let mut locks = locks(3, Wait::Forever);
    locks.handle_refused(at(1), 2, Refused::ForNow);
    locks.handle_granted(at(10), 2);
    orders(&mut locks);
    locks.handle_refused(at(11), 1, Refused::ForNow);
    locks.handle_timeout(at(100));
    let steps = [give_back(0), give_back(2), ask(0, Wait::Forever)];
    assert_eq!(orders(&mut locks), steps);
}

/// If it kept a later part while it waits, two callers could wait for each other.
#[test]
fn later_parts_are_asked_in_batches_and_given_back_after_a_busy_one() {
    let mut locks = locks(7, Wait::Forever);
    locks.handle_refused(at(1), 0, Refused::ForNow);
    orders(&mut locks);
    let waits = |part, locks: &AllOrNothing| ask(part, Wait::Until(locks.poll_timeout().unwrap()));
    let tries = |part| ask(part, Wait::Try);

    locks.handle_granted(at(10), 0);
    assert_eq!(orders(&mut locks), [tries(1), waits(2, &locks)]);
    locks.handle_granted(at(11), 1);
    locks.handle_granted(at(11), 2);
    let asked = orders(&mut locks);
    assert_eq!(asked, [tries(3), tries(4), tries(5), waits(6, &locks)]);
    locks.handle_granted(at(12), 5);
    locks.handle_refused(at(12), 4, Refused::ForNow);
    let asked = orders(&mut locks);
    assert_eq!(asked, [give_back(5), give_back(6), waits(4, &locks)]);

    // part 3 is far away, so its refusal comes last; the caller must still join its queue
    locks.handle_granted(at(20), 4);
    assert_eq!(orders(&mut locks), []);
    locks.handle_refused(at(90), 3, Refused::ForNow);
    assert_eq!(orders(&mut locks), [give_back(4), waits(3, &locks)]);

    // the nodes of part 4 may be frozen, so the caller holds nothing while it waits for them
    locks.handle_granted(at(100), 3);
    assert_eq!(orders(&mut locks), [tries(4), waits(5, &locks)]);
    locks.handle_granted(at(101), 5);
    locks.handle_timeout(at(1_000));
    locks.handle_timeout(at(2_000));
    assert_eq!(orders(&mut locks).last(), Some(&ask(4, Wait::Forever)));
}

/// Other callers can't get the first part while this one waits for the second.
#[test]
fn a_busy_part_is_waited_for_longer_after_each_refusal() {
    let mut locks = locks(2, Wait::Forever);
    let mut now = at(0);
    for (most, waits) in [
        (125, true),
        (250, true),
        (500, true),
        (1_000, true),
        (1_000, false),
        (1_000, true),
    ] {
        locks.handle_refused(now, 0, Refused::Lost);
        orders(&mut locks);
        now = locks.poll_timeout().unwrap_or(now);
        locks.handle_timeout(now);
        orders(&mut locks);
        locks.handle_granted(now, 0);
        let (asked, until) = (orders(&mut locks), locks.poll_timeout().unwrap());
        let wait = if waits { Wait::Until(until) } else { Wait::Try };
        assert_eq!(asked, [ask(1, wait)]);
        let held_for = until.duration_since(now).as_millis();
        assert!(
            (most * 3 / 4..=most).contains(&held_for),
            "{held_for} ms of {most}"
        );
    }
}

#[test]
fn what_was_given_back_is_not_heard_any_more() {
    let mut locks = refused_once(Wait::Forever);
    orders(&mut locks);
    locks.handle_granted(at(3), 2);
    locks.handle_refused(at(3), 0, Refused::ForGood);
    locks.handle_granted(at(3), 7);
    assert_eq!(orders(&mut locks), []);
}

#[test]
fn from_the_second_refusal_on_it_pauses_for_longer_and_longer() {
    let mut longest = [Duration::ZERO; 8];
    for seed in 0..200 {
        let mut now = at(0);
        let mut locks = AllOrNothing::new(now, 2, Wait::Forever, PATIENCE, seed);
        let mut granted = 0;
        for longest in &mut longest {
            let refused = 1 - granted;
            orders(&mut locks);
            locks.handle_granted(now, granted);
            orders(&mut locks);
            now += Duration::from_millis(4);
            locks.handle_refused(now, refused, Refused::ForNow);
            assert_eq!(orders(&mut locks).first(), Some(&give_back(granted)));
            if let Some(until) = locks.poll_timeout() {
                *longest = (*longest).max(until.duration_since(now));
                now = until;
                locks.handle_timeout(now);
            }
            granted = refused;
        }
    }
    // the longest pause starts at the time of an answer, 4 ms, and doubles four times
    let bounds = [0, 4, 8, 16, 32, 64, 64, 64].map(Duration::from_millis);
    for (longest, bound) in longest.into_iter().zip(bounds) {
        assert!(
            longest <= bound && longest >= bound / 2,
            "{longest:?} of {bound:?}"
        );
    }
}

#[test]
fn a_refusal_that_no_waiting_helps_is_the_end() {
    let mut locks = locks(2, Wait::Forever);
    orders(&mut locks);
    locks.handle_granted(at(1), 0);
    locks.handle_refused(at(1), 1, Refused::ForGood);
    assert_eq!(orders(&mut locks), [give_back(0), failed(1)]);
    locks.handle_timeout(at(10_000));
    locks.handle_refused(at(10_000), 0, Refused::Lost);
    assert_eq!(orders(&mut locks), []);
}

#[test]
fn a_single_try_ends_with_the_first_refusal_and_has_no_timer() {
    for refused in [Refused::ForNow, Refused::Lost] {
        let mut locks = locks(3, Wait::Try);
        assert_eq!(orders(&mut locks), [ask(0, Wait::Try)]);
        assert_eq!(locks.poll_timeout(), None);
        locks.handle_granted(at(1), 0);
        assert_eq!(orders(&mut locks), [ask(1, Wait::Try), ask(2, Wait::Try)]);
        locks.handle_refused(at(5_000), 1, refused);
        assert_eq!(orders(&mut locks), [give_back(0), give_back(2), failed(1)]);
    }
}

/// A shorter wait would end before the nodes can answer.
#[test]
fn a_distant_part_is_waited_for_longer_than_a_try_has_taken() {
    // At 1,000 ms, the try times out. At 9,000 ms, the caller was also paused.
    for took in [200, 600, 950, 1_000, 9_000] {
        let mut locks = locks(2, Wait::Forever);
        locks.handle_timeout(at(took));
        if at(took) < at(0) + PATIENCE {
            locks.handle_refused(at(took), 0, Refused::ForNow);
        }
        locks.handle_granted(at(10_000), 0);
        orders(&mut locks);
        let until = locks.poll_timeout().unwrap();
        let took = took.min(1_000);
        let expected = at(10_000 + 3 * took)..=at(10_000 + 4 * took);
        assert!(expected.contains(&until), "{until:?} after {took} ms");
    }
}

#[test]
fn one_that_was_waited_for_until_the_deadline_is_the_end() {
    let mut locks = refused_once(Wait::Until(at(500)));
    orders(&mut locks);
    locks.handle_refused(at(499), 1, Refused::ForNow);
    assert_eq!(orders(&mut locks), [failed(1)]);
}

#[test]
fn the_deadline_ends_tries_and_pauses() {
    let mut trying = locks(2, Wait::Until(at(500)));
    orders(&mut trying);
    trying.handle_granted(at(1), 0);
    // called too late
    trying.handle_timeout(at(500));
    assert_eq!(orders(&mut trying), [give_back(0), give_back(1), failed(1)]);

    let mut pausing = refused_once(Wait::Until(at(5)));
    pausing.handle_granted(at(4), 1);
    orders(&mut pausing);
    pausing.handle_refused(at(4), 0, Refused::ForNow);
    assert_eq!(orders(&mut pausing), [give_back(1), give_back(2)]);
    assert!(pausing.poll_timeout().is_some_and(|until| until <= at(5)));
    pausing.handle_timeout(at(5));
    assert_eq!(orders(&mut pausing), [failed(0)]);
}

#[test]
fn a_deadline_during_a_pause_names_the_part_that_was_refused() {
    let mut locks = locks(3, Wait::Until(at(100)));
    locks.handle_refused(at(1), 2, Refused::ForNow);
    locks.handle_granted(at(2), 2);
    // after its pause, the caller would start over with part 0
    locks.handle_refused(at(3), 1, Refused::ForNow);
    locks.handle_timeout(at(100));
    assert_eq!(orders(&mut locks).last(), Some(&failed(1)));
}

#[test]
fn a_silent_part_is_waited_for_alone() {
    let [soon, late] = [500, 9_000].map(|millis| Wait::Until(at(millis)));
    for (wait, silent_from) in [(soon, 250), (late, 1_000), (Wait::Forever, 1_000)] {
        let mut locks = locks(3, wait);
        orders(&mut locks);
        locks.handle_granted(at(1), 0);
        locks.handle_granted(at(1), 2);
        assert_eq!(locks.poll_timeout(), Some(at(silent_from)));
        locks.handle_timeout(at(silent_from - 1));
        assert_eq!(orders(&mut locks), []);
        locks.handle_timeout(at(silent_from));
        let gave_back = [0, 1, 2].map(give_back);
        let expected = [&gave_back[..], &[ask(1, wait)]].concat();
        assert_eq!(orders(&mut locks), expected);
    }
}

#[test]
fn one_that_is_lost_meanwhile_is_waited_for() {
    let mut locks = locks(2, Wait::Forever);
    orders(&mut locks);
    locks.handle_granted(at(1), 0);
    locks.handle_refused(at(2), 0, Refused::Lost);
    assert_eq!(orders(&mut locks), [give_back(1), ask(0, Wait::Forever)]);
    // the part was granted, but lost before the caller saw the grant
    locks.handle_refused(at(3), 0, Refused::Lost);
    assert_eq!(orders(&mut locks), []);
    let until = locks.poll_timeout();
    assert!(until.is_some_and(|until| until <= at(4)), "{until:?}");
}

#[test]
fn one_part_alone_is_simply_waited_for() {
    for wait in [Wait::Forever, Wait::Try, Wait::Until(at(500))] {
        let mut locks = locks(1, wait);
        assert_eq!(orders(&mut locks), [ask(0, wait)]);
        locks.handle_granted(at(1), 0);
        assert_eq!(orders(&mut locks), [PartStep::Acquired]);
    }
}

/// Each answer takes three times the patience. That may begin after any number of quick refusals.
#[test]
fn two_slow_parts_are_granted_together() {
    for refusals in 0..20 {
        let (mut locks, mut now) = (locks(2, Wait::Forever), at(0));
        let mut answers = [None; 2];
        let mut refusals = 0..refusals;
        'acquiring: loop {
            assert!(now < at(120_000), "never, after {} refusals", refusals.end);
            while let Some(step) = locks.poll_step() {
                match step {
                    PartStep::Acquired => break 'acquiring,
                    PartStep::Ask { part, wait } if !refusals.is_empty() => {
                        if wait == Wait::Forever {
                            locks.handle_granted(now, part);
                        } else if part == 1 || refusals.start > 0 {
                            refusals.next();
                            locks.handle_refused(now, part, Refused::ForNow);
                        }
                    }
                    PartStep::Ask { part, .. } => answers[part] = Some(now + PATIENCE * 3),
                    PartStep::GiveBack { part } => answers[part] = None,
                    PartStep::Failed { .. } => panic!("it has no deadline"),
                }
            }
            now += Duration::from_millis(10);
            for (part, answer) in answers.iter_mut().enumerate() {
                if answer.take_if(|at| *at <= now).is_some() {
                    locks.handle_granted(now, part);
                }
            }
            locks.handle_timeout(now);
        }
    }
}

/// Whether a caller gets parts that refuse each single try, and grant each other request. `takes` returns the time of an answer
/// for a part, a kind of request, and the present time.
fn gets_busy_parts(parts: usize, takes: impl Fn(usize, Wait, u64) -> u64) -> bool {
    let (mut locks, mut answers) = (locks(parts, Wait::Forever), vec![None; parts]);
    for now in 0..120_000 {
        for (part, answer) in answers.iter_mut().enumerate() {
            match answer.take_if(|(due, _)| *due <= now) {
                Some((_, Wait::Try)) => locks.handle_refused(at(now), part, Refused::ForNow),
                Some(_) => locks.handle_granted(at(now), part),
                None => {}
            }
        }
        locks.handle_timeout(at(now));
        for step in orders(&mut locks) {
            match step {
                PartStep::Acquired => return true,
                PartStep::Ask { part, wait } => {
                    answers[part] = Some((now + takes(part, wait, now), wait));
                }
                PartStep::GiveBack { part } => answers[part] = None,
                PartStep::Failed { .. } => panic!("it has no deadline"),
            }
        }
    }
    false
}

/// The queues together take longer than the patience, and the last parts refuse first.
#[test]
fn many_busy_parts_are_granted_together() {
    let takes = |part, wait, _| {
        if wait == Wait::Try {
            20 - part as u64
        } else {
            600
        }
    };
    for parts in 2..10 {
        assert!(gets_busy_parts(parts, takes), "{parts} parts");
    }
}

/// At first, both queues are too long. Then they are short, but the nodes of one part have become slow.
#[test]
fn a_busy_part_and_a_slow_one_are_granted_together() {
    for (slow, nearest) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let takes = |part, wait, now| match (now < 30_000, wait) {
            (true, Wait::Try) => 10 + u64::from(part != nearest),
            (false, _) if part != slow => 10,
            _ => 1_500,
        };
        assert!(
            gets_busy_parts(2, takes),
            "{slow} is slow, {nearest} is near"
        );
    }
}

/// The parts are free, and each answer takes 5 ms.
#[test]
fn a_patience_of_zero_grows_until_the_answers_are_in_time() {
    let mut locks = AllOrNothing::new(at(0), 2, Wait::Forever, Duration::ZERO, 1);
    let mut answers = [None; 2];
    for millis in 0..1_000 {
        for (part, answer) in answers.iter_mut().enumerate() {
            if answer.take_if(|due| *due <= millis).is_some() {
                locks.handle_granted(at(millis), part);
            }
        }
        locks.handle_timeout(at(millis));
        for step in orders(&mut locks) {
            match step {
                PartStep::Ask { part, .. } => answers[part] = Some(millis + 5),
                PartStep::GiveBack { part } => answers[part] = None,
                PartStep::Acquired => return,
                PartStep::Failed { .. } => panic!("it has no deadline"),
            }
        }
    }
    panic!("the parts were never acquired");
}
