//! The reply to `CLUSTER SLOTS`: which primary has which slots.
//!
//! The client uses `CLUSTER SLOTS` instead of the newer `CLUSTER SHARDS`. All versions since 3.0 have it, it looks the same in
//! both protocols, and the first node of a range is the primary.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorlock_resp::Value;

use crate::cluster::endpoint::Endpoint;
use crate::cluster::slots::HashSlot;
use crate::wire::reply::{array, integer};

/// The words of the command.
pub(crate) const COMMAND: [&[u8]; 2] = [b"CLUSTER", b"SLOTS"];

/// A range of slots, and the primary that has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotRange {
    pub(crate) first: HashSlot,
    /// The last slot, inclusive.
    pub(crate) last: HashSlot,
    /// `None` if the node has lost its address, or announces no host and has the port of another such primary.
    pub(crate) primary: Option<Endpoint>,
}

/// What a node knows of its cluster. Empty if it knows no slots.
#[derive(Debug, Default)]
pub(crate) struct SlotsReply {
    /// At most 16,384 ranges. They may overlap.
    pub(crate) ranges: Vec<SlotRange>,
    /// The ids of all primaries and replicas.
    pub(crate) ids: BTreeSet<Vec<u8>>,
}

/// Reads the reply of a node that was reached at `asked`; `None` if it makes no sense. Each entry is `[first, last, primary,
/// replica..]`.
pub(crate) fn read(reply: Value<'_>, asked: &Endpoint) -> Option<SlotsReply> {
    let mut found = SlotsReply::default();
    let mut ranges = Vec::new();
    // Primaries that announce no host all seem to be on the host that was asked. Their ids show whether they differ.
    let mut hostless: BTreeMap<u16, BTreeSet<&[u8]>> = BTreeMap::new();
    let mut addresses = BTreeSet::new();
    for entry in array(reply)?.take(usize::from(HashSlot::COUNT)) {
        let mut parts = array(entry)?;
        let first = slot(parts.next()?)?;
        let last = slot(parts.next()?).filter(|last| first <= *last)?;
        let primary = node(parts.next()?)?;
        if Endpoint::is_no_host(primary.host) {
            hostless.entry(primary.port).or_default().insert(primary.id);
        }
        ranges.push((first, last, primary));
        for node in parts.filter_map(node).chain([primary]) {
            found.ids.insert(node.id.into());
            addresses.extend(node.ip);
        }
    }
    for (first, last, Announced { host, port, ip, .. }) in ranges {
        let is_shared = Endpoint::is_no_host(host) && hostless.get(&port)?.len() > 1;
        let primary = match ip {
            // the cluster has several hosts, so this primary need not be on the one that was asked
            Some(ip) if host == "?" && addresses.len() > 1 => Endpoint::checked(ip, port),
            _ => Endpoint::told(host, port, asked).filter(|_| !is_shared),
        };
        found.ranges.push(SlotRange {
            first,
            last,
            primary,
        });
    }
    Some(found)
}

/// A node in the reply.
#[derive(Clone, Copy)]
struct Announced<'a> {
    /// `?` if the cluster prefers host names, and the node has none.
    host: &'a str,
    port: u16,
    id: &'a [u8],
    ip: Option<&'a str>,
}

/// Reads `[host, port, id, details]`. A missing host or id is empty.
fn node(entry: Value<'_>) -> Option<Announced<'_>> {
    let mut parts = array(entry)?;
    let host = parts.next()?;
    let host = if let Value::Bulk(host) = host {
        core::str::from_utf8(host).ok()?
    } else {
        // `cluster-preferred-endpoint-type unknown-endpoint`
        (host == Value::Null).then_some("")?
    };
    let port = u16::try_from(integer(parts.next()?)?).ok()?;
    let (id, details) = (parts.next(), parts.next());
    let id = id.and_then(|it| it.as_bytes()).unwrap_or_default();
    let ip = details.and_then(|it| it.as_pairs()?.get("ip")?.as_str());
    Some(Announced { host, port, id, ip })
}

fn slot(value: Value<'_>) -> Option<HashSlot> {
    HashSlot::new(u16::try_from(integer(value)?).ok()?)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use alloc::format;
    use alloc::string::String;

    use quorlock_resp::{DecodeLimits, Decoder};

    use super::*;

    /// Reads a reply, and returns each range as `first-last=primary`.
    fn words(reply: &str) -> Vec<String> {
        let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
        let reply = reply.replace(' ', "\r\n") + "\r\n";
        let reply = decoder.decode(reply.as_bytes()).unwrap().unwrap();
        let reply = read(reply.value(), &Endpoint::new("seed", 7_000));
        let word = |it: &SlotRange| {
            let (first, last) = (it.first.number(), it.last.number());
            let primary = it.primary.as_ref().map(|it| format!("{it}"));
            format!("{first}-{last}={}", primary.unwrap_or_default())
        };
        let words = reply.map(|it| it.ranges.iter().map(word).collect());
        words.unwrap_or_else(|| alloc::vec!["no map".into()])
    }

    #[test]
    fn primaries_come_first() {
        let replicated = "*2 *4 :0 :8191 *4 $3 a.b :1 $2 id *0 *4 $3 c.d :2 $2 id *0 \
             *3 :8192 :16383 *3 $3 ::1 :3 $2 id";
        let expected = ["0-8191=a.b:1", "8192-16383=[::1]:3"];
        assert_eq!(words(replicated), expected);
        assert_eq!(words("*0"), [""; 0]);
    }

    #[test]
    fn a_node_without_a_name_is_the_one_that_was_asked() {
        for host in ["$0 ", "$1 ?", "$-1", "_"] {
            let reply = format!("*1 *3 :5 :5 *3 {host} :9 $2 id");
            assert_eq!(words(&reply), ["5-5=seed:9"], "{host}");
        }
    }

    /// No node has a `cluster-announce-hostname`. If the cluster has only one host, its IP address may be behind a NAT.
    #[test]
    fn a_primary_with_an_unknown_name_is_at_its_ip_address_if_there_are_several_hosts() {
        let first = "*4 $1 ? :9 $1 a *2 $2 ip $3 ::1";
        for (ip, found) in [("::1", "5-5=seed:9"), ("::2", "5-5=[::1]:9")] {
            let other = format!("*4 $1 ? :8 $1 b %2 $1 x $1 y $2 ip $3 {ip}");
            let with_primary = format!("*2 *3 :5 :5 {first} *3 :6 :6 {other}");
            let with_replica = format!("*1 *4 :5 :5 {first} {other}");
            for reply in [with_primary, with_replica] {
                assert_eq!(words(&reply).first().unwrap(), found, "{reply}");
            }
        }
    }

    #[test]
    fn a_host_name_has_at_most_255_bytes() {
        let reply = format!("*1 *3 :5 :5 *3 $256 {} :9 $2 id", "h".repeat(256));
        assert_eq!(words(&reply), ["5-5="]);
        let host = "h".repeat(255);
        let reply = format!("*1 *3 :5 :5 *3 $255 {host} :9 $2 id");
        assert_eq!(words(&reply), [format!("5-5={host}:9")]);
    }

    #[test]
    fn primaries_without_a_host_can_not_share_a_port() {
        let reply = "*4 *3 :0 :0 *3 _ :1 $1 a *3 :1 :1 *3 _ :1 $1 b \
             *3 :2 :2 *3 _ :2 $1 c *3 :3 :3 *3 _ :2 $1 c";
        assert_eq!(words(reply), ["0-0=", "1-1=", "2-2=seed:2", "3-3=seed:2"]);
        let proxy = "*2 *3 :0 :0 *3 $4 seed :1 $1 a *3 :1 :1 *3 $4 seed :1 $1 b";
        assert_eq!(words(proxy), ["0-0=seed:1", "1-1=seed:1"]);
    }

    #[test]
    fn what_cannot_be_is_no_map() {
        for reply in [
            ":1",
            "*1 :1",
            "~1 *3 :0 :5 *3 $1 a :1 $2 id",
            "*1 ~3 :0 :5 *3 $1 a :1 $2 id",
            "*1 *3 :0 :5 ~3 $1 a :1 $2 id",
            "*1 *3 :0 :5 *3 (7 :1 $2 id",
            "*1 *2 :0 :1",
            "*1 *3 :0 :16384 *3 $1 a :1 $2 id",
            "*1 *3 :-1 :5 *3 $1 a :1 $2 id",
            "*1 *3 :6 :5 *3 $1 a :1 $2 id",
            "*1 *3 :0 :5 *3 $1 a :65536 $2 id",
            "*1 *3 :0 :5 *3 $1 \u{7f} +x $2 id",
            "*1 *3 :0 :5 $1 a",
            "*2 *3 :0 :5 *3 $1 a :1 $2 id *0",
        ] {
            assert_eq!(words(reply), ["no map"], "{reply}");
        }
    }

    #[test]
    fn ten_thousand_shards_are_read() {
        let entry = |slot| format!("*3 :{slot} :{slot} *3 $1 a :{} $2 id", slot + 1);
        let entries: Vec<_> = (0..10_000).map(entry).collect();
        let reply = format!("*10000 {}", entries.join(" "));
        assert_eq!(words(&reply).len(), 10_000);
    }
}
