//! The client's task. It moves bytes between the sockets and the core, and sleeps until there is more to do.
//!
//! ```text
//!        read every node ─> tell the core ─> time out ─> bytes, actions, events
//!              ^                                                   │
//!              └────────────── write every node <──────────────────┘
//!                    again while work is left, then sleep
//! ```
//!
//! The task reads even if a node does not accept its writes: otherwise, two sides that only write would block each other. Before
//! it lets a command time out, it reads all input, but in at most [`MOST_PASSES`] passes of its loop. Renewals do not wait for that.

use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use std::sync::Arc;
use std::thread;
use std::time::Instant as Monotonic;

use quorlock_core::event::Closed;
use quorlock_core::{Event, Instant, Keys, NodeId, NodeSet, Output};

use crate::address::Address;
use crate::connection::{Provider, Transport};
use crate::error::LostCause;
use crate::events::{ClientEvent, LockEvent};
use crate::lock_state::LockState;
use crate::log;
use crate::nodes::NodeStatus;
use crate::runtime::{Alarm, TimerThread};
use crate::shared::{ClientState, Shared};
use crate::target::Target;
use crate::tls::Tls;
use crate::watched::{Wakers, wake};

/// The most passes in one poll. After them, the task handles timeouts even if input is left, and yields.
const MOST_PASSES: usize = 16;

/// The size of the buffer through which all sockets are read.
const SCRATCH: usize = 16 * 1024;

/// The most events in one pass, unless the task must [catch up](CATCH_UP). The task wakes their waiters before it takes
/// more events. That may cost a switch between threads, so small batches are slow: `quorlock-speed free` shows that on one node.
const EVENTS: usize = 512;

/// How long a busy task may put off renewals. After this time, it starts those that are due. It also takes all events in one pass,
/// because the core returns its bytes only after its events.
const CATCH_UP: Duration = Duration::from_millis(10);

/// The task gathers no requests if its last pass is this long ago.
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// The client is quiet if a pass wakes at most this many callers. A handover wakes two.
const FEW: usize = 2;

/// The pause for a node that sends without end. Meanwhile, the runtime polls its sockets and timers, and runs other tasks.
const REST: Duration = Duration::from_millis(1);

/// A [`TimerThread`] ends pauses up to this length. For longer ones, another millisecond does not matter.
const SHORT_PAUSE: Duration = Duration::from_millis(4);

/// The longest sleep while there are locks. The timers of a runtime may stop while the machine is suspended, so the task
/// must read the clock soon after.
const WATCH: Duration = Duration::from_secs(1);

pub(crate) struct Driver {
    client: Arc<ClientState>,
    /// The TLS settings for the nodes of the cluster; `None` for connections without TLS.
    cluster_tls: Option<Tls>,
    /// Returns the credentials for each connection.
    provider: Option<Provider>,
    scratch: Box<[u8]>,
    alarm: Alarm,
    /// The time for which the alarm is set, by the clocks of the runtime and of the core; `None` after it has fired.
    alarm_at: Option<(Monotonic, Instant)>,
    timer_thread: Option<TimerThread>,
    /// When the core wants to be called again.
    deadline: Option<Instant>,
    /// Whether a lock is being acquired. Only then does the task use the timer thread. At other times, a late timer does no harm,
    /// and lets several renewals share one write.
    is_acquiring: bool,
    /// The time of the last timer that fired. Everything that arrived before this time can be read now; see
    /// [`Runtime::timer`](crate::Runtime::timer).
    looked_at: Instant,
    /// The time of the last pass.
    last_pass_at: Instant,
    /// Since when each pass has left events in the core.
    behind_since: Option<Instant>,
    /// The report of the core, once it is closed.
    closed: Option<Closed>,
    lines: log::LineCounts,
    /// Empty between two passes; kept to reuse its memory.
    effects: Effects,
    /// The task has yielded to other tasks, or is about to because it has woken callers. So the next poll need not yield again to
    /// gather requests.
    gathered: bool,
    /// The last results were for few callers, so there are no requests to gather.
    is_quiet: bool,
    /// Counts the passes without a sleep. At [`MOST_PASSES`], the task handles timeouts even if input is left.
    passes: usize,
}

/// Work that the task does after it has released the mutex of the core.
#[derive(Default)]
struct Effects {
    /// Nodes to connect, disconnect or probe; with the address, if it comes from the cluster.
    connections: Vec<(Output, Option<Address>)>,
    events: Vec<(Event, Option<Arc<LockState>>)>,
    losses: Vec<(Keys, LostCause)>,
    wakers: Wakers,
    /// Callers that wait for a grant. The [`Relay`](crate::mailbox::Relay) wakes them first, because their leases are running.
    granted: Wakers,
    /// Callers that wait for a release.
    released: Wakers,
    /// Readers of events. They do not count as callers, because they make no requests.
    readers: Wakers,
}

impl Effects {
    /// The number of tasks to wake, without the readers of events.
    fn callers(&self) -> usize {
        self.wakers.len() + self.granted.len() + self.released.len()
    }
}

impl Driver {
    pub(crate) fn new(
        client: Arc<ClientState>,
        cluster_tls: Option<Tls>,
        provider: Option<Provider>,
    ) -> Self {
        Self {
            timer_thread: client
                .runtime
                .wants_timer_thread()
                .then(TimerThread::default),
            client,
            cluster_tls,
            provider,
            scratch: vec![0; SCRATCH].into_boxed_slice(),
            alarm: Alarm::default(),
            alarm_at: None,
            deadline: None,
            is_acquiring: false,
            looked_at: Instant::ORIGIN,
            last_pass_at: Instant::ORIGIN,
            behind_since: None,
            closed: None,
            lines: log::LineCounts::default(),
            effects: Effects::default(),
            gathered: false,
            is_quiet: true,
            passes: 0,
        }
    }

    /// One pass of the loop. `last` is true once in [`MOST_PASSES`] passes without a sleep. Returns true if the task may sleep now.
    fn pass(&mut self, cx: &mut Context<'_>, last: bool) -> bool {
        let client = Arc::clone(&self.client);
        let mut connections = client.connections();
        let now = client.runtime.now();
        for connection in connections.iter_mut() {
            connection.receive(cx, &mut self.scratch, now);
        }
        let mut effects = mem::take(&mut self.effects);
        let now = self.consult(&mut connections, last, &mut effects);
        // the core has more events or bytes, or a new connection must be polled
        let mut unfinished = self.behind_since.is_some() || !effects.connections.is_empty();
        for (output, address) in effects.connections.drain(..) {
            self.change(&mut connections, &output, address);
        }
        for connection in connections.iter_mut() {
            let was_full = !connection.takes_output();
            connection.send(cx);
            unfinished |= was_full && connection.takes_output();
        }
        unfinished |= !connections.iter().all(Transport::is_drained);
        let is_at_read_limit = connections.iter().any(Transport::has_reached_read_limit);
        drop(connections);
        self.gathered = effects.callers() > 0;
        self.wake_and_log(&mut effects, now);
        self.effects = effects;
        self.last_pass_at = now;
        // a node that has sent results for many callers needs no pause
        unfinished |= is_at_read_limit && self.gathered;
        !unfinished && self.closed.is_none() && self.sleep(cx, is_at_read_limit).is_pending()
    }

    /// Passes everything that has happened to the core, and collects its output. Nothing else in this task calls the core.
    /// Returns the core's time.
    fn consult(
        &mut self,
        connections: &mut [Transport],
        last: bool,
        effects: &mut Effects,
    ) -> Instant {
        let mut shared = self.client.lock();
        let now = self.client.now();
        self.client
            .empty_inbox(&mut shared, now, &mut effects.wakers);
        let knew_all_slots = shared.core.knows_all_slots();
        for connection in &mut *connections {
            connection.report_to(&mut shared.core, now);
        }
        let read = connections.iter().all(Transport::is_drained);
        // While the core has events or commands, `poll_timeout` returns `now`, which hides the real timeout. So also use the
        // deadline of the last pass, unless that pass has left events: then the deadline is out of date.
        let deadline = self.deadline.filter(|_| self.behind_since.is_none());
        let is_looked_at = |at| deadline.map_or(at, |it| it.min(at)) <= self.looked_at;
        // Timeouts must also count if a node sends without end.
        let due = |at| at <= now && (last || read && is_looked_at(at));
        if shared.core.poll_timeout().is_some_and(due) {
            shared.core.handle_timeout(now);
        } else if self.deadline.is_some_and(|at| at + CATCH_UP <= now) {
            // Under load, the task may put off `handle_timeout` for seconds. Renewals must not wait, and unread replies do not matter.
            shared.core.handle_renewals(now);
        }
        let behind_since = self.behind_since.take();
        let until = loop {
            let output = shared.core.poll();
            match output {
                Output::Connect(conn) | Output::Disconnect(conn) | Output::Probe(conn) => {
                    let address = shared.core.endpoint(conn.node());
                    let address = address.map(|at| Address::new(at, self.cluster_tls.clone()));
                    effects.connections.push((output, address));
                }
                Output::Event(event) => {
                    let wakers = if matches!(event, Event::Acquired(_)) {
                        &mut effects.granted
                    } else if matches!(event, Event::Released(_)) {
                        &mut effects.released
                    } else {
                        &mut effects.wakers
                    };
                    let state = shared.deliver(now, &event, &self.client.outcomes, wakers);
                    self.report(&mut shared, &event, state.as_deref(), &mut effects.readers);
                    effects.events.push((event, state));
                    if effects.events.len() == EVENTS
                        && behind_since.is_none_or(|at| now < at + CATCH_UP)
                    {
                        self.behind_since = behind_since.or(Some(now));
                        break self.deadline;
                    }
                }
                Output::Sleep(until) => break until,
                Output::Write(conn) => {
                    let mut connection = connections.get_mut(conn.node().index());
                    let Ok(()) = shared.core.write(conn, |bytes| {
                        let connection = connection.as_mut();
                        let taken = connection.map_or(0, |it| it.take_output(conn, bytes));
                        Ok::<_, !>(taken)
                    });
                }
            }
        };
        effects.losses.append(&mut shared.losses);
        if self.client.is_cluster() && !effects.connections.is_empty() {
            self.client.learn_names(&shared.core);
        }
        if shared.core.knows_all_slots() != knew_all_slots {
            // the core has no event for this, and `ready` waits for it
            let changes = &self.client.changes;
            changes.update(&mut effects.wakers, |it| it.nodes += 1);
        }
        let watch = shared.is_busy().then(|| now + WATCH);
        self.deadline = until.into_iter().chain(watch).min();
        self.is_acquiring = shared.core.is_acquiring();
        shared.runs_at = self.deadline.filter(|at| *at <= now + WATCH);
        if effects.callers() > 0 {
            self.is_quiet = effects.callers() <= FEW;
            shared.is_quiet = self.is_quiet;
        }
        self.client.update_inbox(&shared, self.is_quiet);
        now
    }

    /// Passes an event of the core to the metrics and to the readers of events.
    fn report(
        &self,
        shared: &mut Shared,
        event: &Event,
        lock: Option<&LockState>,
        wakers: &mut Wakers,
    ) {
        if let Some((lock, event)) = lock.zip(LockEvent::of(event, &self.client.clock)) {
            shared.report(&lock.keys, event, wakers);
        } else if let Event::Node(_) = event {
            let nodes = || ClientEvent::Nodes(NodeStatus::last(&shared.core, self.client.now()));
            shared.readers.send(wakers, nodes);
        }
    }

    /// Connects to a node, disconnects from it, or probes it.
    fn change(&self, connections: &mut Vec<Transport>, output: &Output, address: Option<Address>) {
        let (Output::Connect(conn) | Output::Disconnect(conn) | Output::Probe(conn)) = *output
        else {
            return;
        };
        if let Some(address) = address {
            let largest_reply = self.client.config.decode_limits().frame;
            place(connections, conn.node(), address, largest_reply);
        }
        let (runtime, provider) = (&self.client.runtime, self.provider.as_ref());
        match (connections.get_mut(conn.node().index()), output) {
            (Some(connection), Output::Connect(_)) => connection.connect(conn, runtime, provider),
            (Some(connection), Output::Probe(_)) => connection.probe(runtime),
            (Some(connection), _) => connection.give_up(),
            (None, _) => {}
        }
    }

    /// Wakes tasks and writes to the log. Both run foreign code, so no mutex is held.
    fn wake_and_log(&mut self, effects: &mut Effects, now: Instant) {
        wake(&mut effects.wakers);
        effects.granted.append(&mut effects.released);
        self.client.relay.start(&mut effects.granted, now);
        wake(&mut effects.readers);
        if effects.events.is_empty() && effects.losses.is_empty() {
            return;
        }
        let names = self.client.names();
        for (event, state) in effects.events.drain(..) {
            log::guarded(|| log::event(&event, state.as_deref(), &names, &mut self.lines, now));
            if let Event::Closed(closed) = event {
                self.closed = Some(closed);
            } else if let Event::Node(_) = event {
                self.client.changes.change(|it| it.nodes += 1);
            }
        }
        // these come last, because a failed renewal may have caused them
        log::losses(effects.losses.drain(..), &mut self.lines, now);
        effects.events.shrink_to(EVENTS);
    }

    /// Makes the next pass read from every socket.
    fn wake_connections(&self) {
        self.client
            .connections()
            .iter_mut()
            .for_each(Transport::wake);
    }

    /// Waits for the deadline of the core or the relay, or for the end of a node's pause. Ready if the loop must go on at once.
    fn sleep(&mut self, cx: &mut Context<'_>, is_at_read_limit: bool) -> Poll<()> {
        let now = self.client.now();
        if let Some(thread) = &mut self.timer_thread
            && self.is_acquiring
            && let Some(at) = self
                .deadline
                .filter(|at| now < *at && *at <= now + SHORT_PAUSE)
        {
            thread.wake_at(self.client.clock.deadline(at), cx.waker());
        }
        let rested = is_at_read_limit.then(|| now + REST);
        let deadlines = [self.deadline, rested, self.client.relay.deadline()];
        match deadlines.into_iter().flatten().min() {
            None => Poll::Pending,
            Some(at) if at <= now && at <= self.looked_at => Poll::Ready(()),
            Some(at) => self.poll_alarm(cx, now, at.max(now)),
        }
    }

    /// Makes the timer fire at `at` or earlier. Keeps an earlier timer until it is due: most deadlines are postponed, so this saves
    /// resets.
    fn poll_alarm(&mut self, cx: &mut Context<'_>, now: Instant, at: Instant) -> Poll<()> {
        let Some(due) = self.client.clock.monotonic(at) else {
            return Poll::Pending;
        };
        self.alarm_at.take_if(|(set, _)| due < *set);
        // The timer is due, but its deadline was postponed. Letting it fire would cost a poll of the sockets and another pass.
        self.alarm_at.take_if(|(_, set)| *set <= now && now < at);
        let (due, at) = *self.alarm_at.get_or_insert((due, at));
        ready!(self.alarm.poll(cx, &*self.client.runtime, due));
        self.alarm_at = None;
        // this is the time for which the timer was set, and not the time when it fired
        self.looked_at = self.looked_at.max(at);
        // the runtime may have polled the sockets on another thread, after we had read them
        self.wake_connections();
        Poll::Ready(())
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        this.client
            .task_thread
            .get_or_init(|| thread::current().id());
        // Other tasks may be about to make requests. If they run first, one write to each node carries all of them.
        // After a long pause, this task does not yield: the others have had their time, and its next poll may come just as late.
        if !this.gathered && !this.is_quiet && this.client.now() < this.last_pass_at + LONG_PAUSE {
            this.gathered = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // The waker is stored before the task looks for work, so that no request is missed.
        this.client.inbox.set_waker(Some(cx.waker().clone()));
        this.wake_connections();
        for _ in 0..MOST_PASSES {
            this.passes += 1;
            let last = this.passes >= MOST_PASSES;
            let sleeps = this.pass(cx, last);
            if last || sleeps {
                this.passes = 0;
            }
            if let Some(report) = this.closed {
                this.client.end(report);
                return Poll::Ready(());
            }
            if sleeps {
                this.gathered = false;
                return Poll::Pending;
            }
            if this.gathered {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Adds a connection for a new node of the cluster, or replaces that of a former one.
fn place(connections: &mut Vec<Transport>, node: NodeId, address: Address, largest_reply: usize) {
    let target = Target::Fixed(address);
    match connections.get_mut(node.index()) {
        Some(connection) if *connection.target() == target => {}
        Some(connection) => *connection = Transport::new(target, true, largest_reply),
        None => connections.push(Transport::new(target, true, largest_reply)),
    }
}

impl Drop for Driver {
    /// If the runtime was dropped before the client was closed, this sends the pending releases, and tells all waiting tasks.
    fn drop(&mut self) {
        if !thread::panicking() {
            self.client.start_last_releases();
            self.client.flush(Monotonic::now());
        }
        let unconfirmed = NodeSet::first(self.client.names().len());
        self.client.end(Closed { unconfirmed });
    }
}
