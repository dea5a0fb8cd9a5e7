//! Moves a held lock to another process.

use core::fmt;
use core::str::FromStr;
use core::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use quorlock_core::{Detached, FencingToken, Owner};

use crate::client::Client;
use crate::error::AcquireError;
use crate::guard::Guard;
use crate::request::Request;

/// The first word in the text of a ticket, with the version of the format.
const FORM: &str = "quorlock-ticket-1";

/// The bytes of a key that are written as `%` and two digits. The others are safe in shells, URLs and JSON.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A held lock that another process can take over; see [`Guard::detach`]. To send it in a message, convert it to text: one line
/// of letters, digits and `-_.%:`. Every client that has the text can take the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    key: Bytes,
    detached: Detached,
    ttl: Duration,
    /// The end of validity, in milliseconds since 1970.
    ends: u64,
}

impl Ticket {
    /// The key of the lock.
    #[must_use]
    pub const fn key(&self) -> &Bytes {
        &self.key
    }

    /// The length of the lease. The next holder gets the same length.
    #[must_use]
    pub const fn ttl(&self) -> Duration {
        self.ttl
    }

    /// When the lock ends if no process tries to take it over, by the clock of the machine that has detached it. The lock
    /// lasts longer if a renewal was on its way.
    #[must_use]
    pub fn ends(&self) -> SystemTime {
        let ends = UNIX_EPOCH.checked_add(Duration::from_millis(self.ends));
        ends.unwrap_or(UNIX_EPOCH)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = percent_encode(&self.key, ESCAPED);
        let (ttl, ends) = (self.ttl.as_millis(), self.ends);
        let token = self.detached.token.map_or(0, FencingToken::get);
        // the owner comes last and has a fixed length, so that a missing end is noticed
        write!(
            f,
            "{FORM}:{key}:{ttl}:{ends}:{token}:{}",
            self.detached.owner
        )
    }
}

/// A text that is not a valid ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the ticket is invalid or incomplete: a ticket begins with {FORM}: and has six fields")]
pub struct TicketError;

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let fields: Vec<&str> = text.trim().split(':').collect();
        let [FORM, key, ttl, ends, token, owner] = *fields else {
            return Err(TicketError);
        };
        let number = |text: &str| text.parse::<u64>().map_err(|_| TicketError);
        let token = Some(number(token)?).filter(|token| *token > 0);
        let ticket = Self {
            key: percent_decode_str(key).collect::<Vec<u8>>().into(),
            detached: Detached {
                owner: Owner::from_text(owner.as_bytes()).ok_or(TicketError)?,
                token: token.map(FencingToken::new),
            },
            ttl: Duration::from_millis(number(ttl)?),
            ends: number(ends)?,
        };
        let is_whole = !ticket.key.is_empty() && ticket.detached.owner != Owner::DONE;
        is_whole.then_some(ticket).ok_or(TicketError)
    }
}

/// Why a lock can't be given to another process. The lock was released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DetachError {
    /// The lock is not held any more.
    #[error("the lock was lost before it was detached")]
    Lost,
    /// The lock has several keys. A ticket names only one.
    #[error("a lock of several keys can't be given to another process: lock one key")]
    SeveralKeys,
}

impl Guard {
    /// Leaves the lock to another process. For example, a web request takes a lock, and a worker [adopts](Client::adopt) it and
    /// does the work. This process does not renew the lease any more. If no process adopts the lock, it ends with its lease. If
    /// the ticket may take long to arrive, call [`extend`](Self::extend) first.
    ///
    /// ```no_run
    /// # use quorlock_driver::Client;
    /// # async fn example(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let guard = client.lock("invoice-7").try_acquire().await?;
    /// let message = guard.detach()?.to_string(); // to a queue, and from there to another process:
    /// let guard = client.adopt(&message.parse()?).await?;
    /// # guard.release().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The lock is lost, or it has several keys.
    pub fn detach(self) -> Result<Ticket, DetachError> {
        if self.keys().are_several() {
            return Err(DetachError::SeveralKeys);
        }
        // the guard may know of a loss that the core does not know of, as after the end of the client's task
        if !self.is_held() {
            return Err(DetachError::Lost);
        }
        let detached = Detached {
            owner: self.owner(),
            token: self.token(),
        };
        // read the clock before the remaining lease, so that a pause can only make the end earlier
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let (ttl, left) = (self.ttl(), self.remaining());
        // the guard is dropped afterwards, but has nothing to release
        self.detach_in_core()
            .map_err(|_unknown| DetachError::Lost)?;
        let ends = (now.unwrap_or_default() + left).as_millis();
        Ok(Ticket {
            key: self.key().clone(),
            detached,
            ttl,
            ends: u64::try_from(ends).unwrap_or(u64::MAX),
        })
    }
}

impl Client {
    /// Takes over a lock that another process has [detached](Guard::detach), with a new fencing token. If the message with the
    /// ticket is delivered twice, at most one of the two calls gets the lock. Tries for up to the length of the lease.
    ///
    /// If you drop this future or close the client just after the nodes have granted the lock, the lock is released. Then the ticket
    /// is used up, although you got no guard.
    ///
    /// # Errors
    /// [`AcquireError::Contended`] if the ticket was used or the lease has ended. It also comes while another call
    /// adopts the ticket; if that call is dropped or loses a connection, neither may get the lock. So the error does not show
    /// that the work is done. After other errors the ticket may be valid, so the message can be delivered again.
    pub async fn adopt(&self, ticket: &Ticket) -> Result<Guard, AcquireError> {
        self.lock(&ticket.key)
            .ticket(ticket)
            .acquire_within(ticket.ttl)
            .await
    }
}

impl Request {
    /// Takes the lock over with this ticket, and never acquires a free lock; see [`Client::adopt`]. The request must have the key
    /// of the ticket. This also sets the [`ttl`](Self::ttl) to that of the ticket.
    pub const fn ticket(mut self, ticket: &Ticket) -> Self {
        self.adopts = Some(ticket.detached);
        self.ttl = ticket.ttl;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another version may read the ticket. And no ticket may adopt the mark of a job.
    #[test]
    fn the_text_of_a_ticket_stays_as_it_is() {
        let text = |owner: &str| format!("quorlock-ticket-1:a%3Ab:10000:17:5:{owner}");
        let read = |text: &str| text.parse::<Ticket>().map(|it| it.to_string());
        let valid = text(&format!("{}-0000000000v", "1".repeat(32)));
        assert_eq!(read(&valid).as_ref(), Ok(&valid));
        assert_eq!(read(&text(&Owner::DONE.to_string())), Err(TicketError));
    }
}
