//! The Lua scripts that nodes run, with their digests.
//!
//! Each script is a file in this directory. Its first lines describe the keys, the arguments and the answers. You can run it with
//! `redis-cli --eval`. The scripts that grant a lock need the text of `claim.lua` before their own.

/// A script: its text for `EVAL` and `SCRIPT LOAD`, and its SHA-1 digest for `EVALSHA`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Script {
    /// The digest, as 40 lowercase hexadecimal digits.
    pub sha: &'static str,
    /// The Lua source, without comments and indentation.
    pub text: &'static str,
}

/// The code in these files.
macro_rules! lua {
    ($($file:literal),+) => {{
        const SOURCE: &str = concat!($(include_str!($file)),+);
        const CODE: &([u8; SOURCE.len()], usize) = &strip(SOURCE.as_bytes());
        match str::from_utf8(CODE.0.split_at(CODE.1).0) {
            Ok(text) => text,
            Err(_) => panic!("only whole characters are removed"),
        }
    }};
}

/// Removes indentation, empty lines and comment lines. Returns the rest, and its length. Then the scripts of a handshake fit into
/// the ten packets that TCP sends before it waits for an answer (RFC 6928).
#[allow(clippy::indexing_slicing, reason = "this runs only at compile time")]
const fn strip<const N: usize>(mut source: &[u8]) -> ([u8; N], usize) {
    let (mut code, mut length) = ([0; N], 0);
    while let line @ [_, ..] = source.trim_ascii_start() {
        let is_comment = matches!(line, [b'-', b'-', ..]);
        source = line;
        while let [byte, rest @ ..] = source {
            source = rest;
            if !is_comment {
                code[length] = *byte;
                length += 1;
            }
            if *byte == b'\n' {
                break;
            }
        }
    }
    (code, length)
}

/// Takes locks that are free, all of them or none.
pub const ACQUIRE: Script = Script {
    sha: "d5ae9a6d39dc0493f53bf5234741d2bcb5244e39",
    text: lua!("claim.lua", "acquire.lua"),
};

/// Takes a lock that is free, unless an earlier waiter is in its queue.
pub const ACQUIRE_FAIR: Script = Script {
    sha: "f5ec34547dd847d0d1efa8910e90e9e8caa6aa5d",
    text: lua!("claim.lua", "acquire_fair.lua"),
};

/// Lets a node vote if it has lost no keys.
pub const ARM: Script = Script {
    sha: "8157e4e14fca4aa3ff0cb0e22b04e3173f2e12be",
    text: lua!("arm.lua"),
};

/// Renews the leases of locks, all of them or none.
pub const EXTEND: Script = Script {
    sha: "77f2c724f73823db904147aa8d40ddd4365cacd1",
    text: lua!("extend.lua"),
};

/// Releases a lock of one owner and takes it for another one, in one step.
pub const HANDOVER: Script = Script {
    sha: "a0075539e14014efb537491d454c1d561a0bfd97",
    text: lua!("claim.lua", "handover.lua"),
};

/// Reads the owner of a lock.
pub const INSPECT: Script = Script {
    sha: "1e905151ed9448e9a02ba4beec6cea3d1b9344da",
    text: lua!("inspect.lua"),
};

/// Releases locks, which may belong to several owners.
pub const RELEASE: Script = Script {
    sha: "f6acfe812ef7d3a0e4105205c04075570612708f",
    text: lua!("release.lua"),
};

/// Releases a lock with a queue.
pub const RELEASE_FAIR: Script = Script {
    sha: "6cbde5ef3f87e295d29152c8713ac0d2086e2365",
    text: lua!("release_fair.lua"),
};

/// All scripts. The rare ones come last.
pub const ALL: [Script; 8] = [
    ACQUIRE,
    ACQUIRE_FAIR,
    ARM,
    EXTEND,
    HANDOVER,
    RELEASE,
    RELEASE_FAIR,
    INSPECT,
];

/// The scripts that a client loads on each new connection. For the rare ones, it sends the text with each call.
pub const PRELOADED: &[Script] = ALL.split_at(ALL.len() - RARE).0;

/// The number of rare scripts.
const RARE: usize = 1;

#[cfg(test)]
mod tests {
    use super::*;
    use sha1::{Digest, Sha1};

    #[test]
    fn digests_are_those_of_the_texts() {
        for script in ALL {
            let digest = bytes::Bytes::from_owner(Sha1::digest(script.text));
            let hex = alloc::format!("{digest:x}");
            assert_eq!(hex, script.sha, "{}", script.text);
        }
    }
}
