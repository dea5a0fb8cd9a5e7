//! A lock node inside your own process, for tests and demonstrations.
//!
//! It serves everything that a lock client needs from a Redis server, with the replies and errors of Redis 7.0, over RESP2
//! and RESP3. That is the handshake (`HELLO`, `AUTH`, `CLIENT`, `SELECT`, `INFO`), the scripts of `quorlock-core` (`EVAL`,
//! `EVALSHA`, `SCRIPT`), and a few commands for tests that look at the keys. It runs no other scripts, and has neither a
//! disk nor real replicas.
//!
//! ```text
//!   Server          MemoryNode         your own loop
//!   loopback port   clock you set      sockets of any kind
//!        └──────────────┼──────────────────┘
//!                     Node               bytes in, bytes out, time as an argument
//! ```
//!
//! * [`Node`] is the state machine. It has no sockets, no threads and no clock.
//! * [`MemoryNode`] serves it in memory, with a clock that the test sets.
//! * [`Server`] serves it on a loopback port, for any Redis client.
//!
//! For programs with their own loop around [`quorlock_core::CoreClient`]:
//! * [`Sockets`] are sockets in memory. Their clock jumps, so tests do not wait.
//! * [`try_loop`] finds the usual mistakes in such a loop.
//!
//! # What differs from a real server
//! * An expired key is removed only when a command uses it or its memory is needed. `DBSIZE` does not count such keys.
//! * A request must be an array of bulk strings, and every line must end with CR LF. Inline commands are a protocol error.
//! * `INFO` has only a few of the usual fields. It adds `quorlock_embedded_version` and `quorlock_first_incarnation`, see
//!   [`ServerConfig::first_incarnation`].
//! * `SUBSCRIBE` needs RESP3. A subscriber that changes to RESP2 may still send all commands.
//! * `KEYS` refuses a pattern if its length times the total length of the keys exceeds 2^30.
//! * Most commands that locks do not need are missing, such as `EXPIRE`, `MGET` and the subcommand `HELP`. There is no `SCAN` either,
//!   so `quorlock list` does not work.
//! * A key is a string or a sorted set. To test a lock whose key has a wrong type, create the key with `ZADD`.
//! * `ZADD` has no `NX`, `LT` or `INCR`, and its scores are integers without leading zeros.
//! * Scripts call fewer commands than the Lua scripts. So they still work if, for example, `TIME` is
//!   [forbidden](ServerConfig::forbidden).
//! * `WAIT` waits only for the writes of its own connection, as in later versions. Redis 7.0 also waits for those of others.
//! * A message to the connection that publishes it comes after the reply to `PUBLISH`, as from later versions. Redis 7.0 sends it
//!   before.
//! * `WAIT` answers at once if it asks for more replicas than the node has. It can block only after
//!   [`let_replicas_lag`](Node::let_replicas_lag).
//! * A node of a cluster learns the owners of the slots from its caller, by [`set_cluster`](Node::set_cluster).
//!   `PUBLISH` does not reach the other nodes.
//! * `CLIENT KILL` finds connections only by their ids, and the only user is `default`.
//! * A script or a `ZADD` may get `OOM` after its first write. So on a full node, a failed acquire may leave some of its keys.
//! * There is no `WAITAOF`, so a client can't use [`Replication::fsync`](quorlock_core::Replication::fsync).
//! * A [`Server`] reads no requests while the socket of its client is full. So a client that sends megabytes must read meanwhile.
//! * The default [`ServerLimits`] are lower than those of a server.

mod command;
mod config;
mod dispatch;
mod memory;
mod node;
mod script;
mod server;
mod store;
mod time;
mod topology;
mod trial;
mod wire;

pub use config::{Incarnation, ServerConfig, ServerLimits};
pub use dispatch::Progress;
pub use memory::{CallError, MemoryConnection, MemoryNode, SocketEvent, Sockets};
pub use node::{ConnectionId, KeyValue, Node, Snapshot, StoredKeys, TooManyConnections};
pub use server::Server;
pub use time::ServerTime;
pub use topology::{ClusterView, Offset};
pub use trial::{Mistake, Trial, try_loop};
