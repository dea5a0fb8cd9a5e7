//! Answers the requests in the input of a connection.

use bytes::{BufMut, BytesMut};
use quorlock_resp::encode;

use crate::call::Call;
use crate::command;
use crate::node::{ConnectionId, Node, Peer};
use crate::time::ServerTime;
use crate::wire::{Bounds, Response};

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
                        execute: command::execute,
                        in_script: false,
                        node: self,
                        now,
                        session,
                    };
                    command::execute(&mut call, &request)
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
