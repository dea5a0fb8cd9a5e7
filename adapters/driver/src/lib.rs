//! Runs [`quorlock_core`] on any async runtime. Use it through an adapter, `quorlock-tokio` or `quorlock-smol`: these implement
//! [`Runtime`] and re-export everything here.
//!
//! One task for each client moves bytes and waits for timers. Your tasks use handles and guards:
//!
//! ```text
//!   your tasks: Client, Request, Guard
//!        │ requests                ▲ what became of them
//!        ▼ (mailbox.rs)            │
//!   ClientState: quorlock_core::CoreClient and a state for each lock, in a mutex
//!        ▲ bytes from the nodes    │ bytes for the nodes, when to wake up
//!        │                         ▼
//!   the client's task (task.rs) ── a Transport for each node ── Runtime: sockets and timers
//! ```
//!
//! Promises:
//! - Dropping the future of an acquisition cancels it, and dropping a [`Guard`] releases its lock. Both can block briefly: see
//!   [`Guard`]. Neither leaves a key on a node that can be reached, unless the client's runtime was dropped before, or the
//!   process ends before that node has answered.
//! - [`Guard::lost`] is ready before the validity of the lock ends, even if the network, the servers or the client's task
//!   stand still. But with tokio, nothing must block the thread of the client's runtime: see [`LostFuture`].
//! - Every future ends, even if its runtime is dropped.

mod address;
mod builder;
mod client;
mod clock;
mod connection;
mod error;
mod events;
mod guard;
mod job;
mod lock_state;
mod log;
mod mailbox;
mod name_watch;
mod node_url;
mod nodes;
mod request;
mod runtime;
mod shared;
mod target;
mod task;
mod ticket;
#[cfg(feature = "tls-no-provider")]
mod tls;
mod watched;

#[cfg(not(feature = "tls-no-provider"))]
mod tls {
    /// The settings for TLS. This type has no values, because the feature `tls` is off.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Tls {}
}

pub use bytes::Bytes;
pub use quorlock_core::{
    Backoff, CommandError, ConfigError, Credentials, Drift, ErrorKind, Fairness, Fencing,
    FencingToken, Keys, KeysError, Limits, Owner, Problem, Quarantine, QuarantineCause, Quorum,
    Replication, RequestError, RestartCheck, ServerError, StoredLock, Timing, Ttl, TtlError,
    event::{Holder, NodeVerdict, Verdict, Warning},
};

pub use crate::address::Address;
pub use crate::builder::Builder;
pub use crate::client::{Client, CloseReport, LockStatus, NodeWatch};
pub use crate::connection::Login;
pub use crate::error::{AcquireError, BuildError, Lost, LostCause, Refusal, RunError, SeedFault};
pub use crate::events::{ClientEvent, Events, LockEvent, Metrics};
pub use crate::guard::{ExtendError, ExtendFailure, Extension, Grant, Guard, LostFuture, Release};
pub use crate::job::{Job, JobRun, JobTurn, Term};
pub use crate::node_url::{NodeUrl, UrlError, UrlFault};
pub use crate::nodes::{NodeNames, NodeStatus, NotReady};
pub use crate::request::Request;
pub use crate::runtime::{Runtime, Stream, Task, Timer};
pub use crate::target::{Sentinels, Target};
pub use crate::ticket::{DetachError, Ticket, TicketError};
pub use crate::tls::Tls;
#[cfg(feature = "tls-no-provider")]
pub use crate::tls::TlsError;
