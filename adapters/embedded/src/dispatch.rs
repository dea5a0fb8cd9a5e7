//! How a request gets from the input of a connection to its command, and what may refuse it on the way.

use bytes::{BufMut, Bytes, BytesMut};
use quorlock_resp::encode;

use crate::command::{self, Call};
use crate::node::{ConnectionId, Node, Peer};
use crate::script;
use crate::store::Key;
use crate::time::ServerTime;
use crate::topology::Subject;
use crate::wire::{Bounds, CommandResult, Failure, Response};

/// Why [`Node::handle_input`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The output has reached [`ServerLimits::output`](crate::ServerLimits::output). Take it and call again; more input is not
    /// needed.
    Full,
    /// All complete requests are answered.
    Idle,
    /// The connection waits for replicas, because of `WAIT`. See [`Node::poll_ready`].
    Waiting,
}

impl Node {
    /// Answers the complete requests at the front of `input`, removes them, and appends the replies to `output`. An
    /// incomplete request stays in `input`, and the caller must only append to it.
    ///
    /// `now` may be earlier than in the call before. If the connection is closed, its input is dropped.
    pub fn handle_input(
        &mut self,
        now: ServerTime,
        connection: ConnectionId,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Progress {
        // The session is not in the map while it is served, because a command may change all others.
        let Some(mut session) = self.sessions.remove(&connection) else {
            input.clear();
            return Progress::Idle;
        };
        let progress = self.serve(now, &mut session, input, output);
        if session.closing {
            input.clear();
            self.closed.push_back(connection);
        } else {
            self.sessions.insert(connection, session);
        }
        progress
    }

    fn serve(
        &mut self,
        now: ServerTime,
        session: &mut Peer,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Progress {
        let limits = self.config.limits;
        // messages from other connections come before the next reply
        output.put(&mut session.pushed);
        while !session.closing {
            // even with a limit of 0, each call answers one request
            if output.len() >= limits.output.max(1) {
                return Progress::Full;
            }
            if let Some(wait) = session.waiting {
                let Some(heard) = self.replication.answer(wait, now) else {
                    return Progress::Waiting;
                };
                session.waiting = None;
                Response::from(heard).encode(output, session.protocol);
            }
            let bounds = Bounds {
                limits,
                authenticated: session.authenticated,
            };
            let outcome = match session.parser.next(input, bounds) {
                Ok(None) => break,
                Ok(Some(request)) => {
                    let mut call = Call {
                        asking: core::mem::take(&mut session.asking),
                        execute,
                        in_script: false,
                        node: self,
                        now,
                        session,
                    };
                    execute(&mut call, &request)
                }
                Err(failure) => {
                    session.closing = true;
                    Err(failure)
                }
            };
            let before = self.replication.written();
            self.count_change();
            if self.replication.written() != before {
                session.written = self.replication.written();
            }
            match outcome {
                Ok(answer) => answer.encode(output, session.protocol),
                Err(failure) => encode::error(output, failure.text()),
            }
            // messages that the command has sent to its own connection
            output.put(&mut session.pushed);
        }
        Progress::Idle
    }
}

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
    command("asking", Handler::None(command::asking)),
    command("auth", Handler::OneOrMore(command::auth)),
    command("client", Handler::Group(CLIENT)),
    command("cluster", Handler::Group(CLUSTER)),
    command("dbsize", Handler::None(command::dbsize)),
    command("del", Handler::OneOrMore(command::del)),
    command("echo", Handler::One(command::echo)),
    command("eval", Handler::TwoOrMore(script::eval)),
    command("evalsha", Handler::TwoOrMore(script::evalsha)),
    command("exists", Handler::OneOrMore(command::exists)),
    command("flushall", Handler::Any(command::flushall)),
    command("flushdb", Handler::Any(command::flushdb)),
    command("get", Handler::One(command::get)),
    command("hello", Handler::Any(command::hello)),
    command("info", Handler::Any(command::info)),
    command("keys", Handler::One(command::keys)),
    command("lpush", Handler::KeyAndMore(command::lpush)),
    command("lrange", Handler::Three(command::lrange)),
    command("persist", Handler::One(command::persist)),
    command("pexpire", Handler::TwoOrMore(command::pexpire)),
    command("ping", Handler::Any(command::ping)),
    command("pttl", Handler::One(command::pttl)),
    command("publish", Handler::Two(command::publish)),
    command("quit", Handler::Any(command::quit)),
    command("rpush", Handler::KeyAndMore(command::rpush)),
    command("script", Handler::Group(SCRIPT)),
    command("select", Handler::One(command::select)),
    command("set", Handler::TwoOrMore(command::set)),
    command("spublish", Handler::Two(command::spublish)),
    command("ssubscribe", Handler::OneOrMore(command::ssubscribe)),
    command("subscribe", Handler::OneOrMore(command::subscribe)),
    command("sunsubscribe", Handler::Any(command::sunsubscribe)),
    command("time", Handler::None(command::time)),
    command("ttl", Handler::One(command::ttl)),
    command("type", Handler::One(command::type_of)),
    command("unsubscribe", Handler::Any(command::unsubscribe)),
    command("wait", Handler::Two(command::wait)),
    command("zadd", Handler::KeyAndMore(command::zadd)),
    command("zscore", Handler::Two(command::zscore)),
];

const CLIENT: &[CommandSpec] = &[
    command("getname", Handler::None(command::getname)),
    command("id", Handler::None(command::id)),
    command("kill", Handler::OneOrMore(command::kill)),
    command("setname", Handler::One(command::setname)),
];

const CLUSTER: &[CommandSpec] = &[command("slots", Handler::None(command::slots))];

const SCRIPT: &[CommandSpec] = &[
    command("exists", Handler::OneOrMore(script::exists)),
    command("flush", Handler::Any(script::flush)),
    command("load", Handler::One(script::load)),
];

/// Runs a request, which is the name of a command and its arguments.
fn execute(call: &mut Call<'_>, request: &[Bytes]) -> CommandResult {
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
    admit(call, name, arguments)?;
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

/// Whether the node serves this command of a client or a script.
///
/// # Errors
/// The slot belongs to another node, or is moving.
fn admit(call: &Call<'_>, name: &str, arguments: &[Bytes]) -> Result<(), Failure> {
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
