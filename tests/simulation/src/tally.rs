//! Counts what happens in runs, so that a sweep can show that it has covered every kind of event.

use core::time::Duration;

use quorlock_core::event::{AcquireFailure, Verdict};
use quorlock_core::{Event, Problem};

use super::Profile;
use super::wire::{self, Ask, Request};

macro_rules! tally {
    ($($(#[doc = $doc:literal])* $name:ident: $words:literal,)*) => {
        /// Counts of events.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Tally {
            $($(#[doc = $doc])* pub $name: u64,)*
            /// Virtual time.
            pub span: Duration,
            /// A hash of all bytes and events with their times. The order of events at the same time does not matter.
            pub digest: u64,
        }

        impl Tally {
            /// Adds the counts of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
                self.span += other.span;
                self.digest = self.digest.wrapping_add(other.digest);
            }

            /// The counts with their names, in the order of the table.
            #[must_use]
            pub fn rows(&self) -> Vec<(&'static str, u64)> {
                vec![$(($words, self.$name),)*]
            }
        }
    };
}

tally! {
    /// Locks that were granted.
    acquired: "acquired",
    /// Of these, locks of two keys.
    several: "locks of two keys",
    /// Acquisitions that failed because other clients held the lock.
    contended: "contended",
    /// Acquisitions that failed because nodes were missing, or at their deadline.
    unreachable: "unreachable, late",
    /// Acquisitions and locks that the application dropped.
    cancelled: "cancelled",
    /// Leases that were renewed.
    extended: "extended",
    /// Extensions that failed.
    extend_failed: "extensions failed",
    /// Nodes that had lost a key and got it again.
    repaired: "repaired",
    /// Locks that were lost.
    lost: "lost",
    /// Releases that were verified.
    verified: "releases verified",
    /// Releases of locks that had been lost before.
    expired_earlier: "expired earlier",
    /// Releases with too few replies for a verdict.
    unverified: "releases unverified",
    /// Commands that a node executed after their connection had ended.
    late: "executed late",
    /// Of these, releases.
    late_releases: "releases executed late",
    /// Commands that a node got and executed twice.
    repeated: "executed again",
    /// Releases that found the key of another owner, and did not touch it.
    foreign_releases: "releases of another's key",
    /// Quarantines that clients reported, and acquires that a node refused because it was not armed.
    guarded: "refused after a restart",
    /// Nodes that a client reported because they may evict keys.
    evicting: "nodes that may evict",
    /// Acquires that were refused because the node had a higher token.
    outbid: "tokens too low",
    /// Acquires that were refused because another waiter came earlier.
    behind: "refused behind a waiter",
    /// Locks that a client handed over to its next waiter.
    handed_over: "handed over",
    /// Calls that released the locks of several owners.
    joined: "joined releases",
    /// Locks that an application left to others.
    detached: "detached",
    /// Of these, locks that another application took over.
    adopted: "adopted",
    /// Commands that a node could not execute at that time.
    errors: "errors of nodes",
    /// Commands that a node forbids.
    forbidden: "forbidden commands",
    /// Calls of a script that the node did not know.
    unknown_scripts: "unknown scripts",
    /// Acquires that a node refused because their deadline had passed.
    past_deadline: "acquires past their deadline",
    /// Inspections that found the client that held the lock all the time.
    inspected_held: "inspected while held",
    /// Probes that a node answered.
    probes: "probes answered",
    /// Writes that the storage accepted.
    writes: "writes",
    /// Writes that the storage refused because of their token.
    stale_writes: "stale writes refused",
    /// Connections that broke.
    cuts: "connections cut",
    /// Messages that were held back.
    held_back: "held back",
    /// Writes that a full socket cut short.
    full_sockets: "full sockets",
    /// Clients that closed before all nodes had confirmed their releases.
    closed_early: "closed without confirmation",
    /// Clients that crashed.
    client_crashes: "client crashes",
    /// Of these, clients that waited for a lock.
    crashed_waiters: "crashed while waiting",
    /// Clients and nodes that were paused.
    pauses: "pauses",
    /// Nodes that crashed.
    restarts: "node restarts",
    /// Of these, nodes that lost keys or started with old ones; also flushed nodes.
    amnesia: "nodes that lost keys",
    /// Replicas that replaced a node.
    failovers: "failovers",
    /// Of these, replicas without the latest changes.
    failovers_that_lose: "failovers with losses",
    /// `WAIT` commands that enough replicas confirmed.
    heard: "confirmed by replicas",
    /// `WAIT` commands that too few replicas confirmed.
    unheard: "not confirmed by replicas",
    /// Redirects with `MOVED`.
    moved: "redirected by moved",
    /// Redirects with `ASK`.
    asked: "redirected by ask",
    /// Requests for several keys of which only some had moved.
    tried_again: "partly moved keys",
    /// Slots that moved.
    slots_moved: "slots moved",
    /// Of these, slots of a lock that was held.
    moved_held: "slots moved while held",
    /// Nodes that left the cluster.
    removed: "nodes removed",
    /// Clocks that jumped.
    jumps: "clock jumps",
    /// Events of the simulation.
    events: "events",
}

impl Tally {
    /// Counts an event of a client.
    pub(super) fn count(&mut self, event: &Event) {
        match event {
            Event::Acquired(_) => self.acquired += 1,
            Event::AcquireFailed(failed) => match failed.reason {
                AcquireFailure::Contended { .. } => self.contended += 1,
                AcquireFailure::Closed => self.cancelled += 1,
                AcquireFailure::Deadline
                | AcquireFailure::Rejected
                | AcquireFailure::Unreachable => self.unreachable += 1,
            },
            Event::Extended(extended) => {
                self.extended += 1;
                self.repaired += extended.repaired.len() as u64;
            }
            Event::ExtendFailed(_) => self.extend_failed += 1,
            Event::Lost(_) => self.lost += 1,
            Event::Node(news) => {
                self.guarded += u64::from(matches!(news.problem, Some(Problem::Quarantined(_))));
                self.evicting += u64::from(matches!(news.problem, Some(Problem::Evicts(_))));
            }
            Event::Released(released) => match released.verdict {
                Verdict::ExpiredEarlier => self.expired_earlier += 1,
                Verdict::Unverified { .. } => self.unverified += 1,
                Verdict::Verified => self.verified += 1,
            },
            Event::Closed(closed) => self.closed_early += u64::from(!closed.unconfirmed.is_empty()),
            Event::Inspected(_) => {}
        }
    }

    /// Counts a request that a node has executed or refused.
    pub(super) fn count_executed(
        &mut self,
        request: &Request,
        (code, refusal): (Option<i64>, Option<&'static str>),
        late: bool,
    ) {
        self.late += u64::from(late);
        match refusal {
            Some(wire::ASKED_THERE) => self.asked += 1,
            Some(wire::ERROR) => self.errors += 1,
            Some(wire::FORBIDDEN) => self.forbidden += 1,
            Some(wire::NO_SCRIPT) => self.unknown_scripts += 1,
            Some(wire::MOVED) => self.moved += 1,
            Some(wire::TRY_AGAIN) => self.tried_again += 1,
            _ => {}
        }
        match (request.ask, code) {
            (Ask::Acquire { .. } | Ask::HandOver, Some(-1)) => self.guarded += 1,
            (Ask::Acquire { .. } | Ask::HandOver, Some(-4)) | (Ask::Count, Some(0)) => {
                self.outbid += 1;
            }
            (Ask::Acquire { .. } | Ask::HandOver, Some(-3)) => self.past_deadline += 1,
            (Ask::Acquire { .. }, Some(-6)) => self.behind += 1,
            (Ask::HandOver, Some(1)) => self.handed_over += 1,
            (Ask::Wait { replicas }, Some(heard)) if heard < replicas => self.unheard += 1,
            (Ask::Wait { .. }, Some(_)) => self.heard += 1,
            (Ask::Release, code) => {
                let mut owners = request.locks().map(|(_, owner)| owner);
                let first = owners.next();
                self.joined += u64::from(owners.any(|owner| Some(owner) != first));
                self.late_releases += u64::from(late);
                self.foreign_releases += u64::from(code == Some(-1));
            }
            _ => {}
        }
    }
}

/// A count, and the least value that it must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Required {
    /// The name of the count.
    pub what: &'static str,
    /// Its value.
    pub seen: u64,
    /// The least value.
    pub least: u64,
}

impl Required {
    /// The lowest counts for a sweep with all protections on. Each kind of event must happen at least once in ten seeds, on
    /// average. Usual sweeps have several times as many.
    #[must_use]
    pub fn of(profile: Profile, tally: &Tally, seeds: u64) -> Vec<Self> {
        let always = [
            ("acquired", tally.acquired),
            ("contended", tally.contended),
            ("cancelled", tally.cancelled),
            ("extended", tally.extended),
            ("extensions failed", tally.extend_failed),
            ("lost", tally.lost),
            ("releases verified", tally.verified),
            ("expired earlier", tally.expired_earlier),
            ("releases executed late", tally.late_releases),
            ("stale writes refused", tally.stale_writes),
            ("client crashes", tally.client_crashes),
        ];
        let forgetting = [
            ("refused after a restart", tally.guarded),
            ("nodes that lost keys", tally.amnesia),
        ];
        let lone = [
            ("locks of two keys", tally.several),
            ("repaired", tally.repaired),
            ("handed over", tally.handed_over),
        ];
        let cluster = [
            ("redirected by moved", tally.moved),
            ("redirected by ask", tally.asked),
            ("partly moved keys", tally.tried_again),
            ("slots moved", tally.slots_moved),
            ("slots moved while held", tally.moved_held),
            ("nodes removed", tally.removed),
            ("failovers", tally.failovers),
            ("not confirmed by replicas", tally.unheard),
        ];
        let failovers = [
            ("failovers", tally.failovers),
            ("failovers with losses", tally.failovers_that_lose),
            ("confirmed by replicas", tally.heard),
            ("not confirmed by replicas", tally.unheard),
        ];
        let restricted = [
            ("errors of nodes", tally.errors),
            ("forbidden commands", tally.forbidden),
            ("unknown scripts", tally.unknown_scripts),
            ("acquires past their deadline", tally.past_deadline),
        ];
        let tickets = [("detached", tally.detached), ("adopted", tally.adopted)];
        let crowded = [
            ("joined releases", tally.joined),
            ("full sockets", tally.full_sockets),
            ("closed without confirmation", tally.closed_early),
        ];
        let mixed = [
            ("failovers", tally.failovers),
            ("partly moved keys", tally.tried_again),
            ("refused behind a waiter", tally.behind),
            ("executed again", tally.repeated),
            ("unknown scripts", tally.unknown_scripts),
            ("clock jumps", tally.jumps),
        ];
        let own: &[&[_]] = if profile == Profile::Cluster {
            &[&forgetting, &cluster]
        } else if profile == Profile::Crowded {
            &[&forgetting, &lone, &tickets, &crowded]
        } else if profile == Profile::Failovers {
            &[&lone, &failovers]
        } else if profile == Profile::Mixed {
            &[&forgetting, &lone, &mixed, &tickets]
        } else if profile == Profile::Restricted {
            &[&forgetting, &lone, &restricted]
        } else if profile == Profile::Tickets {
            &[&forgetting, &lone, &restricted, &tickets]
        } else if profile == Profile::Fair {
            &[&forgetting, &[("refused behind a waiter", tally.behind)]]
        } else {
            &[&forgetting, &lone]
        };
        let least = seeds / 10;
        let counts = always.iter().chain(own.iter().copied().flatten());
        counts
            .map(|&(what, seen)| Self { what, seen, least })
            .collect()
    }

    /// Whether the count is large enough.
    #[must_use]
    pub const fn is_met(&self) -> bool {
        self.seen >= self.least
    }
}
