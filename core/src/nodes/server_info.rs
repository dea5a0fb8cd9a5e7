//! What a server reports about itself at the start of a connection, read from `INFO`.

use core::fmt;
use core::str::FromStr;
use core::time::Duration;

use crate::time::Instant;
use crate::wire::server_error::ServerError;

/// One incarnation of a server: 40 characters that change each time its process starts.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct RunId([u8; 40]);

impl RunId {
    /// A run id, as `INFO` shows it: 40 letters and digits.
    #[must_use]
    pub fn new(text: &[u8]) -> Option<Self> {
        let id: [u8; 40] = text.try_into().ok()?;
        id.iter().all(u8::is_ascii_alphanumeric).then_some(Self(id))
    }

    /// The run id as text.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RunId({})", self.0.escape_ascii())
    }
}

/// A reading of a server's clock: it showed `server_us` at some time between `asked` and `heard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClockSample {
    /// When the command was sent.
    pub asked: Instant,
    /// When the answer arrived.
    pub heard: Instant,
    /// The time of the server, in microseconds since 1970.
    pub server_us: u64,
}

/// What the client knows about a server, for the time of one connection. Do not keep it for the next connection, which may reach
/// another incarnation of the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that do not depend on each other"
)]
pub struct ServerInfo {
    /// The error of the server, if this user may not raise the counters of fencing tokens.
    pub cannot_count: Option<ServerError>,
    /// The error of the server, if it runs no scripts for this user. Then the node can't be used.
    pub cannot_run_scripts: Option<ServerError>,
    /// The error of the server, if [`Replication`](crate::Replication) is on and this user can't wait for replicas.
    pub cannot_wait: Option<ServerError>,
    /// Whether this user can end its earlier connections (`CLIENT KILL`, and `INFO` for the run id). If not, an acquire carries a
    /// deadline by the clock of the server.
    pub can_kill: bool,
    /// Whether the server can raise a score without ever lowering it (`ZADD .. GT`, since Redis 6.2). Then a free lock can be
    /// taken without a script.
    pub can_raise_scores: bool,
    /// The server's clock at the start of the connection.
    pub clock: Option<ClockSample>,
    /// Whether the server's clock was set back to before its start. Then the [`uptime`](Self::uptime) is less than a second.
    pub clock_was_set_back: bool,
    /// Whether the server reports that no earlier incarnation of it can have granted a lock, as `quorlock-embedded` does. Then it
    /// passes [`RestartCheck::Uptime`](crate::RestartCheck::Uptime) at once.
    pub first_incarnation: bool,
    /// Whether the server belongs to a cluster, so that all keys of a command must be in one hash slot.
    pub in_cluster: bool,
    /// Whether the server may stop reading a pipeline after one of its commands has blocked, until more bytes arrive. Valkey 9 does
    /// that (valkey #4531). So if its answers are late, send it a `PING` now and then.
    pub needs_nudges: bool,
    /// Whether the server can send messages at any time, as RESP3 allows.
    pub pushes: bool,
    /// The error of the server, if it refuses `INFO`. Then the run id and the uptime are unknown.
    pub cannot_read_info: Option<ServerError>,
    /// The incarnation of the server.
    pub run_id: Option<RunId>,
    /// The time from the start of the second in which the server was started to the start of this connection. If the server does
    /// not report its time, this may be up to a second too short.
    pub uptime: Option<Duration>,
}

impl ServerInfo {
    /// Reads the reply to `INFO server`.
    pub(crate) fn read(&mut self, info: &[u8], asked: Instant, heard: Instant) {
        self.run_id = field(info, b"run_id").and_then(RunId::new);
        let server_us: Option<u64> = number(info, b"server_time_usec");
        let seconds: Option<i64> = number(info, b"uptime_in_seconds");
        self.uptime = seconds.map(|it| uptime(it, server_us.unwrap_or(0)));
        self.clock_was_set_back = seconds.is_some_and(i64::is_negative);
        // Valkey calls this field `server_mode`
        let mode = field(info, b"redis_mode").or_else(|| field(info, b"server_mode"));
        self.in_cluster = mode == Some(b"cluster");
        self.note_valkey_version(field(info, b"valkey_version"));
        self.first_incarnation = field(info, b"quorlock_first_incarnation") == Some(b"1");
        self.set_clock(server_us, asked, heard);
    }

    /// Notes the version of a Valkey server. `HELLO` names it first, unless the server is set to call itself Redis.
    pub(crate) fn note_valkey_version(&mut self, version: Option<&[u8]>) {
        self.needs_nudges |= version.is_some_and(|it| it.starts_with(b"9."));
    }

    /// Notes the time of the server in microseconds, if it has told one.
    pub(crate) fn set_clock(&mut self, server_us: Option<u64>, asked: Instant, heard: Instant) {
        self.clock = server_us.map(|server_us| ClockSample {
            asked,
            heard,
            server_us,
        });
    }
}

/// The uptime of the server. The server rounds its start time down to a whole second. A clock that was set back can make the
/// uptime negative; then the server counts as just started.
fn uptime(seconds: i64, server_us: u64) -> Duration {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    Duration::from_secs(seconds) + Duration::from_micros(server_us % 1_000_000)
}

/// The policy by which the server evicts keys when its memory is full, from `INFO memory`. `None` if it evicts none.
pub(crate) fn eviction(info: &[u8]) -> Option<&[u8]> {
    // a server that does not report its limit may have one
    let bounded = number(info, b"maxmemory") != Some(0_u64);
    field(info, b"maxmemory_policy").filter(|policy| bounded && *policy != b"noeviction")
}

/// The value of a line `name:value`.
fn field<'a>(info: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    info.split(|byte| *byte == b'\n').find_map(|line| {
        let value = line.strip_prefix(name)?.strip_prefix(b":")?;
        Some(value.trim_suffix(b"\r"))
    })
}

fn number<N: FromStr>(info: &[u8], name: &[u8]) -> Option<N> {
    core::str::from_utf8(field(info, name)?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_id_the_uptime_and_the_clock_are_read_from_info() {
        let info = b"# Server\r\nredis_version:7.0.15\r\n\
            run_id:0123456789012345678901234567890123456789\r\n\
            server_time_usec:1700000000000123\r\nuptime_in_seconds:12\r\n";
        let mut server = ServerInfo::default();
        let (asked, heard) = (
            Instant::since_origin(Duration::from_nanos(1)),
            Instant::since_origin(Duration::from_nanos(2)),
        );
        server.read(info, asked, heard);
        assert_eq!(server.uptime, Some(Duration::from_micros(12_000_123)));
        assert!(server.run_id.is_some() && !server.first_incarnation);
        let server_us = 1_700_000_000_000_123;
        let sample = ClockSample {
            asked,
            heard,
            server_us,
        };
        assert_eq!(server.clock, Some(sample));
        server.read(b"run_id:short\nquorlock_first_incarnation:1", asked, heard);
        assert_eq!((server.run_id, server.first_incarnation), (None, true));
        assert_eq!((server.uptime, server.clock), (None, None));
        server.read(b"uptime_in_seconds:-3\r\n", asked, heard);
        assert_eq!(server.uptime, Some(Duration::ZERO));
        assert!(server.clock_was_set_back);
        server.read(b"uptime_in_seconds:0\r\n", asked, heard);
        assert!(!server.clock_was_set_back);
    }

    #[test]
    fn a_server_evicts_where_memory_is_bounded_and_the_policy_says_so() {
        let table: [(&[u8], Option<&[u8]>); 4] = [
            (b"maxmemory:0\r\nmaxmemory_policy:allkeys-lru\r\n", None),
            (b"maxmemory:9\r\nmaxmemory_policy:noeviction\r\n", None),
            (
                b"maxmemory:9\r\nmaxmemory_policy:volatile-ttl\r\n",
                Some(b"volatile-ttl"),
            ),
            (b"", None),
        ];
        for (info, policy) in table {
            assert_eq!(eviction(info), policy);
        }
    }
}
