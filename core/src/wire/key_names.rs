//! The names of the keys and channels that quorlock uses besides the key of a lock.
//!
//! The names of queues and channels start with the key of the lock. So a user with permissions for a prefix has them for these
//! names as well. The counters of fencing tokens have a name of their own, [`COUNTERS`]. In a cluster, all names that belong to a
//! key are in its hash slot.

use bytes::BytesMut;
use quorlock_resp::encode;

use crate::cluster::slots::{HashSlot, ending_for_slot, hash_tag};
use crate::keys::crc16;
use crate::owner::hex;

/// The sorted set with the highest fencing tokens that a node has granted: one member for each [`counter`]. In a cluster there is
/// a set for each hash slot, with a longer name.
pub const COUNTERS: &[u8] = b"quorlock:tokens";

/// The waiters for a lock, if [`Fairness::Queue`](crate::Fairness) is used.
pub(crate) const QUEUE: &[u8] = b":quorlock-queue";

/// The channel on which a node reports that a lock is free.
pub(crate) const CHANNEL: &[u8] = b":quorlock-free";

/// The encoded `ZADD` that gives [`COUNTERS`] a member that is no counter. A server stores a sorted set of up to 128 short members
/// as a plain list, in which `ZADD` takes up to five times as long. A member of more than 64 bytes prevents that
/// (`zset-max-listpack-value`).
pub(crate) const PADDING: &[u8] = b"*4\r\n$4\r\nZADD\r\n$15\r\nquorlock:tokens\r\n$1\r\n0\r\n\
    $78\r\nthis member is long, so that the server does not store the set as a plain list\r\n";

/// The name of the counter for `key`: four hexadecimal digits. Several keys share a counter.
#[must_use]
pub fn counter(key: &[u8]) -> [u8; 4] {
    let [_, _, _, _, digits @ ..] = hex(u32::from(crc16(0, key)).to_be_bytes());
    digits
}

/// Appends the name of the set with the counter of `key`, as a bulk string.
pub(crate) fn encode_counters(out: &mut BytesMut, key: &[u8], is_cluster: bool) {
    if is_cluster {
        let ending = ending_for_slot(HashSlot::of(key), &[COUNTERS]);
        encode::bulk_of(out, &[COUNTERS, &ending]);
    } else {
        encode::bulk(out, COUNTERS);
    }
}

/// Appends a name that belongs to `key`, as a bulk string. `suffix` is the purpose of the name.
pub(crate) fn encode_name(out: &mut BytesMut, key: &[u8], suffix: &[u8]) {
    encode::bulk_of(out, &name_parts(key, suffix, &mut [0; 4]));
}

/// The parts of a name that belongs to `key`:
///
/// | key | | name |
/// |---|---|---|
/// | `a{b}` | has a hash tag | `a{b}:quorlock-queue` |
/// | `job` | has none | `job:quorlock-queue:{job}` |
/// | `a{b` | has a brace that makes no hash tag, and no tag can follow | `a{b:quorlock-queue:2NX` |
///
/// `ending` is room for the four bytes of the last form.
fn name_parts<'a>(key: &'a [u8], suffix: &'a [u8], ending: &'a mut [u8; 4]) -> [&'a [u8]; 5] {
    if !has_brace(key) {
        [key, suffix, b":{", key, b"}"]
    } else if hash_tag(key).is_some() {
        [key, suffix, b"", b"", b""]
    } else {
        *ending = ending_for_slot(HashSlot::of(key), &[key, suffix]);
        [key, suffix, ending, b"", b""]
    }
}

/// Whether a key has a brace. For a key without one, `release.lua` can work out the name of the channel itself.
pub(crate) fn has_brace(key: &[u8]) -> bool {
    key.iter().any(|byte| matches!(byte, b'{' | b'}'))
}

/// The key that a channel belongs to; `None` if it is not one of our channels.
pub(crate) fn key_of_channel(channel: &[u8]) -> Option<&[u8]> {
    // a name has one of three forms: after the key and the suffix comes `:{key}`, nothing, or four bytes
    let twice = channel.len().checked_sub(CHANNEL.len() + 3);
    let bare = channel.len().checked_sub(CHANNEL.len());
    let with_ending = channel.len().checked_sub(CHANNEL.len() + 4);
    let lengths = [twice.map(|twice| twice / 2), bare, with_ending];
    lengths.into_iter().flatten().find_map(|length| {
        let key = channel.get(..length)?;
        let mut ending = [0; 4];
        let mut rest = channel;
        for part in name_parts(key, CHANNEL, &mut ending) {
            rest = rest.strip_prefix(part)?;
        }
        rest.is_empty().then_some(key)
    })
}

/// Whether quorlock uses this name for something other than a lock.
pub(crate) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(b"quorlock:") || key.windows(QUEUE.len()).any(|part| part == QUEUE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn bulk(encode: impl Fn(&mut BytesMut)) -> Vec<u8> {
        let mut out = BytesMut::new();
        encode(&mut out);
        let text = out.splitn(2, |byte| *byte == b'\n').nth(1);
        let text = text.and_then(|text| text.strip_suffix(b"\r\n"));
        text.map_or_default(<[u8]>::to_vec)
    }

    #[test]
    fn every_name_is_in_the_slot_of_its_key() {
        let mut keys = alloc::vec![Vec::new()];
        for length in 1..=6 {
            keys = keys
                .iter()
                .flat_map(|key: &Vec<u8>| b"{}a\xff".map(|byte| [key.as_slice(), &[byte]].concat()))
                .collect();
            assert_eq!(keys.len(), 4_usize.pow(length));
            for key in &keys {
                let queue = bulk(|out| encode_name(out, key, QUEUE));
                let counters = bulk(|out| encode_counters(out, key, true));
                for name in [&queue, &counters] {
                    let slot = HashSlot::of(name);
                    assert_eq!(slot, HashSlot::of(key), "{}", name.escape_ascii());
                    assert!(is_reserved(name));
                }
                assert!(queue.starts_with(key) && counters.starts_with(COUNTERS));
            }
        }
    }

    #[test]
    fn a_queue_shares_the_hash_tag_of_its_lock() {
        for (key, queue) in [
            ("job", "job:quorlock-queue:{job}"),
            ("a{b}c", "a{b}c:quorlock-queue"),
            ("a{b", "a{b:quorlock-queue:2NX"),
        ] {
            let name = bulk(|out| encode_name(out, key.as_bytes(), QUEUE));
            assert_eq!(name, queue.as_bytes(), "{}", name.escape_ascii());
            assert!(!is_reserved(key.as_bytes()));
            assert!(!is_reserved(&key.as_bytes().repeat(50)));
        }
    }

    #[test]
    fn a_single_server_has_its_counters_in_one_set() {
        let name = bulk(|out| encode_counters(out, b"job", false));
        assert_eq!(name, COUNTERS);
        assert_eq!(
            &counter(b"123456789"),
            b"31c3",
            "the check value of CRC-16/XMODEM"
        );
    }

    #[test]
    fn a_channel_names_its_key() {
        for key in [
            b"job".as_slice(),
            b"a{b}c",
            b"a{}c",
            b"",
            b"\0:{x",
            b"{",
            b"}{",
            b"a}",
        ] {
            let channel = name_parts(key, CHANNEL, &mut [0; 4]).concat();
            assert!(channel.starts_with(key));
            let name = channel.escape_ascii();
            assert_eq!(key_of_channel(&channel), Some(key), "{name}");
        }
        for other in [
            b"job".as_slice(),
            b"",
            b"job:quorlock-free",
            b"job:quorlock-free:{jab}",
        ] {
            assert_eq!(key_of_channel(other), None, "{}", other.escape_ascii());
        }
    }

    /// If two versions stored the counters under different names, tokens could fall. Several names have the slot of this key, and
    /// all versions must choose the same one.
    #[test]
    fn the_counters_of_a_slot_keep_their_name() {
        assert_eq!(
            bulk(|out| encode_counters(out, b"job-0", true)),
            b"quorlock:tokens:B3f"
        );
    }
}
