//! What the examples use their locks for: they add to a number in a file, which only the lock protects.
//!
//! `EXAMPLE FILE TIMES HOLD_MS LEASE_MS HOST:PORT [HOST:PORT ...]`: the name of the file is the key of the lock.
//!
//! The file does not compare fencing tokens. So a process that is paused just before it writes can overwrite a later number, and
//! only its release reports that. `core/docs/fencing.md` shows how to prevent it.

use core::error::Error;
use core::time::Duration;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::{env, fs, io};

use quorlock_clock::Clock;
use quorlock_core::event::Verdict;
use quorlock_core::{
    AcquireRequest, ClientId, Config, CoreClient, Event, Instant, LockId, NodeConfig, Ttl, Wait,
};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// A request of the application to the loop that owns the client.
pub(crate) enum Order {
    Acquire(AcquireRequest),
    Close,
    Release(LockId),
}

impl Order {
    /// Hands the order to the client.
    pub(crate) fn carry_out(self, client: &mut CoreClient, now: Instant) -> Result<(), Failure> {
        match self {
            Self::Acquire(request) => client.acquire(now, request).map(drop)?,
            Self::Close => client.close(now, now + Duration::from_secs(1)),
            Self::Release(lock) => client.release(now, lock)?,
        }
        Ok(())
    }
}

pub(crate) struct Work {
    file: PathBuf,
    times: u32,
    hold: Duration,
    lease: Ttl,
    pub(crate) nodes: Vec<String>,
}

impl Work {
    pub(crate) fn from_arguments() -> Result<Self, Failure> {
        let mut arguments = env::args().skip(1);
        let mut next = || {
            arguments
                .next()
                .ok_or("usage: see core/examples/counter/mod.rs")
        };
        Ok(Self {
            file: next()?.into(),
            times: next()?.parse()?,
            hold: Duration::from_millis(next()?.parse()?),
            lease: Ttl::new(Duration::from_millis(next()?.parse()?))?,
            nodes: arguments.collect(),
        })
    }

    /// A configuration with a client id that no other process has.
    pub(crate) fn config(&self) -> Result<Config, Failure> {
        let (mut id, mut seed) = ([0; 16], [0; 8]);
        getrandom::fill(&mut id)?;
        getrandom::fill(&mut seed)?;
        let nodes = self.nodes.iter().map(NodeConfig::new);
        Ok(Config::new(
            nodes,
            ClientId::from_random(id),
            u64::from_ne_bytes(seed),
        ))
    }

    /// Does the work, in a thread beside the loop.
    pub(crate) fn run(
        &self,
        clock: Clock,
        order: impl Fn(Order),
        events: &Receiver<Event>,
    ) -> Result<(), Failure> {
        let counted = self.count(clock, &order, events);
        // close after an error too: otherwise keys may stay on the nodes until their lease ends
        order(Order::Close);
        while !matches!(events.recv()?, Event::Closed(_)) {}
        counted
    }

    /// Adds 1 to the number `times` times, each time under the lock.
    fn count(
        &self,
        clock: Clock,
        order: impl Fn(Order),
        events: &Receiver<Event>,
    ) -> Result<(), Failure> {
        let key = self.file.file_name().ok_or("give a file")?;
        let key = key.to_string_lossy().into_owned();
        let mut done = 0;
        while done < self.times {
            let request = AcquireRequest {
                wait: Wait::Forever,
                ..AcquireRequest::new(key.clone(), self.lease)
            };
            order(Order::Acquire(request));
            let acquired = loop {
                match events.recv()? {
                    Event::Acquired(acquired) => break acquired,
                    Event::AcquireFailed(failed) => return Err(format!("{failed:?}").into()),
                    _ => {}
                }
            };
            let number: u64 = match fs::read_to_string(&self.file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                text => text?.trim().parse()?,
            };
            let writes = self.is_held(clock, acquired.valid_until, events)?;
            if writes {
                // a crash must not leave an empty file
                let new = self.file.with_added_extension(acquired.owner.to_string());
                fs::write(&new, format!("{}\n", number + 1))?;
                fs::rename(new, &self.file)?;
                done += 1;
            }
            let asked = clock.now();
            order(Order::Release(acquired.lock));
            let verdict = loop {
                if let Event::Released(released) = events.recv()? {
                    break released.verdict;
                }
            };
            println!("released after {:?}", clock.now().duration_since(asked));
            if writes && verdict == Verdict::ExpiredEarlier {
                return Err("the lock was lost: the number may be wrong".into());
            }
        }
        Ok(())
    }

    /// Works for as long as the lock is to be held. False when it was lost meanwhile.
    fn is_held(
        &self,
        clock: Clock,
        mut valid_until: Instant,
        events: &Receiver<Event>,
    ) -> Result<bool, Failure> {
        let until = clock.now() + self.hold;
        loop {
            match events.recv_timeout(until.duration_since(clock.now())) {
                Ok(Event::Lost(lost)) => {
                    let left = lost.valid_until.duration_since(clock.now());
                    println!("lost {left:?} before the end of its validity");
                    return Ok(false);
                }
                Ok(Event::Extended(extended)) => valid_until = extended.valid_until,
                Ok(_) => {}
                // if this process was stopped, the loop may not have reported the loss yet
                Err(RecvTimeoutError::Timeout) => return Ok(clock.now() < valid_until),
                Err(error) => return Err(error.into()),
            }
        }
    }
}
