//! Counters of what a client has done.

use core::fmt;
use core::time::Duration;

use quorlock_core::event::Verdict;

use crate::events::LockEvent;

/// What a client has done since it was built; see [`Client::metrics`](crate::Client::metrics). The counters never fall.
///
/// `Display` writes them in the text format of Prometheus. The names will not change:
///
/// ```text
/// quorlock_acquired_total 17
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Locks that the client has acquired.
    pub acquired: u64,
    /// The total time that the client waited for them.
    pub waited: Duration,
    /// Requests that failed because another owner had the lock, including the tries of waiting semaphores.
    pub contended: u64,
    /// Requests that failed for another reason. Requests that the caller drops do not count.
    pub failed: u64,
    /// Renewals that succeeded.
    pub renewed: u64,
    /// Renewals that failed. The lock was still held.
    pub renewals_failed: u64,
    /// Locks that the client knew to be lost before their release.
    pub lost: u64,
    /// Releases that a quorum has confirmed.
    pub released: u64,
    /// Releases that too few nodes have confirmed in time.
    pub unverified: u64,
    /// Releases of locks that were lost before. Such a lock also counts as `lost`, unless only its release has shown the loss.
    pub expired: u64,
    /// Locks that have ended without a verdict, usually because their guards were dropped.
    pub dropped: u64,
}

impl Metrics {
    /// The number of locks that are held now. A lost lock counts until its guard is released or dropped.
    #[must_use]
    pub const fn held(&self) -> u64 {
        let ended = self.released + self.unverified + self.expired + self.dropped;
        self.acquired.saturating_sub(ended)
    }

    pub(crate) fn count(&mut self, event: LockEvent) {
        match event {
            LockEvent::Acquired { waited, .. } => {
                self.acquired += 1;
                self.waited += waited;
            }
            LockEvent::Contended => self.contended += 1,
            LockEvent::Dropped => self.dropped += 1,
            LockEvent::Failed => self.failed += 1,
            LockEvent::Lost(_) => self.lost += 1,
            LockEvent::Released(Verdict::ExpiredEarlier) => self.expired += 1,
            LockEvent::Released(Verdict::Unverified { .. }) => self.unverified += 1,
            LockEvent::Released(Verdict::Verified) => self.released += 1,
            LockEvent::RenewalFailed => self.renewals_failed += 1,
            LockEvent::Renewed => self.renewed += 1,
        }
    }
}

impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waited = self.waited.as_secs_f64();
        let counters: [(&str, &str, &dyn fmt::Display); 11] = [
            ("acquired", "Locks acquired.", &self.acquired),
            ("contended", "Requests for held locks.", &self.contended),
            ("failed", "Other failed requests.", &self.failed),
            ("renewed", "Renewed leases.", &self.renewed),
            ("renewals_failed", "Failed renewals.", &self.renewals_failed),
            ("lost", "Locks lost while held.", &self.lost),
            ("released", "Confirmed releases.", &self.released),
            ("unverified", "Unconfirmed releases.", &self.unverified),
            ("expired", "Releases of lost locks.", &self.expired),
            ("dropped", "Locks ended without a verdict.", &self.dropped),
            ("waited_seconds", "Time waited for locks.", &waited),
        ];
        for (name, help, value) in counters {
            writeln!(f, "# HELP quorlock_{name}_total {help}")?;
            writeln!(f, "# TYPE quorlock_{name}_total counter")?;
            writeln!(f, "quorlock_{name}_total {value}")?;
        }
        writeln!(f, "# HELP quorlock_held Locks held now.")?;
        writeln!(f, "# TYPE quorlock_held gauge")?;
        writeln!(f, "quorlock_held {}", self.held())
    }
}
