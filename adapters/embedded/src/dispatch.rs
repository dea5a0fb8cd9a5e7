//! How a request gets from the input of a connection to its command, and what may refuse it on the way.

use bytes::{BufMut, Bytes, BytesMut};
use quorlock_resp::encode;

use crate::command::{self, Call};
use crate::node::{ConnectionId, Node, ServerSession};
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
    /// Answers the complete requests at the front of `input`, removes them, and appends the replies to `output`. The node keeps
    /// the complete parts of an unfinished request. The caller must only append to what is left in `input`.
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
        session: &mut ServerSession,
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
                let Some(replicas) = self.replication.answer(wait, now) else {
                    return Progress::Waiting;
                };
                session.waiting = None;
                Response::from(replicas).encode(output, session.protocol);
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
            let before = self.written();
            self.count_change();
            if self.written() != before {
                session.written = self.written();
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

/// The name of a command in lower case, and its function.
type CommandSpec = (&'static str, Handler);

/// The function for a command. The variant says how many arguments it takes, so that it gets each of them as a parameter.
enum Handler {
    Any(fn(&mut Call<'_>, &[Bytes]) -> CommandResult),
    Group(&'static [CommandSpec]),
    None(fn(&mut Call<'_>) -> CommandResult),
    One(fn(&mut Call<'_>, &Bytes) -> CommandResult),
    OneOrMore(fn(&mut Call<'_>, &[Bytes]) -> CommandResult),
    Two(fn(&mut Call<'_>, &Bytes, &Bytes) -> CommandResult),
    TwoOrMore(fn(&mut Call<'_>, &Bytes, &Bytes, &[Bytes]) -> CommandResult),
}

/// In alphabetical order, because the search is binary.
const COMMANDS: &[CommandSpec] = &[
    ("asking", Handler::None(command::asking)),
    ("auth", Handler::OneOrMore(command::auth)),
    ("client", Handler::Group(CLIENT)),
    ("cluster", Handler::Group(CLUSTER)),
    ("dbsize", Handler::None(command::dbsize)),
    ("del", Handler::OneOrMore(command::del)),
    ("echo", Handler::One(command::echo)),
    ("eval", Handler::TwoOrMore(script::eval)),
    ("evalsha", Handler::TwoOrMore(script::evalsha)),
    ("exists", Handler::OneOrMore(command::exists)),
    ("flushall", Handler::Any(command::flushall)),
    ("flushdb", Handler::Any(command::flushdb)),
    ("get", Handler::One(command::get)),
    ("hello", Handler::Any(command::hello)),
    ("info", Handler::Any(command::info)),
    ("keys", Handler::One(command::keys)),
    ("persist", Handler::One(command::persist)),
    ("pexpire", Handler::TwoOrMore(command::pexpire)),
    ("ping", Handler::Any(command::ping)),
    ("pttl", Handler::One(command::pttl)),
    ("publish", Handler::Two(command::publish)),
    ("quit", Handler::Any(command::quit)),
    ("script", Handler::Group(SCRIPT)),
    ("select", Handler::One(command::select)),
    ("set", Handler::TwoOrMore(command::set)),
    ("spublish", Handler::Two(command::spublish)),
    ("ssubscribe", Handler::OneOrMore(command::ssubscribe)),
    ("subscribe", Handler::OneOrMore(command::subscribe)),
    ("sunsubscribe", Handler::Any(command::sunsubscribe)),
    ("time", Handler::None(command::time)),
    ("ttl", Handler::One(command::ttl)),
    ("type", Handler::One(command::type_of)),
    ("unsubscribe", Handler::Any(command::unsubscribe)),
    ("wait", Handler::Two(command::wait)),
    ("zadd", Handler::TwoOrMore(command::zadd)),
    ("zscore", Handler::Two(command::zscore)),
];

const CLIENT: &[CommandSpec] = &[
    ("getname", Handler::None(command::getname)),
    ("id", Handler::None(command::id)),
    ("kill", Handler::OneOrMore(command::kill)),
    ("setname", Handler::One(command::setname)),
];

const CLUSTER: &[CommandSpec] = &[("slots", Handler::None(command::slots))];

const SCRIPT: &[CommandSpec] = &[
    ("exists", Handler::OneOrMore(script::exists)),
    ("flush", Handler::Any(script::flush)),
    ("load", Handler::One(script::load)),
];

/// Runs a request, which is the name of a command and its arguments.
fn execute(call: &mut Call<'_>, request: &[Bytes]) -> CommandResult {
    let (name, arguments) = request.split_first().ok_or(Failure::SYNTAX)?;
    let (name, handler) =
        find(COMMANDS, name).ok_or_else(|| Failure::unknown_command(name, arguments))?;
    let (Handler::Group(members), [member, arguments @ ..]) = (handler, arguments) else {
        return run(call, name, handler, arguments);
    };
    let (member, handler) =
        find(members, member).ok_or_else(|| Failure::unknown_subcommand(name, member))?;
    run(call, &[name, "|", member].concat(), handler, arguments)
}

fn find(commands: &'static [CommandSpec], name: &[u8]) -> Option<&'static CommandSpec> {
    let lower = || name.iter().map(u8::to_ascii_lowercase);
    let index = commands
        .binary_search_by(|(known, _)| known.bytes().cmp(lower()))
        .ok()?;
    commands.get(index)
}

/// Runs a command. If the number of arguments is wrong, that is the error, even without the password. Redis does the same.
fn run(call: &mut Call<'_>, name: &str, handler: &Handler, arguments: &[Bytes]) -> CommandResult {
    let admitted = admit(call, name, arguments);
    match (handler, arguments) {
        (Handler::Any(run), all) | (Handler::OneOrMore(run), all @ [_, ..]) => {
            admitted.and_then(|()| run(call, all))
        }
        (Handler::None(run), []) => admitted.and_then(|()| run(call)),
        (Handler::One(run), [a]) => admitted.and_then(|()| run(call, a)),
        (Handler::Two(run), [a, b]) => admitted.and_then(|()| run(call, a, b)),
        (Handler::TwoOrMore(run), [a, b, rest @ ..]) => {
            admitted.and_then(|()| run(call, a, b, rest))
        }
        _ => Err(Failure::arity(name)),
    }
}

/// Whether the node serves this command of a client or a script.
///
/// # Errors
/// The client has sent no password, the command is forbidden, or the cluster does not let this node serve its keys.
fn admit(call: &Call<'_>, name: &str, arguments: &[Bytes]) -> Result<(), Failure> {
    if !call.session.authenticated && !matches!(name, "auth" | "hello" | "quit") {
        return Err(Failure::fixed("NOAUTH Authentication required."));
    }
    let is_meant = |it: &String| it == name || name.split('|').next() == Some(it);
    if call.node.config.forbidden.iter().any(is_meant) {
        let text = format!("NOPERM this user has no permissions to run the '{name}' command");
        return Err(Failure::of(&[text.as_bytes()]));
    }
    let Some(view) = &call.node.cluster else {
        return Ok(());
    };
    let exists = |name: &Bytes| {
        let store = &call.node.store;
        store.peek(&Key::new(0, name), call.now).is_some()
    };
    match view.admit(subject(name, arguments), call.asking, exists) {
        Err(_) if call.in_script => Err(Failure::fixed(
            "ERR Script attempted to access a non local key in a cluster node",
        )),
        admitted => admitted,
    }
}

/// The keys or channels in the arguments of a command.
fn subject<'a>(name: &str, arguments: &'a [Bytes]) -> Subject<'a> {
    let first = arguments.get(..1).unwrap_or_default();
    match name {
        "del" | "exists" => Subject::Keys(arguments),
        "eval" | "evalsha" => Subject::Keys(script::keys(arguments)),
        "get" | "persist" | "pexpire" | "pttl" | "set" | "ttl" | "type" | "zadd" | "zscore" => {
            Subject::Keys(first)
        }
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
            assert!(table.is_sorted_by(|one, other| one.0 < other.0));
        }
    }
}
