//! Remembers the results of the two most frequent steps: a node executes a command, and a client reads a reply.
//!
//! Millions of states are combinations of far fewer states of nodes and clients, so the checker makes the same step again
//! and again. A result depends only on the key of its entry. In a key, the hash of a node or a client stands for its state, as it
//! does for the checker.

use core::cell::RefCell;
use core::hash::Hash;
use std::thread::LocalKey;

use ahash::AHashMap;
use quorlock_core::NodeId;
use quorlock_core::commands::{NextStep, Operation};

use crate::client::Client;
use crate::scope::{FreeLock, Owners, Scope, Tick, Tokens, instant};
use crate::server::{Answered, Request, Server};
use crate::world::Part;

type Memo<K, V> = RefCell<AHashMap<K, V>>;
type Execution = (u64, Tick, Request, (FreeLock, Tokens, Owners));
type Reading = (u64, Tick, NodeId, Answered);

// each run has threads of its own
thread_local! {
    static EXECUTIONS: Memo<Execution, Executed> = Memo::default();
    static READINGS: Memo<Reading, (Part<Client>, bool)> = Memo::default();
}

/// What a command has done.
#[derive(Clone)]
pub(crate) struct Executed {
    pub(crate) server: Part<Server>,
    pub(crate) answered: Answered,
    /// A release or an extension has found the key of another owner.
    pub(crate) met_foreign: bool,
    /// It has changed that key.
    pub(crate) touched_foreign: bool,
}

/// Lets a copy of the node execute a command.
pub(crate) fn execute(
    server: &mut Part<Server>,
    now: Tick,
    request: &Request,
    scope: &Scope,
) -> Executed {
    let rules = (scope.free_lock, scope.tokens, scope.owners);
    remembered(
        &EXECUTIONS,
        (server.seal(), now, request.clone(), rules),
        || {
            let compares = matches!(request.operation, Operation::Release | Operation::Extend);
            let met_foreign = compares && server.is_held_by_another(request);
            let mut after = Server::clone(server);
            let request = if met_foreign && scope.owners == Owners::Ignored {
                &server.as_holder(request)
            } else {
                request
            };
            Executed {
                answered: after.execute(now, request, (scope.free_lock, scope.tokens)),
                met_foreign,
                touched_foreign: met_foreign && after.held(now) != server.held(now),
                server: Part::new(after),
            }
        },
    )
}

/// The client after it has read a reply, and whether it has a command to send or an event to report then.
pub(crate) fn read(
    client: &mut Part<Client>,
    now: Tick,
    node: NodeId,
    answered: &Answered,
) -> (Part<Client>, bool) {
    remembered(
        &READINGS,
        (client.seal(), now, node, answered.clone()),
        || {
            let mut after = Client::clone(client);
            after.read(instant(now), node, answered.clone());
            let has_work = !matches!(after.set.clone().poll(), NextStep::Sleep(_));
            (Part::new(after), has_work)
        },
    )
}

fn remembered<K: Eq + Hash, V: Clone>(
    memo: &'static LocalKey<Memo<K, V>>,
    key: K,
    step: impl FnOnce() -> V,
) -> V {
    memo.with_borrow_mut(|memo| memo.entry(key).or_insert_with(step).clone())
}
