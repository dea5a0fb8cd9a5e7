//! [`quorlock_core::CoreClient`] for C. `quorlock.h` describes the functions and their arguments.
use core::ffi::{CStr, c_char, c_int, c_void};
use core::slice;
use core::str::Utf8Error;
use core::time::Duration;

use quorlock_core::event::{AcquireFailure, LeaseLostCause, Verdict, Warning};
use quorlock_core::{
    AcquireRequest, ClientId, Config, Conn, CoreClient, Credentials, Event, Instant, LockId,
    MAX_NODES, NodeConfig, NodeId, Output, Problem, Ttl, Wait,
};

/// `struct quorlock`.
#[derive(Debug)]
pub struct CClient {
    core: CoreClient,
    /// Why nodes did not grant the last request that has failed. A grant clears this.
    refusals: Vec<(NodeId, Problem)>,
}

/// `enum quorlock_what`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
#[expect(missing_docs, reason = "quorlock.h describes the values")]
pub enum What {
    Connect,
    Disconnect,
    Write,
    Sleep,
    Acquired,
    AcquireFailed,
    Lost,
    Released,
    Closed,
    Other,
}

/// `enum quorlock_why`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
#[expect(missing_docs, reason = "quorlock.h describes the values")]
pub enum Why {
    NoFailure,
    Contended,
    Deadline,
    Unreachable,
    Rejected,
    Closing,
}

/// `struct quorlock_output`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct COutput {
    what: What,
    node: u32,
    conn: u64,
    lock: u64,
    token: u64,
    at: u64,
    why: Why,
}

/// `sink` of `quorlock_write`.
pub type Sink = unsafe extern "C" fn(*mut c_void, *const u8, usize) -> isize;

const NONE: u64 = u64::MAX;

const IN_CLUSTER: &str = "it belongs to a Redis Cluster, which the C API does not support";

/// A slice from C, which may give NULL if there are no items.
///
/// # Safety
/// There must be `len` items from `first` on, for as long as the slice is used.
unsafe fn items<'a, T>(first: *const T, len: usize) -> &'a [T] {
    if len == 0 {
        return &[];
    }
    // SAFETY: see above
    unsafe { slice::from_raw_parts(first, len) }
}

/// Copies a text from C; `None` if it is NULL.
///
/// # Safety
/// The text must end with a zero byte.
unsafe fn text(first: *const c_char) -> Result<Option<String>, Utf8Error> {
    if first.is_null() {
        return Ok(None);
    }
    // SAFETY: see above
    let text = unsafe { CStr::from_ptr(first) };
    text.to_str().map(|text| Some(text.to_owned()))
}

fn time(nanos: u64) -> Instant {
    Instant::since_origin(Duration::from_nanos(nanos))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_new(
    names: *const *const c_char,
    count: usize,
    random: Option<&[u8; 24]>,
    now: u64,
) -> Option<Box<CClient>> {
    if count > MAX_NODES {
        return None;
    }
    // SAFETY: the caller passes `count` names
    let names = unsafe { items(names, count) };
    let nodes = names.iter().map(|name| {
        // SAFETY: each name ends with a zero byte
        let name = unsafe { text(*name) };
        name.ok()?.map(NodeConfig::new)
    });
    let nodes: Vec<_> = nodes.collect::<Option<_>>()?;
    let (id, seed) = random?.split_at(16);
    let id = ClientId::from_random(id.try_into().ok()?);
    let seed = u64::from_ne_bytes(seed.try_into().ok()?);
    let core = CoreClient::new(Config::new(nodes, id, seed), time(now)).ok()?;
    let refusals = Vec::new();
    Some(Box::new(CClient { core, refusals }))
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_free(client: Option<Box<CClient>>) {
    drop(client);
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_login(
    client: &mut CClient,
    now: u64,
    node: u32,
    user: *const c_char,
    password: *const c_char,
) -> c_int {
    // SAFETY: it ends with a zero byte
    let username = unsafe { text(user) };
    // SAFETY: it ends with a zero byte
    let password = unsafe { text(password) };
    let node = NodeId::new(node as usize).filter(|node| client.core.name(*node).is_some());
    let (Some(node), Ok(username), Ok(Some(password))) = (node, username, password) else {
        return -1;
    };
    client
        .core
        .set_credentials(time(now), node, Credentials { username, password });
    0
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_poll(client: &mut CClient) -> COutput {
    let next = COutput {
        what: What::Other,
        node: 0,
        conn: NONE,
        lock: NONE,
        token: 0,
        at: NONE,
        why: Why::NoFailure,
    };
    let about = |what, conn: Conn| COutput {
        what,
        node: u32::try_from(conn.node().index()).unwrap_or(u32::MAX),
        conn: conn.to_bits(),
        ..next
    };
    let news = |what, lock: LockId| COutput {
        what,
        lock: lock.to_bits(),
        ..next
    };
    let output = client.core.poll();
    if let Output::Event(Event::AcquireFailed(failed)) = &output {
        client.refusals.clone_from(&failed.problems);
    } else if let Output::Event(Event::Acquired(_)) = output {
        client.refusals.clear();
    }
    match output {
        Output::Connect(conn) => about(What::Connect, conn),
        Output::Disconnect(conn) => about(What::Disconnect, conn),
        Output::Write(conn) => about(What::Write, conn),
        Output::Sleep(until) => COutput {
            what: What::Sleep,
            at: until.map_or(NONE, Instant::as_nanos),
            ..next
        },
        // a loop may ignore probes: the client then replaces a silent connection later
        Output::Probe(_) => next,
        Output::Event(event) => match event {
            // the caller has released the lock or closed the client since the grant
            Event::Acquired(it) if !client.core.is_granted(it.lock) => next,
            Event::Acquired(it) => COutput {
                token: it.token.map_or(0, quorlock_core::FencingToken::get),
                at: it.valid_until.as_nanos(),
                ..news(What::Acquired, it.lock)
            },
            Event::AcquireFailed(it) => COutput {
                why: match it.reason {
                    AcquireFailure::Closed => Why::Closing,
                    AcquireFailure::Contended { .. } => Why::Contended,
                    AcquireFailure::Deadline => Why::Deadline,
                    AcquireFailure::Rejected => Why::Rejected,
                    AcquireFailure::Unreachable => Why::Unreachable,
                },
                ..news(What::AcquireFailed, it.lock)
            },
            Event::Lost(it) => COutput {
                at: match it.cause {
                    LeaseLostCause::Expired => it.valid_until.as_nanos(),
                    // another client may hold the lock already
                    LeaseLostCause::ClockWentBack
                    | LeaseLostCause::KeyMissing
                    | LeaseLostCause::Overtaken => 0,
                },
                ..news(What::Lost, it.lock)
            },
            Event::Released(it) => COutput {
                at: match it.verdict {
                    Verdict::ExpiredEarlier => 0,
                    Verdict::Unverified { until } => until.as_nanos(),
                    Verdict::Verified => NONE,
                },
                ..news(What::Released, it.lock)
            },
            Event::Closed(_) => COutput {
                what: What::Closed,
                ..next
            },
            Event::Extended(_) | Event::ExtendFailed(_) | Event::Inspected(_) | Event::Node(_) => {
                next
            }
        },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_problem(
    client: &CClient,
    now: u64,
    node: u32,
    text: *mut u8,
    size: usize,
) -> usize {
    let why = |node| match (
        client.core.problem(time(now), node),
        client.core.warning(node),
    ) {
        (Some(problem), _) => Some(problem.to_string()),
        (None, Some(warning @ Warning::Refuses(_))) => Some(warning.to_string()),
        // this warning hides all refusals
        (None, Some(Warning::InCluster)) => Some(IN_CLUSTER.to_owned()),
        (None, _) => client.core.last_error(node).map(ToString::to_string),
    };
    let refusal = |node| {
        let (_, problem) = client.refusals.iter().find(|(it, _)| *it == node)?;
        Some(format!("at the last failed request: {problem}"))
    };
    let words = NodeId::new(node as usize).and_then(|node| why(node).or_else(|| refusal(node)));
    let words = words.unwrap_or_default();
    if let Some(room) = size.checked_sub(1) {
        let (cut, _) = words.split_at(words.floor_char_boundary(room));
        let bytes = [cut.as_bytes(), b"\0"].concat();
        // SAFETY: the caller has room for `size` bytes, and these are no more
        unsafe { text.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
    }
    words.len()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_acquire(
    client: &mut CClient,
    now: u64,
    key: *const u8,
    key_len: usize,
    lease_ms: u32,
    wait_ms: u64,
) -> u64 {
    if key_len > client.core.config().limits.key {
        return NONE;
    }
    // SAFETY: the caller passes a key of this length
    let key = unsafe { items(key, key_len) };
    let now = time(now);
    let wait = match wait_ms {
        0 => Wait::Try,
        NONE => Wait::Forever,
        _ => Wait::Until(now + Duration::from_millis(wait_ms)),
    };
    let request = AcquireRequest {
        wait,
        ..AcquireRequest::new(key.to_vec(), Ttl::from_millis(lease_ms))
    };
    client
        .core
        .acquire(now, request)
        .map_or(NONE, LockId::to_bits)
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_release(client: &mut CClient, now: u64, lock: u64) -> c_int {
    let (now, lock) = (time(now), LockId::from_bits(lock));
    if client.core.release(now, lock).is_ok() {
        return 0;
    }
    client.core.cancel(now, lock);
    -1
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_close(client: &mut CClient, now: u64, within_ms: u64) {
    client
        .core
        .close(time(now), time(now) + Duration::from_millis(within_ms));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_write(
    client: &mut CClient,
    conn: u64,
    sink: Sink,
    context: *mut c_void,
) -> isize {
    let written = client.core.write(Conn::from_bits(conn), |bytes| {
        // SAFETY: the function and the context both come from the caller
        let taken = unsafe { sink(context, bytes.as_ptr(), bytes.len()) };
        usize::try_from(taken).map_err(|_| taken)
    });
    written.err().unwrap_or(0)
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_connected(client: &mut CClient, now: u64, conn: u64) {
    client
        .core
        .handle_connected(time(now), Conn::from_bits(conn));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_received(
    client: &mut CClient,
    now: u64,
    conn: u64,
    bytes: *const u8,
    len: usize,
) {
    // SAFETY: the caller passes `len` bytes
    let bytes = unsafe { items(bytes, len) };
    client
        .core
        .handle_input(time(now), Conn::from_bits(conn), bytes);
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_writable(client: &mut CClient, conn: u64) {
    client.core.handle_writable(Conn::from_bits(conn));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn quorlock_disconnected(
    client: &mut CClient,
    now: u64,
    conn: u64,
    reason: *const c_char,
) {
    let reason = if reason.is_null() {
        c""
    } else {
        // SAFETY: the reason ends with a zero byte
        unsafe { CStr::from_ptr(reason) }
    };
    let reason = reason.to_string_lossy();
    client
        .core
        .handle_disconnected(time(now), Conn::from_bits(conn), &reason);
}

#[unsafe(no_mangle)]
extern "C" fn quorlock_timeout(client: &mut CClient, now: u64) {
    client.core.handle_timeout(time(now));
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::expect_used,
        clippy::panic,
        clippy::unwrap_used,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]

    use core::assert_matches;
    use core::ptr::null;

    use quorlock_embedded::{SocketEvent, Sockets};

    use super::*;

    static RANDOM: [u8; 24] = *b"drawn by a child of five";

    fn client() -> Box<CClient> {
        let name = c"a:1".as_ptr();
        // SAFETY: one name, and 24 bytes
        let client = unsafe { quorlock_new(&raw const name, 1, Some(&RANDOM), 0) };
        client.expect("a client")
    }

    fn acquire(client: &mut CClient, key: &[u8]) -> u64 {
        // SAFETY: a key of this length
        unsafe { quorlock_acquire(client, 0, key.as_ptr(), key.len(), 9_000, NONE) }
    }

    /// Runs the loop until something happens to a lock, or the client is closed.
    fn next_event(client: &mut CClient, sockets: &mut Sockets) -> COutput {
        loop {
            let next = quorlock_poll(client);
            let conn = Conn::from_bits(next.conn);
            match next.what {
                What::Connect => sockets.connect(conn),
                What::Disconnect => sockets.close(conn),
                What::Write => {
                    // a full socket accepts bytes again at once, so commands that are sent together are also answered together
                    client
                        .core
                        .write(conn, |it| sockets.write(conn, it))
                        .unwrap();
                    client.core.handle_writable(conn);
                }
                What::Sleep => {
                    for (conn, news) in sockets.wait(Some(time(next.at))) {
                        let now = sockets.now();
                        match news {
                            SocketEvent::Closed(why) => {
                                client.core.handle_disconnected(now, conn, &why);
                            }
                            SocketEvent::Connected => client.core.handle_connected(now, conn),
                            SocketEvent::Received(bytes) => {
                                client.core.handle_input(now, conn, &bytes);
                            }
                            SocketEvent::Writable => client.core.handle_writable(conn),
                        }
                    }
                    client.core.handle_timeout(sockets.now());
                }
                What::Other => {}
                _ => return next,
            }
        }
    }

    #[test]
    fn a_name_must_be_utf_8() {
        let name = c"\xff".as_ptr();
        // SAFETY: one name, and 24 bytes
        let client = unsafe { quorlock_new(&raw const name, 1, Some(&RANDOM), 0) };
        assert!(client.is_none());
    }

    #[test]
    fn each_grant_has_a_higher_token() {
        let (mut client, mut sockets) = (client(), Sockets::new(1));
        let mut last = 0;
        for _ in 0..2 {
            let lock = acquire(&mut client, b"a");
            let acquired = next_event(&mut client, &mut sockets);
            assert!(acquired.token > last, "{acquired:?} after {last}");
            last = acquired.token;
            quorlock_release(&mut client, sockets.now().as_nanos(), lock);
            next_event(&mut client, &mut sockets);
        }
    }

    #[test]
    fn a_waiter_gives_up_when_its_wait_is_over() {
        let (mut client, mut sockets) = (client(), Sockets::new(1));
        acquire(&mut client, b"a");
        next_event(&mut client, &mut sockets);
        let began = sockets.now();
        // SAFETY: a key of one byte
        unsafe { quorlock_acquire(&mut client, began.as_nanos(), b"a".as_ptr(), 1, 1_000, 300) };
        assert_eq!(next_event(&mut client, &mut sockets).why, Why::Contended);
        let waited = sockets.now().duration_since(began).as_millis();
        assert!((300..2_000).contains(&waited), "{waited} ms");
    }

    /// Another client may hold the lock already, so the holder must not work on until the end of the validity.
    #[test]
    fn a_lock_whose_key_is_gone_has_no_time_left() {
        let delete = &b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"[..];
        let replace = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nother\r\n";
        for command in [delete, replace] {
            let (mut client, mut sockets) = (client(), Sockets::new(1));
            acquire(&mut client, b"a");
            let acquired = next_event(&mut client, &mut sockets);
            assert_matches!(acquired.what, What::Acquired, "{acquired:?}");
            let other = Conn::from_bits(1 << 32);
            sockets.connect(other);
            sockets.write(other, command).unwrap();
            let lost = next_event(&mut client, &mut sockets);
            assert_matches!(lost.what, What::Lost, "{lost:?}");
            let left = time(lost.at).duration_since(sockets.now());
            assert_eq!(left, Duration::ZERO);
        }
    }

    /// The work ends before the next renewal, so only the release can show the loss.
    #[test]
    fn a_release_says_that_the_key_was_gone() {
        for (key, at) in [("a", 0), ("b", NONE)] {
            let (mut client, mut sockets) = (client(), Sockets::new(1));
            let lock = acquire(&mut client, b"a");
            next_event(&mut client, &mut sockets);
            let other = Conn::from_bits(1 << 32);
            sockets.connect(other);
            let delete = format!("*2\r\n$3\r\nDEL\r\n$1\r\n{key}\r\n");
            sockets.write(other, delete.as_bytes()).unwrap();
            quorlock_release(&mut client, sockets.now().as_nanos(), lock);
            let released = next_event(&mut client, &mut sockets);
            assert_matches!(released.what, What::Released, "{released:?}");
            assert_eq!(released.at, at);
        }
    }

    #[test]
    fn a_release_without_an_answer_says_how_long_the_key_may_stay() {
        let (mut client, mut sockets) = (client(), Sockets::new(1));
        let lock = acquire(&mut client, b"a");
        let acquired = next_event(&mut client, &mut sockets);
        quorlock_release(&mut client, sockets.now().as_nanos(), lock);
        quorlock_timeout(
            &mut client,
            (sockets.now() + Duration::from_secs(3)).as_nanos(),
        );
        let mut outputs = core::iter::repeat_with(|| quorlock_poll(&mut client)).take(100);
        let released = outputs
            .find(|it| matches!(it.what, What::Released))
            .unwrap();
        assert!((acquired.at..NONE).contains(&released.at), "{released:?}");
    }

    /// The nodes grant two locks at once, and the caller gives up the second while it handles the first.
    #[test]
    fn a_lock_that_was_given_up_is_not_reported_as_held() {
        for closes in [true, false] {
            let (mut client, mut sockets) = (client(), Sockets::new(1));
            let locks = [b"a", b"b"].map(|key| acquire(&mut client, key));
            let first = next_event(&mut client, &mut sockets);
            assert_matches!(first.what, What::Acquired, "{first:?}");
            let second = locks.into_iter().find(|lock| *lock != first.lock).unwrap();
            let now = sockets.now().as_nanos();
            if closes {
                quorlock_close(&mut client, now, 1_000);
            } else {
                assert_eq!(quorlock_release(&mut client, now, second), 0);
            }
            let next = next_event(&mut client, &mut sockets);
            assert_matches!(next.what, What::Released, "{next:?}");
        }
    }

    #[test]
    fn empty_input_may_be_null() {
        let mut client = client();
        // SAFETY: no bytes
        let lock = unsafe { quorlock_acquire(&mut client, 0, null(), 0, 1_000, 0) };
        assert_eq!(lock, NONE, "no lock has an empty key");
        // SAFETY: no bytes
        unsafe { quorlock_received(&mut client, 0, 0, null(), 0) };
        // SAFETY: no reason
        unsafe { quorlock_disconnected(&mut client, 0, 0, null()) };
        // SAFETY: no names, and 24 bytes
        assert!(unsafe { quorlock_new(null(), 0, Some(&RANDOM), 0) }.is_none());
        // SAFETY: the function reads no names if the count is too high, for example -1 as `size_t`
        assert!(unsafe { quorlock_new(null(), usize::MAX, Some(&RANDOM), 0) }.is_none());
    }

    #[test]
    fn a_client_needs_names_and_random_bytes() {
        let is_made = |name: *const c_char, random| {
            // SAFETY: one name, which ends with a zero byte
            unsafe { quorlock_new(&raw const name, 1, random, 0) }.is_some()
        };
        assert!(is_made(c"a".as_ptr(), Some(&RANDOM)));
        assert!(!is_made(c"a".as_ptr(), None));
        assert!(!is_made(null(), Some(&RANDOM)));
    }

    /// A copy of a huge key would end the process.
    #[test]
    fn a_key_that_is_too_long_is_refused_before_it_is_read() {
        let mut client = client();
        assert_ne!(acquire(&mut client, &[b'a'; 4_096]), NONE);
        assert_eq!(acquire(&mut client, &[b'a'; 4_097]), NONE);
        // SAFETY: the function must not read such a key
        let lock = unsafe { quorlock_acquire(&mut client, 0, null(), usize::MAX, 1_000, 0) };
        assert_eq!(lock, NONE);
    }

    /// A job skips its run if the lock is held. It must not mistake an outage for that, and skip silently.
    #[test]
    fn a_failed_request_says_whether_the_lock_is_held_or_the_nodes_are_silent() {
        let (mut client, mut sockets) = (client(), Sockets::new(1));
        acquire(&mut client, b"a");
        assert_eq!(next_event(&mut client, &mut sockets).why, Why::NoFailure);
        let try_once = |client: &mut CClient, now: Instant| {
            // SAFETY: a key of one byte
            unsafe { quorlock_acquire(client, now.as_nanos(), b"a".as_ptr(), 1, 1_000, 0) }
        };
        try_once(&mut client, sockets.now());
        assert_eq!(next_event(&mut client, &mut sockets).why, Why::Contended);
        assert!(problem(&client, sockets.now()).contains("request: held by another owner"));
        acquire(&mut client, b"b");
        next_event(&mut client, &mut sockets);
        assert_eq!(problem(&client, sockets.now()), "");
        try_once(&mut client, sockets.now());
        while let Output::Write(conn) = client.core.poll() {
            client.core.write(conn, |it| Ok::<_, ()>(it.len())).unwrap();
        }
        client
            .core
            .handle_timeout(sockets.now() + Duration::from_millis(600));
        assert_eq!(next_event(&mut client, &mut sockets).why, Why::Unreachable);
    }

    /// Otherwise the caller could not say why it has lost its lock.
    #[test]
    fn a_node_that_refuses_renewals_has_a_problem() {
        let (mut client, mut sockets) = (client(), Sockets::new(1));
        acquire(&mut client, b"a");
        next_event(&mut client, &mut sockets);
        let now = sockets.now() + Duration::from_secs(4);
        client.core.handle_timeout(now);
        assert_refusals_are_shown(&mut client, now);
    }

    /// Otherwise a full server would look like a lock that another client holds.
    #[test]
    fn a_node_that_refuses_all_locks_has_a_problem() {
        let (mut client, mut sockets) = (client(), Sockets::new(1));
        acquire(&mut client, b"a");
        next_event(&mut client, &mut sockets);
        acquire(&mut client, b"b");
        assert_refusals_are_shown(&mut client, sockets.now());
    }

    /// Lets the node answer each pending command with an error.
    fn assert_refusals_are_shown(client: &mut CClient, now: Instant) {
        for _ in 0..10 {
            if let Output::Write(conn) = client.core.poll() {
                let mut commands = 0;
                let count = |bytes: &[u8]| {
                    commands += 1 + bytes.windows(2).filter(|it| it == b"\n*").count();
                    Ok::<_, ()>(bytes.len())
                };
                client.core.write(conn, count).unwrap();
                client
                    .core
                    .handle_input(now, conn, &b"-OOM full\r\n".repeat(commands));
            }
        }
        assert_eq!(client.core.problem(now, NodeId::new(0).unwrap()), None);
        let text = problem(client, now);
        assert!(text.contains("OOM"), "{text}");
    }

    /// The problem of the first node.
    fn problem(client: &CClient, now: Instant) -> String {
        let mut text = [0; 200];
        // SAFETY: there is room for 200 bytes
        unsafe { quorlock_problem(client, now.as_nanos(), 0, text.as_mut_ptr(), text.len()) };
        let text = CStr::from_bytes_until_nul(&text).unwrap();
        text.to_str().unwrap().to_owned()
    }

    #[test]
    fn the_problem_of_a_node_is_cut_between_characters() {
        let mut client = client();
        let conn = quorlock_poll(&mut client).conn;
        // SAFETY: the reason ends with a zero byte
        unsafe { quorlock_disconnected(&mut client, 0, conn, c"Zeitüberschreitung".as_ptr()) };
        let problem = |node, size| {
            let mut text = [b'x'; 100];
            // SAFETY: no size is above 100
            let len = unsafe { quorlock_problem(&client, 0, node, text.as_mut_ptr(), size) };
            assert!(text.iter().skip(size).all(|it| *it == b'x'));
            let text = CStr::from_bytes_until_nul(&text).ok();
            (len, text.map(|it| it.to_str().unwrap().to_owned()))
        };
        let (len, whole) = problem(0, 100);
        let whole = whole.unwrap();
        assert!(whole.len() == len && whole.contains("Zeitüberschreitung"));
        for size in 1..=len {
            let (same, cut) = problem(0, size);
            let cut = cut.unwrap();
            assert!(same == len && whole.starts_with(&cut));
            assert_eq!(cut.len(), whole.floor_char_boundary(size - 1));
        }
        assert_eq!(problem(0, 0), (len, None));
        assert_eq!(problem(1, 100), (0, Some(String::new())));
    }

    #[test]
    fn a_login_needs_a_node_and_a_password() {
        let mut client = client();
        let mut login = |node, user, password| {
            // SAFETY: the texts end with a zero byte
            unsafe { quorlock_login(&mut client, 0, node, user, password) }
        };
        let (good, bad) = (c"a".as_ptr(), c"\xff".as_ptr());
        assert_eq!((login(0, null(), good), login(0, good, good)), (0, 0));
        assert_eq!((login(1, good, good), login(64, good, good)), (-1, -1));
        assert_eq!((login(0, bad, good), login(0, good, bad)), (-1, -1));
        assert_eq!(login(0, good, null()), -1);
    }

    #[test]
    fn a_released_request_is_not_answered() {
        let mut client = client();
        // SAFETY: a key of one byte
        let lock = unsafe { quorlock_acquire(&mut client, 0, b"a".as_ptr(), 1, 1_000, NONE) };
        assert_eq!(quorlock_release(&mut client, 0, lock), -1);
        quorlock_close(&mut client, 0, 0);
        loop {
            match quorlock_poll(&mut client).what {
                What::AcquireFailed => panic!("the request was ended"),
                What::Closed => break,
                _ => {}
            }
        }
    }
}
