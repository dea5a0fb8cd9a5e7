//! What each command does, except those for scripts.
#![allow(
    clippy::unnecessary_wraps,
    reason = "handlers that can't fail have the signature of those that can, for the table"
)]

use core::fmt::{Display, Write};
use core::time::Duration;
use std::collections::BTreeSet;

use bytes::Bytes;
use quorlock_core::Endpoint;
use quorlock_resp::Protocol;

use crate::node::{ConnectionId, Node, Scope, ServerSession};
use crate::store::{Data, Expiry, Key};
use crate::time::ServerTime;
use crate::topology::PendingWait;
use crate::wire::{CommandResult, Failure, Response, integer, quote};

/// One request of a connection, while the node runs it.
pub(crate) struct Call<'n> {
    /// `ASKING` came before this command.
    pub(crate) asking: bool,
    /// Runs a command for a script. This pointer avoids a cycle between the modules `dispatch` and `script`.
    pub(crate) execute: fn(&mut Call<'_>, &[Bytes]) -> CommandResult,
    /// A script has sent this command.
    pub(crate) in_script: bool,
    /// While the command runs, `session` is missing from the sessions of this node.
    pub(crate) node: &'n mut Node,
    pub(crate) now: ServerTime,
    pub(crate) session: &'n mut ServerSession,
}

impl Call<'_> {
    /// A key in the database that the connection has selected.
    pub(crate) fn key(&self, name: &Bytes) -> Key {
        Key::new(self.session.database, name)
    }

    /// The value of a key that has not expired.
    pub(crate) fn value(&mut self, name: &Bytes) -> Option<&Data> {
        let key = self.key(name);
        self.node.store.value(&key, self.now)
    }

    /// Writes a message to a connection, after its other replies. Closes a connection that does not read its messages, as
    /// Redis does (`client-output-buffer-limit pubsub`).
    fn push(&mut self, to: ConnectionId, message: &Response) {
        if to == self.session.id {
            message.encode(&mut self.session.pushed, self.session.protocol);
            return;
        }
        let Some(session) = self.node.sessions.get_mut(&to) else {
            return;
        };
        message.encode(&mut session.pushed, session.protocol);
        self.node.with_messages.insert(to);
        if session.pushed.len() > self.node.config.limits.output {
            self.end(to);
        }
    }

    /// Closes another connection.
    fn end(&mut self, other: ConnectionId) {
        if self.node.sessions.remove(&other).is_some() {
            self.node.closed.push_back(other);
        }
    }
}

// The connection.

/// The version of Redis that the node imitates. Clients find it in `HELLO` and `INFO`, and choose their commands by it.
const REDIS_VERSION: &str = "7.0.15";
/// The number of databases, as in Redis by default.
const DATABASES: u8 = 16;
/// The name of the only user.
const USER: &[u8] = b"default";

/// `AUTH [user] password`.
pub(crate) fn auth(call: &mut Call<'_>, words: &[Bytes]) -> CommandResult {
    match words {
        [_] if call.node.config.password.is_none() => Err(Failure::fixed(
            "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
        )),
        [password] => authenticate(call, USER, password),
        [user, password] => authenticate(call, user, password),
        _ => Err(Failure::SYNTAX),
    }?;
    Ok(Response::OK)
}

/// If the node has no password, it accepts any password for the user `default`. A failed attempt changes nothing.
fn authenticate(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Result<(), Failure> {
    let expected = call.node.config.password.as_ref();
    let right = expected.is_none_or(|expected| constant_time_eq(expected, password));
    if user != USER || !right {
        return Err(Failure::fixed(
            "WRONGPASS invalid username-password pair or user is disabled.",
        ));
    }
    call.session.authenticated = true;
    Ok(())
}

/// Compares two byte strings, in a time that does not depend on where they differ.
fn constant_time_eq(expected: &[u8], found: &[u8]) -> bool {
    let difference = expected
        .iter()
        .zip(found)
        .fold(0, |difference, (one, other)| difference | (one ^ other));
    expected.len() == found.len() && difference == 0
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`. An option takes effect even if a later one is wrong. The protocol
/// changes last.
pub(crate) fn hello(call: &mut Call<'_>, arguments: &[Bytes]) -> CommandResult {
    let (protocol, mut options) = match arguments {
        [] => (call.session.protocol, arguments),
        [version, options @ ..] => (protocol(version)?, options),
    };
    while let [option, rest @ ..] = options {
        options = match rest {
            [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                authenticate(call, user, password)?;
                rest
            }
            [name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                call.session.set_name(name)?;
                rest
            }
            _ => {
                let option = quote(option, option.len());
                return Err(Failure::of(&[
                    b"ERR Syntax error in HELLO option '",
                    option,
                    b"'",
                ]));
            }
        };
    }
    if !call.session.authenticated {
        return Err(Failure::fixed(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO AUTH <user> <pass> option can be used to authenticate the client and select \
             the RESP protocol version at the same time",
        ));
    }
    call.session.protocol = protocol;
    Ok(greeting(call))
}

fn protocol(version: &[u8]) -> Result<Protocol, Failure> {
    match integer(version) {
        Some(2) => Ok(Protocol::Resp2),
        Some(3) => Ok(Protocol::Resp3),
        Some(_) => Err(Failure::fixed("NOPROTO unsupported protocol version")),
        None => Err(Failure::fixed(
            "ERR Protocol version is not an integer or out of range",
        )),
    }
}

fn greeting(call: &Call<'_>) -> Response {
    let version = match call.session.protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    Response::Map(vec![
        ("server".into(), "redis".into()),
        ("version".into(), REDIS_VERSION.into()),
        ("proto".into(), Response::Integer(version)),
        ("id".into(), Response::Integer(call.session.id.0)),
        ("mode".into(), call.node.mode().into()),
        ("role".into(), "master".into()),
        ("modules".into(), Response::Array(Vec::new())),
    ])
}

/// `PING [message]`.
pub(crate) fn ping(_: &mut Call<'_>, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => Ok(Response::Simple("PONG")),
        [message] => Ok(Response::Bulk(message.clone())),
        _ => Err(Failure::arity("ping")),
    }
}

pub(crate) fn echo(_: &mut Call<'_>, message: &Bytes) -> CommandResult {
    Ok(Response::Bulk(message.clone()))
}

pub(crate) fn select(call: &mut Call<'_>, index: &Bytes) -> CommandResult {
    let index = integer(index).ok_or(Failure::NOT_AN_INTEGER)?;
    // Redis also reads a C int before it checks its own range.
    let index = i32::try_from(index).map_err(|_| {
        Failure::fixed("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    if index != 0 && call.node.cluster.is_some() {
        return Err(Failure::fixed("ERR SELECT is not allowed in cluster mode"));
    }
    let database = u8::try_from(index).ok().filter(|&index| index < DATABASES);
    call.session.database = database.ok_or(Failure::fixed("ERR DB index is out of range"))?;
    Ok(Response::OK)
}

/// `QUIT`: closes the connection after the reply.
pub(crate) fn quit(call: &mut Call<'_>, _: &[Bytes]) -> CommandResult {
    call.session.closing = true;
    Ok(Response::OK)
}

pub(crate) fn getname(call: &mut Call<'_>) -> CommandResult {
    let name = &call.session.name;
    Ok(if name.is_empty() {
        Response::Null
    } else {
        Response::Bulk(name.clone())
    })
}

pub(crate) fn id(call: &mut Call<'_>) -> CommandResult {
    Ok(Response::Integer(call.session.id.0))
}

pub(crate) fn setname(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    call.session.set_name(name)?;
    Ok(Response::OK)
}

/// `CLIENT KILL ID id [SKIPME yes|no]`: closes that connection, and none of its later requests are executed. It closes the
/// caller's own connection only with `SKIPME no`, and sends the reply first.
///
/// Connections of this node have no addresses. So the filters by address, type and user are syntax errors, and the old form
/// `CLIENT KILL address` finds no connection.
pub(crate) fn kill(call: &mut Call<'_>, words: &[Bytes]) -> CommandResult {
    if words.len() == 1 {
        return Err(Failure::fixed("ERR No such client"));
    }
    let (mut victim, mut spares_caller) = (None, true);
    let (options, unpaired) = words.as_chunks();
    for [option, value] in options {
        match option.to_ascii_lowercase().as_slice() {
            b"id" => {
                let id = integer(value).filter(|&id| id > 0);
                let id = id.ok_or(Failure::fixed("ERR client-id should be greater than 0"))?;
                victim = Some(ConnectionId(id));
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => spares_caller = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => spares_caller = false,
            _ => return Err(Failure::SYNTAX),
        }
    }
    if !unpaired.is_empty() {
        return Err(Failure::SYNTAX);
    }
    let is_victim = |id: &ConnectionId| victim.is_none_or(|victim| victim == *id);
    let others = call.node.sessions.keys().copied().filter(is_victim);
    let others: Vec<ConnectionId> = others.collect();
    for other in &others {
        call.end(*other);
    }
    call.session.closing = !spares_caller && is_victim(&call.session.id);
    Ok((others.len() + usize::from(call.session.closing)).into())
}

// The server.

/// `INFO [section ..]`. An unknown section is empty.
///
/// It has the sections that a lock client reads. The client needs the run id, the uptime, and whether the server may evict a lock.
pub(crate) fn info(call: &mut Call<'_>, wanted: &[Bytes]) -> CommandResult {
    let chosen = |name: &str| {
        wanted.is_empty()
            || wanted.iter().any(|section| {
                [name, "default", "all", "everything"]
                    .iter()
                    .any(|name| section.eq_ignore_ascii_case(name.as_bytes()))
            })
    };
    let node = &*call.node;
    // negative if the clock has stepped back since the start, as in Redis
    let uptime = call.now.as_secs() - node.started.as_secs();
    let is_first = u8::from(node.config.first_incarnation);
    let server: &[Field<'_>] = &[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &node.mode()),
        ("quorlock_embedded_version", &env!("CARGO_PKG_VERSION")),
        ("quorlock_first_incarnation", &is_first),
        ("run_id", &node.config.run_id),
        ("server_time_usec", &call.now.as_micros()),
        ("uptime_in_seconds", &uptime),
    ];
    let clients: &[Field<'_>] = &[
        ("connected_clients", &(node.sessions.len() + 1)),
        ("maxclients", &node.config.limits.connections),
    ];
    let memory: &[Field<'_>] = &[
        ("used_memory", &node.store.used()),
        ("maxmemory", &node.config.limits.memory),
        ("maxmemory_policy", &"noeviction"),
    ];
    let sections = [("Server", server), ("Clients", clients), ("Memory", memory)];
    let texts: Vec<String> = sections
        .iter()
        .filter(|(title, _)| chosen(title))
        .map(|(title, fields)| section(title, fields))
        .collect();
    Ok(Response::Text(texts.join("\r\n").into()))
}

/// A line of `INFO`: a name and its value.
type Field<'a> = (&'static str, &'a dyn Display);

fn section(title: &str, fields: &[Field<'_>]) -> String {
    let mut text = format!("# {title}\r\n");
    for (name, value) in fields {
        // writing to a String can't fail
        let _ = write!(text, "{name}:{value}\r\n");
    }
    text
}

/// `TIME`: the seconds, and the remaining microseconds.
pub(crate) fn time(call: &mut Call<'_>) -> CommandResult {
    let micros = call.now.as_micros();
    let part = |number: u64| Response::Bulk(number.to_string().into());
    let parts = [micros / 1_000_000, micros % 1_000_000];
    Ok(Response::array(parts.map(part)))
}

/// `ASKING`: the node serves the next command even if the slot is still moving here.
pub(crate) fn asking(call: &mut Call<'_>) -> CommandResult {
    if call.node.cluster.is_none() {
        return Err(Failure::NO_CLUSTER);
    }
    call.session.asking = true;
    Ok(Response::OK)
}

/// `CLUSTER SLOTS`: for each range of slots, the host and port of its primary. Servers also send the ids of nodes and their
/// replicas, which do not exist here.
pub(crate) fn slots(call: &mut Call<'_>) -> CommandResult {
    let view = call.node.cluster.as_ref().ok_or(Failure::NO_CLUSTER)?;
    let number = |number: u16| Response::Integer(number.into());
    let address = |Endpoint { host, port }: &Endpoint| {
        let host = Bytes::copy_from_slice(host.as_bytes());
        Response::Array(vec![Response::Bulk(host), number(*port)])
    };
    let ranges = view.ranges().map(|(slots, owner)| {
        let (first, last) = (number(*slots.start()), number(*slots.end()));
        Response::Array(vec![first, last, address(owner)])
    });
    Ok(Response::array(ranges))
}

/// `WAIT replicas timeout`: answers with the number of replicas that have all changes up to the last write of this connection.
/// Answers when there are enough, or after `timeout` milliseconds; 0 means no limit.
pub(crate) fn wait(call: &mut Call<'_>, replicas: &Bytes, timeout: &Bytes) -> CommandResult {
    let replicas = integer(replicas).ok_or(Failure::NOT_AN_INTEGER)?;
    let timeout = integer(timeout).ok_or(Failure::fixed(
        "ERR timeout is not an integer or out of range",
    ))?;
    let timeout = u64::try_from(timeout).map_err(|_| Failure::fixed("ERR timeout is negative"))?;
    let wait = PendingWait {
        replicas: usize::try_from(replicas).unwrap_or(0),
        offset: call.session.written,
        until: (timeout > 0).then(|| call.now.after(Duration::from_millis(timeout))),
    };
    if let Some(replicas) = call.node.replication.answer(wait, call.now) {
        return Ok(replicas.into());
    }
    call.session.waiting = Some(wait);
    Ok(Response::Sequence(Vec::new()))
}

// Messages to subscribers.

/// `SUBSCRIBE channel [channel ..]`: answers with a push for each channel, which contains the number of subscriptions of
/// this connection.
///
/// This needs RESP3. In RESP2, a connection with a subscription could not use other commands.
pub(crate) fn subscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    join(call, Scope::Everywhere, channels)
}

/// `SSUBSCRIBE channel [channel ..]`.
pub(crate) fn ssubscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    join(call, Scope::Slot, channels)
}

/// `UNSUBSCRIBE [channel ..]`: ends all subscriptions if no channel is given.
pub(crate) fn unsubscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    leave(call, Scope::Everywhere, channels)
}

/// `SUNSUBSCRIBE [channel ..]`.
pub(crate) fn sunsubscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    leave(call, Scope::Slot, channels)
}

/// `PUBLISH channel message`: answers with the number of subscribers.
pub(crate) fn publish(call: &mut Call<'_>, channel: &Bytes, message: &Bytes) -> CommandResult {
    Ok(deliver(call, Scope::Everywhere, channel, message))
}

/// `SPUBLISH channel message`.
pub(crate) fn spublish(call: &mut Call<'_>, channel: &Bytes, message: &Bytes) -> CommandResult {
    Ok(deliver(call, Scope::Slot, channel, message))
}

fn join(call: &mut Call<'_>, scope: Scope, channels: &[Bytes]) -> CommandResult {
    if call.session.protocol == Protocol::Resp2 {
        return Err(Failure::fixed(
            "ERR this node has subscriptions in RESP3 only: send HELLO 3 first",
        ));
    }
    let (session, limits) = (&mut *call.session, call.node.config.limits);
    let before = session.channels.len() + session.slot_channels.len();
    let known = session.channels_of(scope);
    let new: BTreeSet<_> = channels.iter().filter(|it| !known.contains(*it)).collect();
    if before + new.len() > limits.channels {
        return Err(Failure::fixed("ERR max number of channels reached"));
    }
    let bytes = session.channel_bytes + new.iter().map(|it| it.len()).sum::<usize>();
    if bytes > limits.memory {
        return Err(Failure::fixed("OOM the names of the channels are too long"));
    }
    session.channel_bytes = bytes;
    let known = session.channels_of(scope);
    let answers = channels.iter().map(|name| {
        // an argument is a slice of a larger buffer, which would stay in memory
        known.insert(Bytes::copy_from_slice(name));
        scope.confirm("subscribe", Some(name.clone()), known.len())
    });
    Ok(Response::Sequence(answers.collect()))
}

fn leave(call: &mut Call<'_>, scope: Scope, channels: &[Bytes]) -> CommandResult {
    let known = call.session.channels_of(scope);
    let names = match channels {
        [] if known.is_empty() => return Ok(scope.confirm("unsubscribe", None, 0)),
        [] => known.iter().cloned().collect(),
        named => named.to_vec(),
    };
    let leave = |name| call.session.unsubscribe(scope, name);
    Ok(Response::Sequence(names.into_iter().map(leave).collect()))
}

fn deliver(call: &mut Call<'_>, scope: Scope, channel: &Bytes, message: &Bytes) -> Response {
    let [channel_name, text] = [channel, message].map(|word| Response::Bulk(word.clone()));
    let push = Response::Push(vec![scope.named("message"), channel_name, text]);
    let others = call.node.sessions.values_mut().map(Box::as_mut);
    let sessions = others.chain([&mut *call.session]);
    let listeners: Vec<_> = sessions
        .filter_map(|it| it.channels_of(scope).contains(channel).then_some(it.id))
        .collect();
    for listener in &listeners {
        call.push(*listener, &push);
    }
    listeners.len().into()
}

// Keys. Strings are locks, and sorted sets hold fencing tokens.

/// `DEL key [key ..]`.
pub(crate) fn del(call: &mut Call<'_>, names: &[Bytes]) -> CommandResult {
    let found = names.iter().filter(|name| {
        let key = call.key(name);
        call.node.store.remove(&key, call.now)
    });
    Ok(found.count().into())
}

/// `EXISTS key [key ..]`: counts a key twice if it is named twice.
pub(crate) fn exists(call: &mut Call<'_>, names: &[Bytes]) -> CommandResult {
    let found = names.iter().filter(|name| call.value(name).is_some());
    Ok(found.count().into())
}

pub(crate) fn type_of(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let value = call.value(name);
    Ok(Response::Simple(value.map_or("none", Data::type_name)))
}

/// `KEYS pattern`, in alphabetical order.
pub(crate) fn keys(call: &mut Call<'_>, pattern: &Bytes) -> CommandResult {
    // as in Redis, a single star also finds the empty key
    let all = pattern.as_ref() == b"*";
    let names = || call.node.store.names(call.session.database, call.now);
    // the node serves no other request during the search
    let bytes = || names().map(Bytes::len).sum::<usize>();
    if !all && bytes().saturating_mul(pattern.len()) > 1 << 30 {
        return Err(Failure::fixed("ERR the pattern is too long for these keys"));
    }
    let names = names().filter(|name| all || fits(pattern, name));
    Ok(Response::array(names.cloned().map(Response::Bulk)))
}

/// `DBSIZE`, without expired keys. A real server counts them until it removes them.
pub(crate) fn dbsize(call: &mut Call<'_>) -> CommandResult {
    let names = call.node.store.names(call.session.database, call.now);
    Ok(names.count().into())
}

/// `FLUSHDB [SYNC|ASYNC]`.
pub(crate) fn flushdb(call: &mut Call<'_>, mode: &[Bytes]) -> CommandResult {
    flush(call, mode, Some(call.session.database))
}

/// `FLUSHALL [SYNC|ASYNC]`.
pub(crate) fn flushall(call: &mut Call<'_>, mode: &[Bytes]) -> CommandResult {
    flush(call, mode, None)
}

fn flush(call: &mut Call<'_>, mode: &[Bytes], database: Option<u8>) -> CommandResult {
    if !is_flush_mode(mode) {
        return Err(Failure::SYNTAX);
    }
    call.node.store.clear(database);
    Ok(Response::OK)
}

/// Whether these are valid options of a flush: `SYNC`, `ASYNC` or none. They make no difference here.
pub(crate) fn is_flush_mode(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [mode] => mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async"),
        _ => false,
    }
}

pub(crate) fn get(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    match call.value(name) {
        None => Ok(Response::Null),
        Some(Data::Scores(_)) => Err(Failure::WRONG_TYPE),
        Some(Data::String(value)) => Ok(Response::Bulk(value.clone())),
    }
}

/// `SET key value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`.
///
/// If the expiry is in the past, this still answers `OK`, but the key has already expired. So a lock must not use `PXAT`.
pub(crate) fn set(
    call: &mut Call<'_>,
    name: &Bytes,
    value: &Bytes,
    options: &[Bytes],
) -> CommandResult {
    let options = Options::parse(options)?;
    let expiry = options.expiry(call.now)?;
    let previous = options.get.then(|| get(call, name)).transpose()?;

    let key = call.key(name);
    let current = call.node.store.expiry(&key, call.now);
    let wanted = options.exists.is_none_or(|it| it == current.is_some());
    if wanted {
        let kept = current.filter(|_| options.keep);
        let expiry = expiry.or(kept).unwrap_or(Expiry::Never);
        let value = Data::String(value.clone());
        call.node.store.insert(&key, value, expiry, call.now)?;
    }
    Ok(previous.unwrap_or(if wanted { Response::OK } else { Response::Null }))
}

/// The options of `SET`. Their names are in lower case.
#[derive(Default)]
struct Options<'a> {
    /// Whether the key must exist (`XX`) or must not (`NX`).
    exists: Option<bool>,
    get: bool,
    keep: bool,
    /// The option for the expiry, and its number.
    lease: Option<(Vec<u8>, &'a [u8])>,
}

impl<'a> Options<'a> {
    /// An option may be repeated, but two different ones of the same kind are a syntax error.
    fn parse(words: &'a [Bytes]) -> Result<Self, Failure> {
        let (mut parsed, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next() {
            let word = word.to_ascii_lowercase();
            let has_other_lease = parsed.lease.as_ref().is_some_and(|(it, _)| *it != word);
            match word.as_slice() {
                b"nx" if parsed.exists != Some(true) => parsed.exists = Some(false),
                b"xx" if parsed.exists != Some(false) => parsed.exists = Some(true),
                b"get" => parsed.get = true,
                b"keepttl" if !has_other_lease => parsed.keep = true,
                b"ex" | b"exat" | b"px" | b"pxat" if !parsed.keep && !has_other_lease => {
                    parsed.lease = Some((word, words.next().ok_or(Failure::SYNTAX)?));
                }
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(parsed)
    }

    /// The time of expiry, if an option sets one. The number must be at least 1, and the result must fit into 64 bits.
    fn expiry(&self, now: ServerTime) -> Result<Option<Expiry>, Failure> {
        let Some((option, number)) = &self.lease else {
            return Ok(None);
        };
        let number = integer(number).ok_or(Failure::NOT_AN_INTEGER)?;
        let factor = if option.starts_with(b"e") { 1_000 } else { 1 };
        let is_absolute = option.ends_with(b"at");
        let base = if is_absolute { 0 } else { now.as_millis() };
        let millis = number.checked_mul(factor).filter(|millis| *millis > 0);
        let at = millis.and_then(|millis| millis.checked_add(base));
        let at = at.ok_or(Failure::fixed("ERR invalid expire time in 'set' command"))?;
        Ok(Some(Expiry::At(at)))
    }
}

/// `PTTL key`, in milliseconds. -2 if the key does not exist, and -1 if it never expires.
pub(crate) fn pttl(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    Ok(left(call, name).into())
}

/// `TTL key`, in seconds, rounded to the nearest.
pub(crate) fn ttl(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let left = left(call, name);
    let seconds = left.saturating_add(500) / 1_000;
    Ok(if left < 0 { left } else { seconds }.into())
}

fn left(call: &mut Call<'_>, name: &Bytes) -> i64 {
    let key = call.key(name);
    match call.node.store.expiry(&key, call.now) {
        None => -2,
        Some(Expiry::Never) => -1,
        Some(Expiry::At(deadline)) => deadline.saturating_sub(call.now.as_millis()),
    }
}

pub(crate) fn persist(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    let Some(Expiry::At(_)) = call.node.store.expiry(&key, call.now) else {
        return Ok(false.into());
    };
    call.node.store.set_expiry(&key, Expiry::Never);
    Ok(true.into())
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT]`. Deletes the key if the new time is not later than now.
pub(crate) fn pexpire(
    call: &mut Call<'_>,
    name: &Bytes,
    millis: &Bytes,
    options: &[Bytes],
) -> CommandResult {
    let allows = condition(options)?;
    let millis = integer(millis).ok_or(Failure::NOT_AN_INTEGER)?;
    let now = call.now.as_millis();
    let deadline = now.checked_add(millis).ok_or(Failure::fixed(
        "ERR invalid expire time in 'pexpire' command",
    ))?;
    let key = call.key(name);
    let current = call.node.store.expiry(&key, call.now);
    if !current.is_some_and(|current| allows(current, deadline)) {
        return Ok(false.into());
    }
    if deadline <= now {
        call.node.store.remove(&key, call.now);
    } else {
        call.node.store.set_expiry(&key, Expiry::At(deadline));
    }
    Ok(true.into())
}

/// Reads the options of `PEXPIRE`, which exist since Redis 7.0. The result says whether they allow a new expiry.
fn condition(options: &[Bytes]) -> Result<impl Fn(Expiry, i64) -> bool, Failure> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in options {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => return Err(Failure::of(&[b"ERR Unsupported option ", option])),
        }
    }
    if nx && (xx || gt || lt) {
        return Err(Failure::fixed(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(Failure::fixed(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    Ok(move |current, deadline| match current {
        Expiry::At(current) => !nx && (!gt || deadline > current) && (!lt || deadline < current),
        // a key without an expiry counts as expiring last: `GT` never applies, and `LT` always does
        Expiry::Never => !xx && !gt,
    })
}

/// `ZADD key [XX] [GT] [CH] score member [score member ...]`, only with whole numbers. `XX` adds no new member, and `GT` never
/// lowers a score. The reply counts new members, and with `CH` also those with a new score.
pub(crate) fn zadd(
    call: &mut Call<'_>,
    name: &Bytes,
    first: &Bytes,
    rest: &[Bytes],
) -> CommandResult {
    if rest.is_empty() {
        return Err(Failure::arity("zadd"));
    }
    let (mut adds, mut only_greater, mut counts_changes) = (true, false, false);
    let words = [first].into_iter().chain(rest).skip_while(|word| {
        match word.to_ascii_lowercase().as_slice() {
            b"gt" => only_greater = true,
            b"ch" => counts_changes = true,
            b"xx" => adds = false,
            _ => return false,
        }
        true
    });
    let words: Vec<&Bytes> = words.collect();
    let (pairs @ [_, ..], []) = words.as_chunks() else {
        return Err(Failure::SYNTAX);
    };
    let scores = pairs.iter().map(|[score, _]| integer(score));
    let scores: Option<Vec<i64>> = scores.collect();
    let scores = scores.ok_or(Failure::fixed("ERR value is not a valid float"))?;
    let mut counted = 0;
    for ([_, member], score) in pairs.iter().zip(scores) {
        let before = score_of(call, name, member)?;
        let changes = match before {
            None => adds,
            Some(before) => score > before || score < before && !only_greater,
        };
        if changes {
            let key = call.key(name);
            call.node.store.set_score(&key, member, score, call.now)?;
            counted += i64::from(before.is_none() || counts_changes);
        }
    }
    Ok(Response::Integer(counted))
}

pub(crate) fn zscore(call: &mut Call<'_>, name: &Bytes, member: &Bytes) -> CommandResult {
    Ok(score_of(call, name, member)?.map_or(Response::Null, Response::Score))
}

fn score_of(call: &mut Call<'_>, name: &Bytes, member: &Bytes) -> Result<Option<i64>, Failure> {
    match call.value(name) {
        None => Ok(None),
        Some(Data::Scores(scores)) => Ok(scores.get(member).copied()),
        Some(Data::String(_)) => Err(Failure::WRONG_TYPE),
    }
}

/// Whether a `pattern` of `KEYS` matches the whole `text`.
///
/// A pattern has `*`, `?`, `[abc]`, `[a-z]`, `[^a]`, and `\` before a literal. It has the oddities of Redis: only the empty
/// pattern matches an empty text, a class without its `]` ends with the pattern, and the ends of a range may be in either
/// order. This takes at most `pattern × text` steps. A recursive matcher could take exponentially many (CVE-2022-36021 in
/// Redis).
fn fits(mut pattern: &[u8], mut text: &[u8]) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }
    // where to try again if the text after the last star does not match: one byte further
    let mut retry: Option<(&[u8], &[u8])> = None;
    while let Some((&byte, later)) = text.split_first() {
        if let [b'*', after @ ..] = pattern {
            pattern = after;
            retry = Some((after, text));
        } else if let Some(after) = fits_byte(pattern, byte) {
            pattern = after;
            text = later;
        } else if let Some((after, [_, rest @ ..])) = retry {
            pattern = after;
            text = rest;
            retry = Some((after, rest));
        } else {
            return false;
        }
    }
    pattern.iter().all(|&byte| byte == b'*')
}

/// If the first element of the pattern matches `byte`, returns the rest of the pattern.
fn fits_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', after @ ..] => Some(after),
        [b'[', b'^', class @ ..] => {
            let (found, after) = in_class(class, byte);
            (!found).then_some(after)
        }
        [b'[', class @ ..] => {
            let (found, after) = in_class(class, byte);
            found.then_some(after)
        }
        [b'\\', literal, after @ ..] | [literal, after @ ..] => (*literal == byte).then_some(after),
    }
}

/// Whether a class contains `byte`, and the pattern after the class. `class` begins after the `[`.
fn in_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut found = false;
    loop {
        class = match class {
            [] => return (found, class),
            [b'\\', literal, after @ ..] => {
                found |= *literal == byte;
                after
            }
            [b']', after @ ..] => return (found, after),
            [one, b'-', other, after @ ..] => {
                found |= (*one.min(other)..=*one.max(other)).contains(&byte);
                after
            }
            [literal, after @ ..] => {
                found |= *literal == byte;
                after
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_the_rules_of_redis() {
        for (pattern, text, expected) in [
            ("*", "any", true),
            ("", "", true),
            ("*", "", false),
            ("", "a", false),
            ("a*c", "abc", true),
            ("a*c", "ac", true),
            ("a*c", "acd", false),
            ("a**", "a", true),
            ("*a*b", "xaxxb", true),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("[a-c]x", "bx", true),
            ("[c-a]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("[^a]", "b", true),
            ("[abc", "b", true),
            ("[a\\]]", "]", true),
            ("[a-]", "b", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("\\", "\\", true),
        ] {
            assert_eq!(
                fits(pattern.as_bytes(), text.as_bytes()),
                expected,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn a_hostile_pattern_ends() {
        let pattern = b"*a".repeat(1_000);
        assert!(!fits(&pattern, &b"a".repeat(999)));
        assert!(fits(&pattern, &b"a".repeat(1_000)));
    }
}
