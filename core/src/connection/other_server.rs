//! Recognises servers other than Redis and Valkey by their first bytes.

use alloc::boxed::Box;
use alloc::string::String;

/// The most bytes of an unknown server's first line that an error repeats.
const SHOWN: usize = 60;

/// A server that grants no locks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum OtherServer {
    /// A web server, or a load balancer for web servers.
    #[error("an HTTP server answers there: give the port of Redis or Valkey, usually 6379")]
    Http,
    /// A server that does not belong to a cluster, for a client of a cluster. Clients would lock on different servers.
    /// Contains its answer to `CLUSTER SLOTS`.
    #[error(
        "the server refuses CLUSTER SLOTS ({0}): if it does not belong to a Redis Cluster, leave out --cluster and \
         QUORLOCK_CLUSTER, or set `nodes` instead of `cluster`"
    )]
    NoCluster(Box<str>),
    /// Redis Sentinel. It knows where a primary is, and grants no locks itself.
    #[error(
        "Redis Sentinel answers there: write redis+sentinel://HOST:PORT/NAME for the primary \
         that it calls NAME, or rediss+sentinel:// with TLS"
    )]
    Sentinel,
    /// An SSH server.
    #[error("an SSH server answers there: give the port of Redis or Valkey, usually 6379")]
    Ssh,
    /// A server that wants an encrypted connection.
    #[error("the server wants TLS: write rediss:// in its URL, or give a port without TLS")]
    Tls,
    /// Any other server, with the start of its first line.
    #[error(
        "no Redis or Valkey answers there: the server says {0:?}; give the port of Redis or Valkey"
    )]
    Unknown(Box<str>),
    /// A replica that may accept writes (`replica-read-only no`). Its primary would not know its locks.
    #[error("a replica answers there: locks need its primary")]
    Replica,
}

impl OtherServer {
    /// Recognises a server by its first bytes, which are not RESP.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        // perhaps only some of the bytes have arrived yet
        let begins_with = |word: &[u8]| bytes.iter().zip(word).all(|(byte, other)| byte == other);
        if begins_with(b"HTTP/") || begins_with(b"<") {
            Self::Http
        } else if begins_with(b"SSH-") {
            Self::Ssh
        } else if begins_with(&[ALERT, 3]) || begins_with(&[HANDSHAKE, 3]) {
            Self::Tls
        } else {
            let line = bytes.split(|byte| b"\r\n".contains(byte)).next();
            let line = line.unwrap_or_default();
            let shown = line.get(..SHOWN).unwrap_or(line);
            Self::Unknown(String::from_utf8_lossy(shown).into())
        }
    }
}

/// The first byte of TLS records (RFC 8446, section 5.1). The second byte is 3 in all versions.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
