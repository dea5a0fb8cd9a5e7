//! Several held locks as one guard.

use core::error::Error;
use core::fmt;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{Either, FutureExt, join_all, select};
use quorlock_driver::{ExtendError, FencingToken, Guard, Keys, Lost, LostFuture, Release, Verdict};

/// Several locks that were acquired together. If one part is lost, the whole guard is lost. Dropping the guard releases all locks
/// in the background, as for a [`Guard`].
///
/// It has one [`Guard`] for each part.
#[derive(Debug)]
#[must_use = "dropping the guard gives the locks back"]
pub struct MultiGuard {
    parts: Vec<Guard>,
    waited: Duration,
}

impl MultiGuard {
    /// A guard of one lock.
    pub fn one(guard: Guard) -> Self {
        let waited = guard.grant().waited;
        Self::new(vec![guard], waited)
    }

    pub(crate) const fn new(parts: Vec<Guard>, waited: Duration) -> Self {
        Self { parts, waited }
    }

    /// Releases all locks at the same time, and returns the result of each. If this future is dropped, the releases go on in the
    /// background.
    pub async fn release(self) -> MultiRelease {
        let release = |guard: Guard| async move {
            let part = Part::of(&guard, ());
            part.with(guard.release().await)
        };
        MultiRelease::new(join_all(self.parts.into_iter().map(release)).await)
    }

    /// Releases all locks, and keeps all clients from acquiring them for `span`; see [`Guard::finish`]. A part with several keys
    /// is only released. If one part is lost, all parts are only released.
    pub async fn finish(self, span: Duration) -> MultiRelease {
        if !self.is_held() {
            return self.release().await;
        }
        let finish = |guard: Guard| async move {
            let part = Part::of(&guard, ());
            part.with(guard.finish(span).await)
        };
        MultiRelease::new(join_all(self.parts.into_iter().map(finish)).await)
    }

    /// Renews all leases at the same time; see [`Guard::extend`]. Returns the new end of validity.
    ///
    /// # Errors
    /// A part that is lost, as soon as that is known; or else the first part that was not renewed. The others may have been renewed.
    #[expect(
        clippy::result_large_err,
        reason = "a renewal costs far more than a copy"
    )]
    pub async fn extend(&self, ttl: Duration) -> Result<Instant, Part<ExtendError>> {
        let extend = |guard| async move {
            let extended = Guard::extend(guard, ttl).await;
            extended.map_err(|error| Part::of(guard, error))
        };
        let extended = self.run(join_all(self.parts.iter().map(extend))).await;
        let extended = extended.map_err(|lost| lost.with(ExtendError::Lost(lost.result)))?;
        let extended: Result<Vec<Instant>, _> = extended.into_iter().collect();
        extended.map(|_| self.valid_until())
    }

    /// Runs `work` while all locks are held, and drops it if one is lost.
    ///
    /// # Errors
    /// The part that was lost before the work was done.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Part<Lost>> {
        // if both are ready, `select` takes the first one, so the work is not polled after a loss
        match select(self.lost(), Box::pin(work)).await {
            Either::Left((lost, _)) => Err(lost),
            // the lock may have ended while the work was polled, for example in a pause of the process
            Either::Right((done, lost)) => lost.now_or_never().map_or(Ok(done), Err),
        }
    }

    /// Returns a future that is ready when one of the locks is lost, as [`Guard::lost`] does. It says which lock was lost,
    /// and does not borrow the guard.
    pub fn lost(&self) -> MultiLostFuture {
        let lost = |guard: &Guard| Part::of(guard, guard.lost());
        MultiLostFuture {
            parts: self.parts.iter().map(lost).collect(),
        }
    }

    /// Whether all locks are held now, as far as the client knows.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.parts.iter().all(Guard::is_held)
    }

    /// How long all locks are still held if they are not renewed; zero if one is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let remaining = self.parts.iter().map(Guard::remaining);
        remaining.min().unwrap_or_default()
    }

    /// The end of validity of the part that ends first.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        let ends = self.parts.iter().map(Guard::valid_until);
        ends.min().unwrap_or_else(Instant::now)
    }

    /// All keys with their fencing tokens; see [`Guard::token`]. The keys of one part have the same token.
    pub fn tokens(&self) -> impl Iterator<Item = (&Bytes, Option<FencingToken>)> {
        let parts = self.parts.iter();
        parts.flat_map(|guard| guard.keys().iter().map(|key| (key, guard.token())))
    }

    /// The parts, in the order in which you passed them to [`MultiRequest::new`](crate::MultiRequest::new).
    /// [`lock_across`](crate::lock_across) orders them by hash slot, and [`Shards::lock_all`](crate::Shards::lock_all) first by shard.
    #[must_use]
    pub fn parts(&self) -> &[Guard] {
        &self.parts
    }

    /// The time from the request to the grant of the last part. The [`Grant`](quorlock_driver::Grant) of a part only counts from
    /// the last time that the part was requested.
    #[must_use]
    pub const fn waited(&self) -> Duration {
        self.waited
    }
}

/// A guard can move between threads, and several threads can use it.
const _: fn() = || {
    fn anywhere<T: Send + Sync + 'static>() {}
    anywhere::<MultiGuard>();
};

/// A result for one part of a [`MultiGuard`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part<T> {
    /// The keys of the part.
    pub keys: Keys,
    /// The shard of the part, if it has one.
    pub shard: Option<Arc<str>>,
    /// The result.
    pub result: T,
}

impl<T> Part<T> {
    fn of(guard: &Guard, result: T) -> Self {
        Self {
            keys: guard.keys().clone(),
            shard: guard.shard().cloned(),
            result,
        }
    }

    /// Another result for the same part.
    fn with<U>(&self, result: U) -> Part<U> {
        Part {
            keys: self.keys.clone(),
            shard: self.shard.clone(),
            result,
        }
    }
}

impl<T: fmt::Display> fmt::Display for Part<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lock {}", self.keys)?;
        if let Some(shard) = &self.shard {
            write!(f, " of shard {shard:?}")?;
        }
        write!(f, ": {}", self.result)
    }
}

impl<T: Error> Error for Part<T> {}

/// The future of [`MultiGuard::lost`]. It is ready as soon as any part is lost, and returns that part; see [`LostFuture`].
#[derive(Debug)]
#[must_use = "a future does nothing unless it is polled"]
pub struct MultiLostFuture {
    parts: Vec<Part<LostFuture>>,
}

impl Future for MultiLostFuture {
    type Output = Part<Lost>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Part<Lost>> {
        for part in &mut self.parts {
            if let Poll::Ready(lost) = Pin::new(&mut part.result).poll(cx) {
                return Poll::Ready(part.with(lost));
            }
        }
        Poll::Pending
    }
}

/// The result of [`MultiGuard::release`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultiRelease {
    /// The worst verdict of all parts. It does not say whether the work was protected. `ExpiredEarlier` counts as the worst, and
    /// may hide that another part is not free yet: see [`parts`](Self::parts).
    pub verdict: Verdict<Instant>,
    /// The first part that was lost; see [`Release::lost`].
    pub lost: Option<Part<Lost>>,
    /// The result of each part, in the order of [`MultiGuard::parts`].
    pub parts: Vec<Part<Release>>,
}

impl MultiRelease {
    fn new(parts: Vec<Part<Release>>) -> Self {
        let verdicts = parts.iter().map(|part| part.result.verdict);
        Self {
            verdict: verdicts.fold(Verdict::Verified, worse),
            lost: parts.iter().find_map(|it| Some(it.with(it.result.lost?))),
            parts,
        }
    }
}

/// The worse verdict. A lost part is the worst: the work may have been unprotected. An unverified release only delays other clients.
fn worse(one: Verdict<Instant>, other: Verdict<Instant>) -> Verdict<Instant> {
    match (one, other) {
        (Verdict::ExpiredEarlier, _) | (_, Verdict::ExpiredEarlier) => Verdict::ExpiredEarlier,
        (Verdict::Unverified { until }, Verdict::Unverified { until: others }) => {
            Verdict::Unverified {
                until: until.max(others),
            }
        }
        (it @ Verdict::Unverified { .. }, Verdict::Verified)
        | (Verdict::Verified, it @ Verdict::Unverified { .. }) => it,
        (Verdict::Verified, Verdict::Verified) => Verdict::Verified,
    }
}

impl fmt::Display for MultiRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, part) in self.parts.iter().enumerate() {
            let separator = if position == 0 { "" } else { "; " };
            write!(f, "{separator}{part}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_worst_verdict_stands_for_all() {
        let now = Instant::now();
        let unverified = |seconds| Verdict::Unverified {
            until: now + Duration::from_secs(seconds),
        };
        let all = [
            Verdict::Verified,
            unverified(1),
            unverified(2),
            Verdict::ExpiredEarlier,
        ];
        for (rank, one) in all.into_iter().enumerate() {
            for other in all.into_iter().take(rank + 1) {
                assert_eq!(worse(one, other), one);
                assert_eq!(worse(other, one), one);
            }
        }
    }
}
