//! One lock: its request and its state.
//!
//! ```text
//! Queued ──> Acquiring <──> BackingOff
//!                │
//!                └────> Held ──> Lost
//! ```
//!
//! A lock makes its own decisions. It knows no other locks and no connections. It gets everything else from the [`Context`], and
//! returns a [`Next`] to say what follows for other locks.

mod acquire;
pub(crate) mod contention;
pub(crate) mod context;
mod deleted_key;
pub(crate) mod fairness;
mod history;
pub(crate) mod lease;
mod refusals;
pub(crate) mod release;
pub(crate) mod renewals;
pub(crate) mod round;
mod split_vote;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use context::Context;
use history::History;
use lease::Lease;
use round::Round;

use crate::event::{AcquireFailure, LostCause};
use crate::nodes::id::NodeSet;
use crate::request::AcquireRequest;
use crate::time::Instant;
use crate::token::FencingToken;
use crate::util::slab::{Id, Slab};

/// A lock that a caller has asked for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lock {
    pub(crate) id: Id,
    pub(crate) request: AcquireRequest,
    requested: Instant,
    /// How long a place in the fair queues lasts; `None` without such queues.
    pub(crate) place: Option<Duration>,
    pub(crate) state: State,
    /// The number of rounds and renewals. Answers to earlier attempts decide nothing.
    attempt: u32,
    /// The queue of its key. A lock of several keys has none. Neither has a single try if another lock of this client wants or
    /// holds the key.
    pub(crate) queue: Option<Id>,
    /// For a lock of several keys: the key queues that pass their messages to it.
    pub(crate) subscriptions: Vec<Id>,
    /// Nodes that report every release of its keys to this client.
    pub(crate) pushed_by: NodeSet,
    /// Boxed, because most locks are free at once and need none.
    history: Option<Box<History>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum State {
    /// A round is open.
    Acquiring(Round),
    /// Waits for the first round, or for the next one.
    BackingOff(RetryPlan),
    Held(Lease),
    /// The lease was lost. The caller knows, but has not released the lock yet.
    Lost(Lease),
    /// Another lock of this client wants or holds the key. This is the place in the queue behind it.
    Queued(u64),
}

/// When the next round starts, and what can start it earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RetryPlan {
    pub(crate) at: Instant,
    /// Too few nodes could be reached. The round starts as soon as another node connects.
    no_quorum: bool,
    /// Nodes where another owner seems to have the key.
    held_on: NodeSet,
    /// A node has named this waiter as the next one in its queue.
    our_turn: bool,
}

/// What the caller has to do after a lock has acted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The acquisition has failed, and the caller knows. The lock ends.
    Failed,
    /// The acquisition fails, either for this reason or for the reason that holds up the front of the queue.
    FailQueued(Option<AcquireFailure>),
    /// The lock was granted.
    Granted,
    /// The lease was lost, so the next waiter may try.
    Lost,
    /// The lease must be renewed as soon as the nodes have room for that.
    Renew,
    Stay,
    /// A round was lost for this reason. The lock must subscribe to releases before it waits.
    Subscribe(AcquireFailure),
}

impl RetryPlan {
    /// A plan to start the next round at this time, even if a node connects earlier.
    pub(crate) const fn at(at: Instant) -> Self {
        Self {
            at,
            no_quorum: false,
            held_on: NodeSet::EMPTY,
            our_turn: false,
        }
    }
}

impl Slab<Lock> {
    /// Lets a lock act, and then sets its timer. `None` if the lock has ended.
    pub(crate) fn with<T>(&mut self, id: Id, act: impl FnOnce(&mut Lock) -> T) -> Option<T> {
        let lock = self.get_mut(id)?;
        let result = act(lock);
        let deadline = lock.next_deadline();
        self.set_timer(id, deadline);
        Some(result)
    }
}

impl Lock {
    pub(crate) fn new(id: Id, request: AcquireRequest, cx: &Context) -> Self {
        let history = request.adopts.map(|detached| {
            Box::new(History {
                highest_counter: detached.token.map(FencingToken::get),
                ..History::NONE
            })
        });
        Self {
            id,
            place: request.place(&cx.config),
            request,
            requested: cx.now,
            state: State::BackingOff(RetryPlan::at(cx.now)),
            attempt: 0,
            queue: None,
            subscriptions: Vec::new(),
            pushed_by: NodeSet::EMPTY,
            history,
        }
    }

    /// What earlier rounds have shown; empty if no round was lost.
    pub(crate) fn history(&self) -> &History {
        const NONE: &History = &History::NONE;
        self.history.as_deref().unwrap_or(NONE)
    }

    pub(crate) fn history_mut(&mut self) -> &mut History {
        self.history.get_or_insert_with(|| Box::new(History::NONE))
    }

    pub(crate) const fn is_held(&self) -> bool {
        matches!(self.state, State::Held(_))
    }

    /// When the lock has to act if no answer comes.
    pub(crate) fn next_deadline(&self) -> Instant {
        let deadline = self.request.wait.deadline();
        match &self.state {
            State::Acquiring(round) => round.next_deadline().min(deadline),
            State::BackingOff(plan) => plan.at.min(deadline),
            State::Held(lease) => lease.lost_at.min(lease.renew_at),
            State::Lost(_) => Instant::NEVER,
            State::Queued(_) => deadline,
        }
    }

    pub(crate) fn on_timeout(&mut self, cx: &mut Context) -> Next {
        let is_late = self.request.wait.deadline() <= cx.now;
        match &self.state {
            State::Acquiring(_) => self.on_round_timeout(cx, is_late),
            State::BackingOff(_) if is_late => self.fail_between_rounds(cx, None),
            State::BackingOff(_) => self.start_round(cx),
            State::Held(lease) if lease.lost_at <= cx.now => self.lose(cx, LostCause::Expired),
            State::Held(_) => Next::Renew,
            State::Lost(_) => Next::Stay,
            State::Queued(_) => Next::FailQueued(None),
        }
    }
}
