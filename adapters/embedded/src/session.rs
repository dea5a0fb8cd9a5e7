//! The state of one connection.

use core::fmt;

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use quorlock_resp::Protocol;

use crate::topology::{Offset, PendingWait};
use crate::wire::{Failure, Parser};

/// The id of a connection. A node gives each id only once until it restarts.
///
/// It is also the client id in `HELLO`, `CLIENT ID` and `CLIENT KILL ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub(crate) i64);

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Which nodes of a cluster get a message.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// All nodes (`PUBLISH`).
    Everywhere,
    /// Those that have the hash slot of the channel (`SPUBLISH`).
    Slot,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Peer {
    /// The node serves the next command even if its slot is still moving here.
    pub(crate) asking: bool,
    pub(crate) authenticated: bool,
    /// The subscriptions of the connection. They do not depend on its database, as in Redis.
    pub(crate) channels: BTreeSet<Bytes>,
    /// Its subscriptions to the channels of hash slots. These are other channels, even if they have the same names.
    pub(crate) slot_channels: BTreeSet<Bytes>,
    /// The node reads no more requests, and closes the connection after the last output.
    pub(crate) closing: bool,
    pub(crate) database: u8,
    pub(crate) id: ConnectionId,
    /// Empty if the connection has no name.
    pub(crate) name: Bytes,
    pub(crate) parser: Parser,
    pub(crate) protocol: Protocol,
    /// Messages that were not sent yet.
    pub(crate) pushed: BytesMut,
    /// The node's offset after the last write of this connection. `WAIT` waits for it.
    pub(crate) written: Offset,
    /// The `WAIT` that blocks this connection.
    pub(crate) waiting: Option<PendingWait>,
}

impl Peer {
    pub(crate) fn new(id: ConnectionId, authenticated: bool) -> Self {
        Self {
            asking: false,
            authenticated,
            channels: BTreeSet::new(),
            slot_channels: BTreeSet::new(),
            closing: false,
            database: 0,
            id,
            name: Bytes::new(),
            parser: Parser::default(),
            protocol: Protocol::Resp2,
            pushed: BytesMut::new(),
            written: Offset::default(),
            waiting: None,
        }
    }

    pub(crate) const fn channels_of(&mut self, scope: Scope) -> &mut BTreeSet<Bytes> {
        match scope {
            Scope::Everywhere => &mut self.channels,
            Scope::Slot => &mut self.slot_channels,
        }
    }

    /// Sets the name of the connection. An empty name removes it.
    ///
    /// # Errors
    /// The name has a character that would break the client list.
    pub(crate) fn set_name(&mut self, name: &Bytes) -> Result<(), Failure> {
        if !name.iter().all(u8::is_ascii_graphic) {
            return Err(Failure::fixed(
                "ERR Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        self.name = Bytes::copy_from_slice(name);
        Ok(())
    }
}
