//! The table of commands, and the search in it.
#![allow(
    clippy::unnecessary_wraps,
    reason = "handlers that can't fail have the signature of those that can, for the table"
)]

mod connection;
mod keys;
mod pubsub;
mod server;

use bytes::Bytes;

use crate::call::Call;
use crate::script;
use crate::wire::{CommandResult, Failure};

struct CommandSpec {
    name: &'static str,
    handler: Handler,
}

/// The function for a command. The variant says how many arguments it takes, so that it gets each of them as a parameter.
enum Handler {
    Any(fn(&mut Call<'_>, &[Bytes]) -> CommandResult),
    Group(&'static [CommandSpec]),
    /// A key, and at least one more argument.
    KeyAndMore(fn(&mut Call<'_>, &Bytes, &[Bytes]) -> CommandResult),
    None(fn(&mut Call<'_>) -> CommandResult),
    One(fn(&mut Call<'_>, &Bytes) -> CommandResult),
    OneOrMore(fn(&mut Call<'_>, &[Bytes]) -> CommandResult),
    Three(fn(&mut Call<'_>, &Bytes, &Bytes, &Bytes) -> CommandResult),
    Two(fn(&mut Call<'_>, &Bytes, &Bytes) -> CommandResult),
    TwoOrMore(fn(&mut Call<'_>, &Bytes, &Bytes, &[Bytes]) -> CommandResult),
}

impl Handler {
    fn accepts(&self, arguments: usize) -> bool {
        match self {
            Self::Any(_) => true,
            Self::Group(_) | Self::OneOrMore(_) => arguments >= 1,
            Self::None(_) => arguments == 0,
            Self::One(_) => arguments == 1,
            Self::Three(_) => arguments == 3,
            Self::Two(_) => arguments == 2,
            Self::KeyAndMore(_) | Self::TwoOrMore(_) => arguments >= 2,
        }
    }
}

const fn command(name: &'static str, handler: Handler) -> CommandSpec {
    CommandSpec { name, handler }
}

/// In alphabetical order, because the search is binary.
const COMMANDS: &[CommandSpec] = &[
    command("asking", Handler::None(server::asking)),
    command("auth", Handler::OneOrMore(connection::auth)),
    command("client", Handler::Group(CLIENT)),
    command("cluster", Handler::Group(CLUSTER)),
    command("dbsize", Handler::None(keys::dbsize)),
    command("del", Handler::OneOrMore(keys::del)),
    command("echo", Handler::One(connection::echo)),
    command("eval", Handler::TwoOrMore(script::eval)),
    command("evalsha", Handler::TwoOrMore(script::evalsha)),
    command("exists", Handler::OneOrMore(keys::exists)),
    command("flushall", Handler::Any(keys::flushall)),
    command("flushdb", Handler::Any(keys::flushdb)),
    command("get", Handler::One(keys::get)),
    command("hello", Handler::Any(connection::hello)),
    command("info", Handler::Any(server::info)),
    command("keys", Handler::One(keys::keys)),
    command("lpush", Handler::KeyAndMore(keys::lpush)),
    command("lrange", Handler::Three(keys::lrange)),
    command("persist", Handler::One(keys::persist)),
    command("pexpire", Handler::TwoOrMore(keys::pexpire)),
    command("ping", Handler::Any(connection::ping)),
    command("pttl", Handler::One(keys::pttl)),
    command("publish", Handler::Two(pubsub::publish)),
    command("quit", Handler::Any(connection::quit)),
    command("rpush", Handler::KeyAndMore(keys::rpush)),
    command("script", Handler::Group(SCRIPT)),
    command("select", Handler::One(connection::select)),
    command("set", Handler::TwoOrMore(keys::set)),
    command("spublish", Handler::Two(pubsub::spublish)),
    command("ssubscribe", Handler::OneOrMore(pubsub::ssubscribe)),
    command("subscribe", Handler::OneOrMore(pubsub::subscribe)),
    command("sunsubscribe", Handler::Any(pubsub::sunsubscribe)),
    command("time", Handler::None(server::time)),
    command("ttl", Handler::One(keys::ttl)),
    command("type", Handler::One(keys::type_of)),
    command("unsubscribe", Handler::Any(pubsub::unsubscribe)),
    command("wait", Handler::Two(server::wait)),
    command("zadd", Handler::KeyAndMore(keys::zadd)),
    command("zscore", Handler::Two(keys::zscore)),
];

const CLIENT: &[CommandSpec] = &[
    command("getname", Handler::None(connection::getname)),
    command("id", Handler::None(connection::id)),
    command("kill", Handler::OneOrMore(connection::kill)),
    command("setname", Handler::One(connection::setname)),
];

const CLUSTER: &[CommandSpec] = &[command("slots", Handler::None(server::slots))];

const SCRIPT: &[CommandSpec] = &[
    command("exists", Handler::OneOrMore(script::exists)),
    command("flush", Handler::Any(script::flush)),
    command("load", Handler::One(script::load)),
];

/// Runs a request, which is the name of a command and its arguments.
pub(crate) fn execute(call: &mut Call<'_>, request: &[Bytes]) -> CommandResult {
    let (name, arguments) = request.split_first().ok_or(Failure::SYNTAX)?;
    let command = find(COMMANDS, name)
        .ok_or_else(|| Failure::unknown_command(name, arguments.iter().map(AsRef::as_ref)))?;
    let Handler::Group(members) = command.handler else {
        return run(call, command, command.name, arguments);
    };
    let Some((name, arguments)) = arguments.split_first() else {
        return Err(Failure::arity(command.name));
    };
    let member =
        find(members, name).ok_or_else(|| Failure::unknown_subcommand(command.name, name))?;
    run(
        call,
        member,
        &[command.name, "|", member.name].concat(),
        arguments,
    )
}

fn find(commands: &'static [CommandSpec], name: &[u8]) -> Option<&'static CommandSpec> {
    let lower = || name.iter().map(u8::to_ascii_lowercase);
    let index = commands
        .binary_search_by(|command| command.name.bytes().cmp(lower()))
        .ok()?;
    commands.get(index)
}

/// Checks the number of arguments before the password, as Redis does.
fn run(
    call: &mut Call<'_>,
    command: &CommandSpec,
    name: &str,
    arguments: &[Bytes],
) -> CommandResult {
    if !command.handler.accepts(arguments.len()) {
        return Err(Failure::arity(name));
    }
    if !call.session.authenticated && !matches!(name, "auth" | "hello" | "quit") {
        return Err(Failure::NO_AUTH);
    }
    let is_meant = |it: &String| it == name || name.split('|').next() == Some(it);
    if call.node.config.forbidden.iter().any(is_meant) {
        return Err(Failure::forbidden(name));
    }
    server::admit(call, name, arguments)?;
    match (&command.handler, arguments) {
        (Handler::Any(run) | Handler::OneOrMore(run), rest) => run(call, rest),
        (Handler::KeyAndMore(run), [key, rest @ ..]) => run(call, key, rest),
        (Handler::None(run), []) => run(call),
        (Handler::One(run), [one]) => run(call, one),

        (Handler::Three(run), [one, two, three]) => run(call, one, two, three),
        (Handler::Two(run), [one, two]) => run(call, one, two),
        (Handler::TwoOrMore(run), [one, two, rest @ ..]) => run(call, one, two, rest),
        _ => Err(Failure::arity(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_are_in_order() {
        for table in [COMMANDS, CLIENT, CLUSTER, SCRIPT] {
            assert!(table.is_sorted_by(|one, other| one.name < other.name));
        }
    }
}
