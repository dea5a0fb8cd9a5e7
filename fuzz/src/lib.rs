//! The checks of the fuzz targets. Each public module except `tree` is one target: `check` takes the bytes of the fuzzer, and
//! panics on a finding. The programs in `fuzz_targets/` call it, and so does the replay in `tests/`.

pub mod chunks;
pub mod clients;
pub mod decode;
pub mod differential;
pub mod limits;
mod locks;
pub mod machine;
pub mod node;
pub mod roundtrip;
pub mod session;
pub mod tree;

/// The client id of every target. It looks random.
const CLIENT_ID: quorlock_core::ClientId =
    quorlock_core::ClientId::from_random(*b"drawn by a child");

/// A node executes a command at most this long after it was sent. The client gives up on a release after a minute.
const LATEST: core::time::Duration = core::time::Duration::from_secs(45);
