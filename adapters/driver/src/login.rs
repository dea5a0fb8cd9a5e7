//! Credentials that a function returns for each connection.

use core::future::Future;
use core::panic::AssertUnwindSafe;
use core::time::Duration;
use std::io;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use quorlock_core::Credentials;

/// The credentials for one connection; see [`Builder::logins`](crate::Builder::logins).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The user name and password.
    pub credentials: Credentials,
    /// After this time, the connection asks for new credentials. If that fails, it keeps the old ones and soon asks again. `None`
    /// if the credentials do not expire.
    pub renew_after: Option<Duration>,
}

/// The function that returns the credentials for each connection.
#[derive(Clone)]
pub(crate) struct Provider(Arc<dyn Fn() -> BoxFuture<'static, io::Result<Login>> + Send + Sync>);

impl Provider {
    pub(crate) fn new<F, A>(ask: F) -> Self
    where
        F: Fn() -> A + Send + Sync + 'static,
        A: Future<Output = io::Result<Login>> + Send + 'static,
    {
        Self(Arc::new(move || Box::pin(ask())))
    }

    /// # Errors
    /// The function has failed. A panic counts as a failure, because it would end the client and all its locks.
    pub(crate) async fn login(&self) -> io::Result<Login> {
        let asking = AssertUnwindSafe(async { (self.0)().await });
        let panicked = |_| Err(io::Error::other("the function panicked"));
        let login = asking.catch_unwind().await.unwrap_or_else(panicked);
        login.map_err(|error| io::Error::new(error.kind(), format!("no credentials: {error}")))
    }
}
