//! The subscriptions of all connections.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::session::{Channel, ConnectionId, Peer};

/// All channels with subscribers. They are the same for all databases, as in Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Channels {
    listeners: BTreeMap<Channel, BTreeSet<ConnectionId>>,
}

impl Channels {
    /// Adds a subscription. It copies the name: an argument is a slice of a larger buffer, which would stay in memory.
    pub(crate) fn join(&mut self, session: &mut Peer, channel: &Channel) {
        if session.channels.contains(channel) {
            return;
        }
        let channel = Channel {
            scope: channel.scope,
            name: Bytes::copy_from_slice(&channel.name),
        };
        let listeners = self.listeners.entry(channel.clone()).or_default();
        listeners.insert(session.id);
        session.channels.insert(channel);
    }

    pub(crate) fn leave(&mut self, session: &mut Peer, channel: &Channel) {
        session.channels.remove(channel);
        self.remove(session.id, channel);
    }

    /// Ends all subscriptions of a session.
    pub(crate) fn forget(&mut self, session: &Peer) {
        for channel in &session.channels {
            self.remove(session.id, channel);
        }
    }

    /// The subscribers of a channel, the oldest connection first.
    pub(crate) fn listeners(&self, channel: &Channel) -> Vec<ConnectionId> {
        let listeners = self.listeners.get(channel);
        listeners.into_iter().flatten().copied().collect()
    }

    /// All channels that have subscribers.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Channel> {
        self.listeners.keys()
    }

    fn remove(&mut self, listener: ConnectionId, channel: &Channel) {
        if let Some(listeners) = self.listeners.get_mut(channel) {
            listeners.remove(&listener);
            if listeners.is_empty() {
                self.listeners.remove(channel);
            }
        }
    }
}
