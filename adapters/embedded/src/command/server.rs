//! The commands for the server: `INFO`, `TIME`, `CLUSTER`, `ASKING` and `WAIT`.

use core::fmt::{Display, Write};
use core::time::Duration;

use bytes::Bytes;
use quorlock_core::Endpoint;

use super::connection::REDIS_VERSION;
use crate::call::Call;
use crate::script;
use crate::store::Key;
use crate::topology::{PendingWait, Subject};
use crate::wire::{CommandResult, Failure, Response, integer};

/// `INFO [section ..]`. An unknown section is empty.
///
/// It has the sections that a lock client reads. The client needs the run id, the uptime, and whether the server may evict a lock.
pub(super) fn info(call: &mut Call<'_>, wanted: &[Bytes]) -> CommandResult {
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
pub(super) fn time(call: &mut Call<'_>) -> CommandResult {
    let micros = call.now.as_micros();
    let part = |number: u64| Response::Bulk(number.to_string().into());
    Ok(Response::Array(vec![
        part(micros / 1_000_000),
        part(micros % 1_000_000),
    ]))
}

/// `ASKING`: the node serves the next command even if the slot is still moving here.
pub(super) fn asking(call: &mut Call<'_>) -> CommandResult {
    if call.node.cluster.is_none() {
        return Err(Failure::NO_CLUSTER);
    }
    call.session.asking = true;
    Ok(Response::OK)
}

/// `CLUSTER SLOTS`: for each range of slots, the host and port of its primary. Servers also send the ids of nodes and their
/// replicas, which do not exist here.
pub(super) fn slots(call: &mut Call<'_>) -> CommandResult {
    let view = call.node.cluster.as_ref().ok_or(Failure::NO_CLUSTER)?;
    let number = |number: u16| Response::Integer(number.into());
    let address = |Endpoint { host, port }: &Endpoint| {
        let host = Bytes::copy_from_slice(host.as_bytes());
        Response::Array(vec![Response::Bulk(host), number(*port)])
    };
    let ranges = view.ranges().into_iter();
    let told = ranges.map(|(slots, owner)| {
        let (first, last) = (number(*slots.start()), number(*slots.end()));
        Response::Array(vec![first, last, address(owner)])
    });
    Ok(Response::Array(told.collect()))
}

/// Whether the node serves this command of a client or a script.
///
/// # Errors
/// The slot belongs to another node, or is moving.
pub(super) fn admit(call: &Call<'_>, name: &str, arguments: &[Bytes]) -> Result<(), Failure> {
    let Some(view) = &call.node.cluster else {
        return Ok(());
    };
    let exists = |name: &Bytes| {
        let store = &call.node.store;
        store.peek(&Key::new(0, name), call.now).is_some()
    };
    let admitted = view.admit(subject(name, arguments), call.asking, exists);
    admitted.map_err(|failure| {
        if call.in_script {
            Failure::NOT_LOCAL
        } else {
            failure
        }
    })
}

/// The keys or channels in the arguments of a command.
fn subject<'a>(name: &str, arguments: &'a [Bytes]) -> Subject<'a> {
    let first = arguments.get(..1).unwrap_or_default();
    match name {
        "del" | "exists" => Subject::Keys(arguments),
        "eval" | "evalsha" => Subject::Keys(script::keys(arguments)),
        "get" | "lpush" | "lrange" | "persist" | "pexpire" | "pttl" | "rpush" | "set" | "ttl"
        | "type" | "zadd" | "zscore" => Subject::Keys(first),
        "spublish" => Subject::Channels(first),
        "ssubscribe" | "sunsubscribe" => Subject::Channels(arguments),
        _ => Subject::Keys(&[]),
    }
}

/// `WAIT replicas timeout`: answers with the number of replicas that have all changes up to the last write of this connection.
/// Answers when there are enough, or after `timeout` milliseconds; 0 means no limit.
pub(super) fn wait(call: &mut Call<'_>, replicas: &Bytes, timeout: &Bytes) -> CommandResult {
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
    if let Some(heard) = call.node.replication.answer(wait, call.now) {
        return Ok(heard.into());
    }
    call.session.waiting = Some(wait);
    Ok(Response::Sequence(Vec::new()))
}
