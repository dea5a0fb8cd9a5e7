//! Tests a loop around [`quorlock_core::CoreClient`] for the usual mistakes, over real sockets.

use core::net::SocketAddr;
use core::panic::AssertUnwindSafe;
use core::time::Duration;
use std::io;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::thread;
use std::time::Instant;

use bytes::Bytes;

use crate::config::{Incarnation, ServerConfig};
use crate::server::Server;

/// What the tested loop must do: acquire one lock, hold it, release it, and end.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Trial {
    /// The addresses of the nodes.
    pub nodes: Vec<SocketAddr>,
    /// The key of the lock.
    pub key: String,
    /// The lease to request.
    pub lease: Duration,
    /// How long to hold the lock.
    pub hold: Duration,
}

/// A mistake that [`try_loop`] has found.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Mistake {
    /// The holder released the lock, but the node got the release too late.
    #[error(
        "the node got the release {0:?} too late: write the output of the client before the loop \
         sleeps"
    )]
    LateRelease(Duration),
    /// The loop has ended with an error, or has not ended in time. Or a node could not start.
    #[error("the loop has failed: {0}")]
    Failed(#[from] io::Error),
    /// The loop has ended without acquiring the lock.
    #[error("the loop has ended without acquiring the lock {0:?}")]
    NoLock(String),
    /// A node did not have the lock a second after the first one had got it.
    #[error(
        "one of three nodes never got the lock: give the client all nodes, and connect to each of them"
    )]
    MissingNode,
    /// The loop did not connect again after a connection was closed.
    #[error(
        "the lease ended {0:?} too early, after the node had closed the connection in the middle \
         of a reply: report the end of a connection at once, and connect when the client says so"
    )]
    NotReconnected(Duration),
    /// The key of the lock expired before its holder released it.
    #[error(
        "the lease ended {0:?} too early: call `handle_timeout` at the time of `Output::Sleep`, \
         and use the same clock for all calls"
    )]
    NotRenewed(Duration),
    /// Two clients have the same id, so each could release the locks of the other.
    #[error("two clients have the same id: draw 16 random bytes for each client")]
    SameClientId,
    /// The loop has waited for a frozen node, although the other nodes are a quorum.
    #[error("the loop waits for a frozen node: never block on a single socket")]
    WaitsForOneNode,
}

const KEY: &str = "trial";
/// The lease is so short that a lock that is held for `LONG` must be renewed.
const LEASE: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_millis(2_500);
const SHORT: Duration = Duration::from_millis(50);
/// How long a node stays frozen at most, after the loop has started.
const FROZEN: Duration = Duration::from_secs(4);
/// How long a release may take on a busy machine.
const SLACK: Duration = Duration::from_millis(500);
/// How long one trial may take.
const PATIENCE: Duration = Duration::from_secs(20);

/// Runs a loop with nodes that behave badly, and checks on the nodes what it does. The loop must draw a random client id,
/// use all nodes, renew in time, connect again after a connection was closed, not wait for one frozen node of three,
/// and release at once. This takes about 8 seconds.
///
/// `run` must carry out a [`Trial`] from beginning to end. It is called on another thread, and may start a process. If a trial
/// takes longer than 20 seconds, that is a mistake too. This function returns then, but it can't stop that thread or process.
///
/// # Errors
/// The first mistake.
pub fn try_loop(run: impl FnMut(&Trial) -> io::Result<()> + Send + 'static) -> Result<(), Mistake> {
    let mut run = with_time_limit(run);
    let first = try_once(&mut run, &start(1)?, SHORT, |_| {})?;
    first.ended?;
    let second = try_once(&mut run, &start(1)?, SHORT, |_| {})?;
    second.ended?;
    let client = |owner: Bytes| owner.into_iter().take_while(|byte| *byte != b'-');
    if client(first.owner).eq(client(second.owner)) {
        return Err(Mistake::SameClientId);
    }
    let freeze_last = |servers: &[Server]| servers.iter().skip(2).for_each(Server::freeze);
    // the loop may be a process that starts slowly
    let frozen = FROZEN + first.startup.max(second.startup);
    let servers = &start(3)?;
    freeze_last(servers);
    let (seen, is_late) = with_thaw(servers, frozen, |thaw| {
        try_once(&mut run, servers, SHORT, |_| drop(thaw))
    });
    if is_late {
        return Err(Mistake::WaitsForOneNode);
    }
    seen?.check(SHORT, Mistake::NotRenewed)?;
    try_once(&mut run, &start(1)?, LONG, |_| {})?.check(LONG, Mistake::NotRenewed)?;
    // So far, the loop has renewed in time. If it is late with one frozen node, it must be waiting for that node.
    let servers = &start(3)?;
    let mut is_on_all = false;
    let (seen, _) = with_thaw(servers, frozen, |_until_the_end| {
        try_once(&mut run, servers, LONG, |servers| {
            is_on_all = await_all_nodes(servers);
            freeze_last(servers);
        })
    });
    seen?.check(LONG, |_| Mistake::WaitsForOneNode)?;
    if !is_on_all {
        return Err(Mistake::MissingNode);
    }
    let cut = try_once(&mut run, &start(1)?, LONG, |servers| {
        thread::sleep(SHORT);
        servers.iter().for_each(Server::cut_next_reply);
    })?;
    cut.check(LONG, Mistake::NotReconnected)
}

/// Moves `run` to its own thread, so that a trial ends even if the loop does not. A panic of the loop is passed on.
fn with_time_limit(
    mut run: impl FnMut(&Trial) -> io::Result<()> + Send + 'static,
) -> impl FnMut(&Trial) -> io::Result<()> {
    let ((order, trials), (report, results)) = (mpsc::channel(), mpsc::channel());
    thread::spawn(move || {
        let mut trials = trials.iter();
        trials.try_for_each(|trial| report.send(catch_unwind(AssertUnwindSafe(|| run(&trial)))))
    });
    move |trial| {
        order.send(trial.clone()).map_err(io::Error::other)?;
        let result = results.recv_timeout(PATIENCE).map_err(|_| {
            io::Error::other(format!(
                "it has not ended after {PATIENCE:?}: tell the client when a connection opens and when it ends, and give it a \
                 clock that runs at the real speed"
            ))
        })?;
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// What the nodes have seen of a lock, and how the loop has ended.
struct Seen {
    owner: Bytes,
    /// The time from the start of the loop until a node had the lock.
    startup: Duration,
    held: Duration,
    ended: io::Result<()>,
}

impl Seen {
    /// Checks that the lock was on the nodes for as long as it was held. If it was gone earlier, that is the mistake `early`. If
    /// the loop has failed too, the result names both.
    fn check(self, hold: Duration, early: fn(Duration) -> Mistake) -> Result<(), Mistake> {
        if self.held + SHORT < hold {
            let mistake = early(hold.saturating_sub(self.held));
            let Err(error) = self.ended else {
                return Err(mistake);
            };
            let both = format!("{error}. If it has lost its lock, then {mistake}");
            return Err(io::Error::new(error.kind(), both).into());
        }
        self.ended?;
        if self.held > hold + SLACK {
            return Err(Mistake::LateRelease(self.held.saturating_sub(hold)));
        }
        Ok(())
    }
}

/// Thaws the servers when `work` drops its sender, or after `longest`, so that a wrong loop ends too. Also returns whether
/// `longest` has passed first.
fn with_thaw<T>(
    servers: &[Server],
    longest: Duration,
    work: impl FnOnce(mpsc::Sender<()>) -> T,
) -> (T, bool) {
    thread::scope(|scope| {
        let (sender, dropped) = mpsc::channel();
        let is_late = scope.spawn(move || {
            let is_late = dropped.recv_timeout(longest) == Err(RecvTimeoutError::Timeout);
            servers.iter().for_each(Server::thaw);
            is_late
        });
        (work(sender), matches!(is_late.join(), Ok(true)))
    })
}

/// Waits until all nodes have the lock. Before that, freezing one of them may leave a correct loop without a quorum. Returns false
/// if the wait takes longer than the lease.
fn await_all_nodes(servers: &[Server]) -> bool {
    let began = Instant::now();
    while servers.iter().any(|it| owner_on(it).is_none()) {
        if began.elapsed() >= LEASE {
            return false;
        }
        thread::sleep(Duration::from_millis(1));
    }
    true
}

fn start(nodes: u64) -> io::Result<Vec<Server>> {
    let start = |index| {
        let run_id = Incarnation::from_seed(index);
        let config = ServerConfig::default();
        Server::start(ServerConfig { run_id, ..config }, "127.0.0.1:0")
    };
    (0..nodes).map(start).collect()
}

/// Runs the loop once. `trouble` is called when a node has the lock.
fn try_once(
    run: &mut impl FnMut(&Trial) -> io::Result<()>,
    servers: &[Server],
    hold: Duration,
    trouble: impl FnOnce(&[Server]) + Send,
) -> Result<Seen, Mistake> {
    let task = Trial {
        nodes: servers.iter().map(Server::address).collect(),
        key: KEY.into(),
        lease: LEASE,
        hold,
    };
    let (ended, seen) = thread::scope(|scope| {
        // the sender is also dropped if the loop panics, so the watcher always ends
        let (sender, dropped) = mpsc::channel::<()>();
        let has_ended = move || dropped.try_recv() == Err(TryRecvError::Disconnected);
        let watcher = scope.spawn(|| watch(servers, has_ended, trouble));
        let ended = run(&task);
        drop(sender);
        (ended, watcher.join())
    });
    let Ok(Some(seen)) = seen else {
        return Err(ended.map_or_else(Mistake::Failed, |()| Mistake::NoLock(task.key)));
    };
    Ok(Seen { ended, ..seen })
}

/// The owner of the lock on this node.
fn owner_on(server: &Server) -> Option<Bytes> {
    server.look(&Bytes::from(KEY))?.value
}

/// Waits for the lock, and measures how long its key stays on the first two nodes; the third may be frozen. Returns `None` if the
/// loop ends before a node has the lock.
fn watch(
    servers: &[Server],
    has_ended: impl Fn() -> bool,
    trouble: impl FnOnce(&[Server]),
) -> Option<Seen> {
    const PAUSE: Duration = Duration::from_micros(200);
    let owner = || servers.iter().take(2).find_map(owner_on);
    let began = Instant::now();
    let found = loop {
        match owner() {
            Some(owner) => break owner,
            None if has_ended() => return None,
            None => thread::sleep(PAUSE),
        }
    };
    let since = Instant::now();
    trouble(servers);
    let mut ran_at = since;
    // stop soon after the loop has ended: its key may have no expiry, or a task may go on renewing it
    while owner().is_some_and(|owner| owner == found) && ran_at.elapsed() < LEASE + SLACK {
        thread::sleep(PAUSE);
        if !has_ended() {
            ran_at = Instant::now();
        }
    }
    Some(Seen {
        owner: found,
        startup: since.duration_since(began),
        held: since.elapsed(),
        ended: Ok(()),
    })
}
