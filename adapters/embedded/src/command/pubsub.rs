//! Messages to subscribers: `SUBSCRIBE`, `UNSUBSCRIBE` and `PUBLISH`, and `SSUBSCRIBE`, `SUNSUBSCRIBE` and `SPUBLISH` for
//! the channels of hash slots.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorlock_resp::Protocol;

use crate::call::Call;
use crate::node::Scope;
use crate::wire::{CommandResult, Failure, Response};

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

fn join(call: &mut Call<'_>, scope: Scope, channels: &[Bytes]) -> CommandResult {
    if call.session.protocol == Protocol::Resp2 {
        return Err(Failure::fixed(
            "ERR this node has subscriptions in RESP3 only: send HELLO 3 first",
        ));
    }
    let before = call.session.channels.len() + call.session.slot_channels.len();
    let known = call.session.channels_of(scope);
    let new: BTreeSet<_> = channels.iter().filter(|it| !known.contains(*it)).collect();
    if before + new.len() > call.node.config.limits.channels {
        return Err(Failure::fixed("ERR max number of channels reached"));
    }
    let answers = channels.iter().map(|name| {
        // an argument is a slice of a larger buffer, which would stay in memory
        known.insert(Bytes::copy_from_slice(name));
        scope.confirm("subscribe", Some(name.clone()), known.len())
    });
    Ok(Response::Sequence(answers.collect()))
}

fn leave(call: &mut Call<'_>, scope: Scope, channels: &[Bytes]) -> CommandResult {
    let known = call.session.channels_of(scope);
    let names = match channels {
        [] if known.is_empty() => return Ok(scope.confirm("unsubscribe", None, 0)),
        [] => known.iter().cloned().collect(),
        named => named.to_vec(),
    };
    let answers = names.into_iter().map(|name| {
        known.remove(&name);
        scope.confirm("unsubscribe", Some(name), known.len())
    });
    Ok(Response::Sequence(answers.collect()))
}

fn tell(call: &mut Call<'_>, scope: Scope, channel: &Bytes, message: &Bytes) -> Response {
    let [channel_name, text] = [channel, message].map(|word| Response::Bulk(word.clone()));
    let told = Response::Push(vec![scope.named("message"), channel_name, text]);
    let others = call.node.sessions.values_mut().map(Box::as_mut);
    let sessions = others.chain([&mut *call.session]);
    let listeners: Vec<_> = sessions
        .filter_map(|it| it.channels_of(scope).contains(channel).then_some(it.id))
        .collect();
    for listener in &listeners {
        call.push(*listener, &told);
    }
    listeners.len().into()
}
