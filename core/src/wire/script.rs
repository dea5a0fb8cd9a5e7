//! The Lua scripts that nodes run, with their digests.
//!
//! Each script is a file in this directory. Its first lines describe the keys, the arguments and the answers. You can run it with
//! `redis-cli --eval`. The scripts that grant a lock need the text of `claim.lua` before their own.

/// A script: its text for `EVAL` and `SCRIPT LOAD`, and its SHA-1 digest for `EVALSHA`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Script {
    /// The digest, as 40 lowercase hexadecimal digits.
    pub sha: &'static str,
    /// The Lua source.
    pub text: &'static str,
}

/// Takes locks that are free, all of them or none.
pub const ACQUIRE: Script = Script {
    sha: "e2fce72eab18227ebca54da4a446d58d0e4c18fe",
    text: concat!(include_str!("claim.lua"), include_str!("acquire.lua")),
};

/// Takes a lock that is free, unless an earlier waiter is in its queue.
pub const ACQUIRE_FAIR: Script = Script {
    sha: "1fcddd9f967719ef5d76cd1e7e47dbcf3ca69032",
    text: concat!(include_str!("claim.lua"), include_str!("acquire_fair.lua")),
};

/// Lets a node vote if it has lost no keys.
pub const ARM: Script = Script {
    sha: "30a8a4384f06b7278bbc6620d0412d55410a1eef",
    text: include_str!("arm.lua"),
};

/// Renews the leases of locks, all of them or none.
pub const EXTEND: Script = Script {
    sha: "4b59bb86f97621edf6da905a5721963b6d610750",
    text: include_str!("extend.lua"),
};

/// Releases a lock of one owner and takes it for another one, in one step.
pub const HANDOVER: Script = Script {
    sha: "02d65f97c9512c8b7736cc26bb826d796455c662",
    text: concat!(include_str!("claim.lua"), include_str!("handover.lua")),
};

/// Reads the owner of a lock.
pub const INSPECT: Script = Script {
    sha: "9ffe87f9b868909a199a9eecc0df8f0563c26423",
    text: include_str!("inspect.lua"),
};

/// Releases locks, which may belong to several owners.
pub const RELEASE: Script = Script {
    sha: "16c7231d5b8fb4754dcaadddc2c649319b2eb178",
    text: include_str!("release.lua"),
};

/// Releases a lock with a queue.
pub const RELEASE_FAIR: Script = Script {
    sha: "404b83d777299bea427a15d35cfcfcbf65eb2f3f",
    text: include_str!("release_fair.lua"),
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
