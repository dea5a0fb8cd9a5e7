//! Free ports that no other test uses.

use core::hash::{BuildHasher, Hasher};
use core::net::Ipv4Addr;
use std::hash::RandomState;
use std::net::{TcpListener, UdpSocket};
use std::sync::{Mutex, PoisonError};

/// Linux takes the ports of outgoing connections from 32768 to 60999 by default. A port in that range could be taken while its
/// server is down for a restart.
const FIRST: u16 = 10_000;

/// The blocks end at 20000, because a node of a cluster also listens 10000 above its port.
const BLOCKS: u16 = 200;

/// The number of ports that a process reserves at a time. Each block takes one file descriptor.
const BLOCK: u16 = 50;

/// A free port of 127.0.0.1. No test gets the same port while this process lives, so its server may stop and start again.
///
/// Another program may take the port before it is used. The caller must then ask for another one.
#[must_use]
pub fn free() -> u16 {
    static PORTS: Mutex<Ports> = Mutex::new(Ports::new());
    PORTS.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// The ports that one process has reserved.
struct Ports {
    /// A UDP socket on the first port of each block. It keeps other tests away, and does not disturb a TCP server on that port.
    reservations: Vec<UdpSocket>,
    unused: Vec<u16>,
}

impl Ports {
    const fn new() -> Self {
        Self {
            reservations: Vec::new(),
            unused: Vec::new(),
        }
    }

    fn take(&mut self) -> u16 {
        for _ in 0..BLOCKS * BLOCK {
            match self.unused.pop() {
                Some(port) if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() => {
                    return port;
                }
                Some(_) => {}
                None => self.try_to_reserve(),
            }
        }
        panic!("no free port on 127.0.0.1 from {FIRST} on");
    }

    fn try_to_reserve(&mut self) {
        // `RandomState` is the only source of randomness in std
        let draw = RandomState::new().build_hasher().finish() % u64::from(BLOCKS);
        let first = FIRST + BLOCK * u16::try_from(draw).expect("a remainder below BLOCKS");
        if let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
            self.reservations.push(reservation);
            self.unused.extend(first..first + BLOCK);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::Ports;

    #[test]
    fn two_processes_never_get_the_same_port() {
        let mut processes: Vec<_> = (0..60).map(|_| Ports::new()).collect();
        let ports: HashSet<_> = processes.iter_mut().map(Ports::take).collect();
        assert_eq!(ports.len(), processes.len());
    }
}
