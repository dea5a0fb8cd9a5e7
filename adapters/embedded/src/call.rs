//! The state that a command can use.

use bytes::Bytes;

use crate::node::{ConnectionId, Node, Peer};
use crate::store::Key;
use crate::time::ServerTime;
use crate::wire::{CommandResult, Response};

/// One request of a connection, while the node runs it.
pub(crate) struct Call<'n> {
    /// `ASKING` came before this command.
    pub(crate) asking: bool,
    /// Runs a command for a script. This pointer avoids a cycle between the modules `command` and `script`.
    pub(crate) execute: fn(&mut Call<'_>, &[Bytes]) -> CommandResult,
    /// A script has sent this command.
    pub(crate) in_script: bool,
    /// Its sessions do not include that of the caller.
    pub(crate) node: &'n mut Node,
    pub(crate) now: ServerTime,
    pub(crate) session: &'n mut Peer,
}

impl Call<'_> {
    /// A key in the database that the connection has selected.
    pub(crate) fn key(&self, name: &Bytes) -> Key {
        Key::new(self.session.database, name)
    }

    /// Writes a message to a connection, after its other replies. Closes a connection that does not read its messages, as
    /// Redis does (`client-output-buffer-limit pubsub`).
    pub(crate) fn push(&mut self, to: ConnectionId, message: &Response) {
        if to == self.session.id {
            message.encode(&mut self.session.pushed, self.session.protocol);
            return;
        }
        let Some(session) = self.node.sessions.get_mut(&to) else {
            return;
        };
        message.encode(&mut session.pushed, session.protocol);
        self.node.told.insert(to);
        if session.pushed.len() > self.node.config.limits.output {
            self.end(to);
        }
    }

    pub(crate) fn end(&mut self, other: ConnectionId) {
        if self.node.sessions.remove(&other).is_some() {
            self.node.closed.push_back(other);
        }
    }
}
