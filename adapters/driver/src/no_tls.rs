//! Replaces `tls.rs` if the feature `tls` is off.

use std::io;

use crate::runtime::{Runtime, Stream};

/// The settings for TLS. This type has no values, because the feature `tls` is off.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Tls {}

impl Tls {
    #[expect(
        clippy::unused_async,
        reason = "it is async with the feature `tls`, so it must be here too"
    )]
    pub(crate) async fn secure(
        &self,
        _: &dyn Runtime,
        _: Box<dyn Stream>,
        _: &str,
        _: impl Fn(&str),
    ) -> io::Result<Box<dyn Stream>> {
        match *self {}
    }
}
