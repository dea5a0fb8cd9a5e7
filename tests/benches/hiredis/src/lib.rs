//! hiredis for the benchmark: its reader, with and without reply objects, and its command formatter.
//!
//! `pkg-config` must find the library; Debian has it in `libhiredis-dev`. Without it, [`VERSION`] is `None`.

#[cfg(hiredis)]
mod linked;

#[cfg(hiredis)]
pub use linked::{Reader, VERSION, format};
#[cfg(not(hiredis))]
pub use missing::{Reader, VERSION, format};

/// What a reader creates for each reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objects {
    /// A tree of `redisReply`, as in most programs with hiredis.
    Built,
    /// Nothing: hiredis only calls a function with each value. This is the least work that it can do.
    None,
}

#[cfg(not(hiredis))]
mod missing {
    //! Takes the place of hiredis if it is not installed.

    use crate::Objects;

    /// There is no library.
    pub const VERSION: Option<&str> = None;

    /// There is no reader.
    #[derive(Debug)]
    pub struct Reader(!);

    impl Reader {
        /// Always `None`.
        #[must_use]
        pub fn new(_objects: Objects) -> Option<Self> {
            None
        }

        /// Never called.
        pub fn feed(&mut self, _bytes: &[u8]) {
            self.0
        }

        /// Never called.
        pub fn take(&mut self) -> bool {
            self.0
        }
    }

    /// Always `None`.
    #[must_use]
    pub fn format(_arguments: &[&[u8]]) -> Option<usize> {
        None
    }
}
