//! What a client sends on a new connection before any command.
//!
//! ```text
//! HELLO 3 [AUTH user pass] [SETNAME name] ──> RESP3, if the reply is a map
//!   └─ refused: AUTH [user] pass ──────────> RESP2
//! [SELECT db], INFO server, INFO memory, a trial of CLIENT KILL, TIME, SCRIPT LOAD for each frequent script,
//!   trials of EVALSHA, ZADD, [WAIT], [CLUSTER SLOTS]; [CLIENT ID, CLIENT SETNAME] (one write)
//! [CLIENT KILL ID old] ────────────────────> ready
//! ```
//!
//! Nothing is written after `HELLO` or `AUTH` until they are answered. A server that refuses them may answer the next commands in
//! another way (redis #15640).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use bytes::BytesMut;
use quorlock_resp::{DecodeError, Value, encode};

use super::other_server::OtherServer;
use crate::cluster::slots_reply;
use crate::config::NodeConfig;
use crate::nodes::server_info::{RunId, ServerInfo, eviction};
use crate::time::Instant;
use crate::wire::key_names::COUNTERS;
use crate::wire::replication::Replication;
use crate::wire::reply::{integer, read_time};
use crate::wire::script;
use crate::wire::server_error::{ErrorKind, NO_LUA, ServerError, printable};

/// A command of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeStep {
    Auth,
    ClientId,
    Hello,
    InfoMemory,
    InfoServer,
    TryKill,
    KillOld,
    /// The client can do without it: `CLIENT SETNAME`, `SCRIPT LOAD`.
    Optional,
    TryZadd,
    Replicas,
    Scripts,
    Select,
    Slots,
    Time,
}

/// Why a connection must be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The server has sent bytes that are not RESP, or a reply over a limit.
    #[error("the server's reply is not RESP, or is too large: {0}")]
    Decode(#[from] DecodeError),
    /// The server evicts keys when its memory is full, by this policy.
    #[error(
        "the server evicts keys (maxmemory-policy {0}): set the policy noeviction, or accept eviction for this node"
    )]
    Evicts(Box<str>),
    /// The server has answered `INFO memory` with a temporary error, so its eviction policy is not known.
    #[error(
        "INFO memory has failed ({0}), so the server may evict keys: if that goes on, make sure that its policy is noeviction, and then accept eviction for this node"
    )]
    MayEvict(ServerError),
    /// The server has refused the handshake.
    #[error("the server refuses the connection: {0}")]
    Refused(ServerError),
    /// It is another kind of server.
    #[error(transparent)]
    OtherServer(#[from] OtherServer),
    /// The server has sent a reply without a command.
    #[error("the server sent a reply that does not belong to any command")]
    Unasked,
}

/// The name of a node may lead to other servers and then back. So the client remembers this many servers.
const REMEMBERED_SERVERS: usize = 4;

/// The id of a connection on its server, and the incarnation of that server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    client_id: Option<i64>,
    run_id: Option<RunId>,
}

/// What the client needs from a server, besides locks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs {
    /// The server must belong to a cluster.
    pub(crate) cluster: bool,
    /// The replicas that must have each grant.
    pub(crate) replication: Option<Replication>,
}

/// The handshake of one connection.
#[derive(Debug)]
pub(crate) struct Handshake {
    /// The id of this connection on its server.
    client_id: Option<i64>,
    pub(crate) info: ServerInfo,
    /// Whether the reply to `HELLO` has called the server a replica. False if that reply has the mode `cluster`.
    is_replica: bool,
    /// What the handshake has to check.
    needs: Needs,
    /// The commands that are not answered yet.
    steps: VecDeque<HandshakeStep>,
}

impl Handshake {
    /// Starts with `HELLO 3`, with credentials and a name if there are any.
    pub(crate) fn start(config: &NodeConfig, needs: Needs, out: &mut BytesMut) -> Self {
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3"];
        if let Some(credentials) = &config.credentials {
            hello.extend(credentials.auth_with_user());
        }
        if let Some(name) = &config.client_name {
            hello.extend([b"SETNAME", name.as_bytes()]);
        }
        encode::command(out, &hello);
        Self {
            client_id: None,
            info: ServerInfo::default(),
            is_replica: false,
            needs,
            steps: VecDeque::from([HandshakeStep::Hello]),
        }
    }

    /// Whether the server has not answered anything yet.
    pub(crate) fn awaits_hello_reply(&self) -> bool {
        self.steps.front() == Some(&HandshakeStep::Hello)
    }

    /// The number of commands that are not answered yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.steps.len()
    }

    /// Handles the reply to the oldest pending command. Returns true if the handshake is complete.
    ///
    /// The server must not execute commands of the `previous` connections after those of this one, so the handshake ends them.
    pub(crate) fn handle_reply(
        &mut self,
        sent: Instant,
        now: Instant,
        reply: Value<'_>,
        config: &NodeConfig,
        previous: &[Identity],
        out: &mut BytesMut,
    ) -> Result<bool, SessionError> {
        let step = self.steps.pop_front().unwrap_or(HandshakeStep::Optional);
        let info = reply.as_bytes().unwrap_or_default();
        let error = reply.as_error().map(ServerError::new);
        match (step, error) {
            // such an answer says nothing about the server or the user, so the client connects again
            (_, Some(error)) if error.is_unavailable() => return Err(SessionError::Refused(error)),
            (HandshakeStep::Hello, None) => self.on_hello(reply, config, out)?,
            (HandshakeStep::Hello, Some(error)) if speaks_resp2_only(&error, config) => {
                self.authenticate(config, out);
            }
            (HandshakeStep::Auth, None) => self.send_setup(config, false, out),
            (HandshakeStep::ClientId, None) => self.client_id = integer(reply),
            (HandshakeStep::InfoMemory, None) if !config.accept_eviction => {
                if let Some(policy) = eviction(info) {
                    return Err(SessionError::Evicts(printable(policy)));
                }
            }
            // the server has just answered `INFO server`, so it may answer this too on the next connection
            (HandshakeStep::InfoMemory, Some(error))
                if !config.accept_eviction
                    && error.kind() == ErrorKind::Transient
                    && self.info.cannot_read_info.is_none() =>
            {
                return Err(SessionError::MayEvict(error));
            }
            (HandshakeStep::InfoServer, None) => self.info.read(info, sent, now),
            (HandshakeStep::Time, None) if self.info.clock.is_none() => {
                self.info.set_clock(read_time(reply), sent, now);
            }
            (HandshakeStep::TryKill, None) => self.info.can_kill = true,
            // `INFO` got the same error, so this is probably a proxy whose server is down, and no missing permission
            (HandshakeStep::TryZadd, Some(error))
                if error.is_unknown() && self.info.cannot_read_info.as_ref() == Some(&error) =>
            {
                return Err(SessionError::Refused(error));
            }
            // this replica has not answered `READONLY`, so it may accept writes
            (HandshakeStep::TryZadd, error)
                if self.is_replica && (error.is_none() || !self.needs.cluster) =>
            {
                return Err(OtherServer::Replica.into());
            }
            (HandshakeStep::TryZadd, None) => self.info.can_raise_scores = true,
            (HandshakeStep::TryZadd, Some(error))
                if error.code() == "NOPERM" || error.lacks_command() =>
            {
                self.info.cannot_count = Some(error);
            }
            // the server refuses all writes for now; if it also lacks `GT`, each acquire falls back to a script
            (HandshakeStep::TryZadd, Some(error))
                if matches!(error.code(), "MISCONF" | "NOREPLICAS" | "OOM") =>
            {
                self.info.can_raise_scores = true;
            }
            // only `SCRIPT LOAD` shows that a server has no Lua, because it answers `EVALSHA` like any other
            (_, Some(error)) if error.message().contains(NO_LUA) => {
                self.info.cannot_run_scripts = Some(error);
            }
            // `NOSCRIPT` is the expected reply; a permanent error means that the server refuses scripts
            (HandshakeStep::Scripts, Some(error)) if error.kind() == ErrorKind::Permanent => {
                self.info.cannot_run_scripts = Some(error);
            }
            (HandshakeStep::Replicas, Some(error)) if error.kind() == ErrorKind::Permanent => {
                self.info.cannot_wait = Some(error);
            }
            (HandshakeStep::Auth | HandshakeStep::Hello | HandshakeStep::Select, Some(error)) => {
                return Err(SessionError::Refused(error));
            }
            // the server wants a login, but there are no credentials
            (_, Some(error)) if error.code() == "NOAUTH" => {
                return Err(SessionError::Refused(error));
            }
            (HandshakeStep::Slots, Some(error)) if !self.info.in_cluster => {
                return Err(OtherServer::NoCluster(error.message().into()).into());
            }
            (HandshakeStep::InfoServer, Some(error)) => self.info.cannot_read_info = Some(error),
            // the old connection may still be open, so releases are repeated
            (HandshakeStep::KillOld, Some(_)) => self.info.can_kill = false,
            (
                HandshakeStep::ClientId
                | HandshakeStep::InfoMemory
                | HandshakeStep::TryKill
                | HandshakeStep::KillOld
                | HandshakeStep::Optional
                | HandshakeStep::TryZadd
                | HandshakeStep::Replicas
                | HandshakeStep::Scripts
                | HandshakeStep::Select
                | HandshakeStep::Slots
                | HandshakeStep::Time,
                _,
            ) => {}
        }
        if !self.steps.is_empty()
            || (step != HandshakeStep::KillOld && self.kill_old(previous, out))
        {
            return Ok(false);
        }
        // the next connection needs both ids to end this one
        self.info.can_kill &= self.client_id.is_some() && self.info.run_id.is_some();
        Ok(true)
    }

    /// Reads what the server says about itself, and then writes the other commands.
    fn on_hello(
        &mut self,
        reply: Value<'_>,
        config: &NodeConfig,
        out: &mut BytesMut,
    ) -> Result<(), OtherServer> {
        let field = |name| reply.as_pairs()?.get(name);
        let word = |name| field(name)?.as_bytes();
        let mode = word("mode");
        if mode == Some(b"sentinel") {
            return Err(OtherServer::Sentinel);
        }
        self.client_id = field("id").and_then(integer);
        if word("server") == Some(b"valkey") {
            self.info.note_valkey_version(word("version"));
        }
        // a replica of a cluster is a good seed, and redirects all locks
        self.is_replica = word("role") == Some(b"replica") && mode != Some(b"cluster");
        // some servers say `standalone` although they serve slots, so the client asks them
        self.needs.cluster &= mode == Some(b"standalone");
        // some servers accept `HELLO 3` but stay with RESP2, which has no maps
        self.send_setup(config, matches!(reply, Value::Map(_)), out);
        Ok(())
    }

    /// Logs in by `AUTH`, for a server without RESP3. Then does what `HELLO` would have done.
    fn authenticate(&mut self, config: &NodeConfig, out: &mut BytesMut) {
        match &config.credentials {
            Some(credentials) => {
                credentials.encode(out);
                self.steps.push_back(HandshakeStep::Auth);
            }
            None => self.send_setup(config, false, out),
        }
    }

    /// Writes all other commands at once.
    fn send_setup(&mut self, config: &NodeConfig, resp3: bool, out: &mut BytesMut) {
        self.info.pushes = resp3;
        // this comes first, because the user may have permissions in this database only
        if config.database != 0 {
            let database = config.database.to_string();
            let select: [&[u8]; 2] = [b"SELECT", database.as_bytes()];
            self.ask(out, HandshakeStep::Select, &select);
        }
        self.ask(out, HandshakeStep::InfoServer, &[b"INFO", b"server"]);
        self.ask(out, HandshakeStep::InfoMemory, &[b"INFO", b"memory"]);
        let kill: [&[u8]; 4] = [b"CLIENT", b"KILL", b"ID", NO_CLIENT];
        self.ask(out, HandshakeStep::TryKill, &kill);
        // `INFO` may be forbidden, and has no time on Redis 6.0. Deadlines and the restart check need the clock from the start.
        self.ask(out, HandshakeStep::Time, &[b"TIME"]);
        for script in script::PRELOADED {
            let command: [&[u8]; 3] = [b"SCRIPT", b"LOAD", script.text.as_bytes()];
            self.ask(out, HandshakeStep::Optional, &command);
        }
        // The next commands block while the server pauses writes. If Valkey 9.1 has read only part of a later command by then, it
        // stops answering (valkey #4531). So the long scripts come first.
        self.ask(out, HandshakeStep::Scripts, &[b"EVALSHA", NO_SCRIPT, b"0"]);
        // `XX`: as there is no such member, nothing is written
        let zadd: [&[u8]; 7] = [b"ZADD", COUNTERS, b"XX", b"GT", b"CH", b"0", b"-"];
        self.ask(out, HandshakeStep::TryZadd, &zadd);
        if let Some(replication) = self.needs.replication {
            let words = replication.trial();
            self.ask(out, HandshakeStep::Replicas, words);
        }
        if self.needs.cluster {
            self.ask(out, HandshakeStep::Slots, &slots_reply::COMMAND);
        }
        if !resp3 {
            self.ask(out, HandshakeStep::ClientId, &[b"CLIENT", b"ID"]);
            if let Some(name) = &config.client_name {
                let command: [&[u8]; 3] = [b"CLIENT", b"SETNAME", name.as_bytes()];
                self.ask(out, HandshakeStep::Optional, &command);
            }
        }
    }

    /// Ends the previous connection to this server. Skips this after a restart, because another connection may have the id now.
    /// Returns true if it has written a command.
    fn kill_old(&mut self, previous: &[Identity], out: &mut BytesMut) -> bool {
        let is_here = |old: &&Identity| old.run_id.is_some() && old.run_id == self.info.run_id;
        let Some(id) = previous.iter().find(is_here).and_then(|it| it.client_id) else {
            return false;
        };
        let id = id.to_string();
        let command: [&[u8]; 4] = [b"CLIENT", b"KILL", b"ID", id.as_bytes()];
        self.ask(out, HandshakeStep::KillOld, &command);
        true
    }

    /// Call this when the handshake is complete. Adds this connection to those that a later handshake may have to end.
    pub(crate) fn remember(&self, connections: &mut Vec<Identity>) {
        let (client_id, run_id) = (self.client_id, self.info.run_id);
        connections.retain(|old| old.run_id != run_id);
        connections.insert(0, Identity { client_id, run_id });
        connections.truncate(REMEMBERED_SERVERS);
    }

    fn ask(&mut self, out: &mut BytesMut, step: HandshakeStep, command: &[&[u8]]) {
        encode::command(out, command);
        self.steps.push_back(step);
    }
}

/// The id of a connection that does not exist. The answer shows whether this user may end connections.
const NO_CLIENT: &[u8] = b"9223372036854775807";

/// The digest of a script that does not exist.
const NO_SCRIPT: &[u8] = b"0000000000000000000000000000000000000000";

/// Whether the server refused `HELLO 3` because it lacks or forbids the command or RESP3, and not because of our credentials.
/// Before a login, Valkey answers `NOAUTH` to any command that it does not know. If credentials came with `HELLO`, the answer
/// can't mean anything else.
fn speaks_resp2_only(error: &ServerError, config: &NodeConfig) -> bool {
    let text = error.message();
    if text.starts_with("NOAUTH") && config.credentials.is_some() {
        return true;
    }
    // this answers the line that HAProxy puts first with `send-proxy`, and not `HELLO`
    if text.contains("PROXY") {
        return false;
    }
    error.lacks_command() || text.starts_with("NOPROTO") || text.starts_with("NOPERM")
}
