//! Messages to subscribers: `SUBSCRIBE`, `UNSUBSCRIBE` and `PUBLISH`, and `SSUBSCRIBE`, `SUNSUBSCRIBE` and `SPUBLISH` for
//! the channels of hash slots.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorlock_resp::Protocol;

use crate::call::Call;
use crate::reply::{CommandResult, Failure, Response};
use crate::session::{Channel, Peer, Scope};

/// `SUBSCRIBE channel [channel ..]`: answers with a push for each channel, which contains the number of subscriptions of
/// this connection.
///
/// This needs RESP3. In RESP2, a connection with a subscription could not use other commands.
pub(super) fn subscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    join(call, Scope::Everywhere, channels)
}

/// `SSUBSCRIBE channel [channel ..]`.
pub(super) fn ssubscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    join(call, Scope::Slot, channels)
}

/// `UNSUBSCRIBE [channel ..]`: ends all subscriptions if no channel is given.
pub(super) fn unsubscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    leave(call, Scope::Everywhere, channels)
}

/// `SUNSUBSCRIBE [channel ..]`.
pub(super) fn sunsubscribe(call: &mut Call<'_>, channels: &[Bytes]) -> CommandResult {
    leave(call, Scope::Slot, channels)
}

/// `PUBLISH channel message`: answers with the number of subscribers.
pub(super) fn publish(call: &mut Call<'_>, channel: &Bytes, message: &Bytes) -> CommandResult {
    Ok(tell(call, Scope::Everywhere, channel, message))
}

/// `SPUBLISH channel message`.
pub(super) fn spublish(call: &mut Call<'_>, channel: &Bytes, message: &Bytes) -> CommandResult {
    Ok(tell(call, Scope::Slot, channel, message))
}

impl Scope {
    /// The name of a command or message; for the channels of hash slots, it begins with an `s`.
    fn named(self, name: &str) -> Response {
        Response::Bulk(match self {
            Self::Everywhere => name.to_owned().into(),
            Self::Slot => format!("s{name}").into(),
        })
    }
}

fn join(call: &mut Call<'_>, scope: Scope, channels: &[Bytes]) -> CommandResult {
    if call.session.protocol == Protocol::Resp2 {
        return Err(Failure::fixed(
            "ERR this node has subscriptions in RESP3 only: send HELLO 3 first",
        ));
    }
    let channels = channels.iter().cloned().map(|name| Channel { scope, name });
    let known = &call.session.channels;
    let new: BTreeSet<_> = channels.clone().filter(|it| !known.contains(it)).collect();
    if known.len() + new.len() > call.node.config.limits.channels {
        return Err(Failure::fixed("ERR max number of channels reached"));
    }
    let (mut answers, confirmation) = (Vec::new(), confirmer(call.session, "subscribe", scope));
    for channel in channels {
        call.node.channels.join(call.session, &channel);
        answers.push(confirmation(call.session, Some(channel.name)));
    }
    Ok(Response::Sequence(answers))
}

fn leave(call: &mut Call<'_>, scope: Scope, channels: &[Bytes]) -> CommandResult {
    let confirmed = confirmer(call.session, "unsubscribe", scope);
    let mut left: Vec<Bytes> = channels.to_vec();
    if channels.is_empty() {
        let all = call.session.channels.iter();
        let these = all.filter(|channel| channel.scope == scope);
        left.extend(these.map(|channel| channel.name.clone()));
    }
    let mut answers = Vec::new();
    for channel in left {
        let channel = Channel {
            scope,
            name: channel,
        };
        call.node.channels.leave(call.session, &channel);
        answers.push(confirmed(call.session, Some(channel.name)));
    }
    if answers.is_empty() {
        answers.push(confirmed(call.session, None));
    }
    Ok(Response::Sequence(answers))
}

fn tell(call: &mut Call<'_>, scope: Scope, channel: &Bytes, message: &Bytes) -> Response {
    let [channel_name, text] = [channel, message].map(|word| Response::Bulk(word.clone()));
    let told = Response::Push(vec![scope.named("message"), channel_name, text]);
    let channel = Channel {
        scope,
        name: channel.clone(),
    };
    let listeners = call.node.channels.listeners(&channel);
    for listener in &listeners {
        call.push(*listener, &told);
    }
    listeners.len().into()
}

/// The push that ends a subscription because the slot has moved to another node.
pub(crate) fn left(session: &Peer, channel: &Channel) -> Response {
    confirmer(session, "unsubscribe", Scope::Slot)(session, Some(channel.name.clone()))
}

/// Returns a function for the push that confirms a change of one channel. Channels of hash slots are counted separately.
fn confirmer(
    session: &Peer,
    command: &'static str,
    scope: Scope,
) -> impl Fn(&Peer, Option<Bytes>) -> Response + use<> {
    // counted only once, because a command may have many channels
    let all = session.channels.iter();
    let of_other_scope = all.filter(|channel| channel.scope != scope).count();
    move |session, channel| {
        Response::Push(vec![
            scope.named(command),
            channel.map_or(Response::Null, Response::Bulk),
            (session.channels.len() - of_other_scope).into(),
        ])
    }
}
