//! The commands for the connection: `AUTH`, `HELLO`, `PING`, `ECHO`, `SELECT`, `QUIT` and `CLIENT`.

use bytes::Bytes;
use quorlock_resp::Protocol;

use crate::call::Call;
use crate::node::ConnectionId;
use crate::wire::{CommandResult, Failure, Response, integer, quote};

/// The version of Redis that the node imitates. Clients find it in `HELLO` and `INFO`, and choose their commands by it.
pub(super) const REDIS_VERSION: &str = "7.0.15";
/// The number of databases, as in Redis by default.
const DATABASES: u8 = 16;
/// The name of the only user.
const USER: &[u8] = b"default";

/// `AUTH [user] password`.
pub(super) fn auth(call: &mut Call<'_>, words: &[Bytes]) -> CommandResult {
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

/// If the node has no password, it accepts any. A failed attempt changes nothing.
fn authenticate(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Result<(), Failure> {
    let expected = call.node.config.password.as_ref();
    let right = expected.is_none_or(|expected| constant_time_eq(expected, password));
    if user != USER || !right {
        return Err(Failure::WRONG_PASSWORD);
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
pub(super) fn hello(call: &mut Call<'_>, arguments: &[Bytes]) -> CommandResult {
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
pub(super) fn ping(_: &mut Call<'_>, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => Ok(Response::Simple("PONG")),
        [message] => Ok(Response::Bulk(message.clone())),
        _ => Err(Failure::arity("ping")),
    }
}

pub(super) fn echo(_: &mut Call<'_>, message: &Bytes) -> CommandResult {
    Ok(Response::Bulk(message.clone()))
}

pub(super) fn select(call: &mut Call<'_>, index: &Bytes) -> CommandResult {
    let index = integer(index).ok_or(Failure::NOT_AN_INTEGER)?;
    // Redis also reads a C int before it checks its own range.
    let index = i32::try_from(index).map_err(|_| {
        Failure::fixed("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    if index != 0 && call.node.cluster.is_some() {
        return Err(Failure::CLUSTER_DATABASE);
    }
    let database = u8::try_from(index).ok().filter(|&index| index < DATABASES);
    call.session.database = database.ok_or(Failure::DATABASE_RANGE)?;
    Ok(Response::OK)
}

/// `QUIT`: closes the connection after the reply.
pub(super) fn quit(call: &mut Call<'_>, _: &[Bytes]) -> CommandResult {
    call.session.closing = true;
    Ok(Response::OK)
}

pub(super) fn getname(call: &mut Call<'_>) -> CommandResult {
    let name = &call.session.name;
    Ok(if name.is_empty() {
        Response::Null
    } else {
        Response::Bulk(name.clone())
    })
}

pub(super) fn id(call: &mut Call<'_>) -> CommandResult {
    Ok(Response::Integer(call.session.id.0))
}

pub(super) fn setname(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    call.session.set_name(name)?;
    Ok(Response::OK)
}

/// `CLIENT KILL ID id [SKIPME yes|no]`: closes that connection, and none of its later requests are executed. Without `SKIPME
/// no`, it does not close the connection of the caller. With it, the caller still gets the reply.
///
/// Connections of this node have no addresses. So the filters by address, type and user are syntax errors, and the old form
/// `CLIENT KILL address` finds no connection.
pub(super) fn kill(call: &mut Call<'_>, words: &[Bytes]) -> CommandResult {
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
