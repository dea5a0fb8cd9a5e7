//! Tests how the driver follows sentinels, in virtual time. The nodes of the world are former and present primaries.

use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use quorlock_driver::{Builder, Client, Guard, Runtime, Stream, Task, Timer};
use quorlock_resp::encode;
use quorlock_simulation::hosts::Hosts;
use quorlock_simulation::sweep::seeds;

use super::{SECOND, within};

const OLD: usize = 0;
const NEW: usize = 1;

/// The name of all sentinels.
const BY_NAME: &str = "redis+sentinel://sentinels/orders";

/// The first two sentinels, by their addresses.
const TWO_LISTED: &str = "redis+sentinel://10.0.0.0/orders?sentinel=10.0.0.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Down,
    Frozen,
    Up,
}

#[derive(Debug)]
struct Sentinel {
    /// The node that this sentinel reports as the primary, and the epoch.
    names: (usize, u64),
    /// Whether the user may not read the epoch.
    hides_epoch: bool,
    health: Health,
    /// How often it has gone down. That ends its connections.
    life: u32,
    readers: Vec<Waker>,
}

/// A world with sentinels. The first one is at 10.0.0.0.
#[derive(Clone, Debug)]
struct Watched {
    world: Hosts,
    sentinels: Arc<Mutex<Vec<Sentinel>>>,
}

impl Watched {
    fn new(world: &Hosts, names: &[(usize, u64)]) -> Self {
        let sentinel = |names: &(usize, u64)| Sentinel {
            names: *names,
            hides_epoch: false,
            health: Health::Up,
            life: 0,
            readers: Vec::new(),
        };
        Self {
            world: world.clone(),
            sentinels: Arc::new(Mutex::new(names.iter().map(sentinel).collect())),
        }
    }

    fn client(&self, url: &str) -> Client {
        let runtime = self.clone();
        let builder = Builder::new(|| Ok(Arc::new(runtime) as Arc<dyn Runtime>));
        builder.nodes([url]).unwrap().build().unwrap()
    }

    fn change(&self, index: usize, change: impl FnOnce(&mut Sentinel)) {
        let sentinel = &mut self.sentinels.lock().unwrap()[index];
        change(sentinel);
        sentinel.life += u32::from(sentinel.health == Health::Down);
        sentinel.readers.drain(..).for_each(Waker::wake);
    }
}

#[async_trait::async_trait]
impl Runtime for Watched {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if host != "sentinels" {
            return self.world.resolve(host, port).await;
        }
        let count = u8::try_from(self.sentinels.lock().unwrap().len()).unwrap();
        Ok((0..count).map(|it| ([10, 0, 0, it], port).into()).collect())
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let SocketAddr::V4(at) = address else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let [10, _, _, index] = at.ip().octets() else {
            return self.world.connect_tcp(address).await;
        };
        self.world.sleep(self.world.random(SECOND / 100)).await;
        let sentinel = &self.sentinels.lock().unwrap()[usize::from(index)];
        if sentinel.health == Health::Down {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(Box::new(ToSentinel {
            watched: self.clone(),
            index: index.into(),
            life: sentinel.life,
            said: None,
            output: BytesMut::new(),
        }))
    }

    fn spawn(&self, task: Task) {
        Runtime::spawn(&self.world, task);
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.world.timer(at)
    }

    fn now(&self) -> Instant {
        self.world.now()
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn random(&self) -> u64 {
        Runtime::random(&self.world)
    }
}

struct ToSentinel {
    watched: Watched,
    index: usize,
    life: u32,
    said: Option<usize>,
    output: BytesMut,
}

impl Stream for ToSentinel {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let sentinel = &mut self.watched.sentinels.lock().unwrap()[self.index];
        if sentinel.life != self.life {
            return Poll::Ready(Ok(0));
        }
        let ((node, epoch), out) = (sentinel.names, &mut self.output);
        if sentinel.health == Health::Up {
            let port = (node + 1).to_string();
            match self.said.replace(node) {
                None => {
                    if sentinel.hides_epoch {
                        out.extend_from_slice(b"-NOPERM no permission\r\n");
                    } else {
                        encode::command(out, &[b"config-epoch", epoch.to_string().as_bytes()]);
                    }
                    encode::command(out, &[b"127.0.0.1", port.as_bytes()]);
                }
                Some(old) if old != node => {
                    let text = format!("orders 127.0.0.1 {} 127.0.0.1 {port}", old + 1);
                    encode::command(out, &[b"message", b"+switch-master", text.as_bytes()]);
                }
                Some(_) => {}
            }
        }
        if out.is_empty() {
            sentinel.readers.push(cx.waker().clone());
            return Poll::Pending;
        }
        let length = out.len().min(buffer.len());
        out.copy_to_slice(&mut buffer[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }
}

/// Two sentinels of five were cut off with the old primary. The client uses the first one, until that one goes down. The last two
/// know the new primary, and answer all the time.
#[test]
fn a_holder_does_not_return_to_the_old_primary_while_an_address_of_the_name_knows_the_new_one() {
    let world = Hosts::new(2, 0);
    let watched = Watched::new(&world, &[(NEW, 2), (OLD, 1), (OLD, 1), (NEW, 2), (NEW, 2)]);
    let client = watched.client(BY_NAME);
    let other = watched.client("redis+sentinel://10.0.0.3/orders");
    world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        let _other = other.lock("second").acquire().await.unwrap();
        world.sleep(SECOND * 9).await;
        watched.change(0, |it| it.health = Health::Down);
        let lost = within(&world, SECOND * 120, guard.lost()).await;
        let lost_at = world.time();
        world.sleep(SECOND * 600).await;
        let twice = client.lock("second").try_acquire().await;
        assert!(
            lost.is_none() && twice.is_err(),
            "at {lost_at:?}: {lost:?}; held twice 10 minutes later: {}",
            twice.is_ok()
        );
    });
}

/// The primary refuses connections for 200 ms. The second address of the name has missed the failover, and no epochs show that.
#[test]
fn a_short_outage_of_the_primary_does_not_lead_to_another_sentinel() {
    let world = Hosts::new(2, 0);
    let watched = Watched::new(&world, &[(NEW, 2), (OLD, 1)]);
    (0..2).for_each(|index| watched.change(index, |it| it.hides_epoch = true));
    let client = watched.client(BY_NAME);
    world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        world.refuse(NEW, SECOND / 5);
        world.cut(NEW);
        assert_eq!(within(&world, SECOND * 120, guard.lost()).await, None);
    });
}

/// The sentinel that knows the failover stops showing its epoch. The other one has missed the failover.
#[test]
fn a_missing_epoch_is_no_reset() {
    let world = Hosts::new(2, 0);
    let watched = Watched::new(&world, &[(NEW, 2), (OLD, 1)]);
    let client = watched.client(TWO_LISTED);
    world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        watched.change(0, |it| it.hides_epoch = true);
        assert_eq!(within(&world, SECOND * 120, guard.lost()).await, None);
    });
}

/// A new sentinel replaces the one of epoch 5. Much later, it reports a failover.
#[test]
fn an_epoch_ends_with_the_sentinels_that_had_it() {
    for later in [600, 607, 614, 621] {
        let world = Hosts::new(2, 0);
        let watched = Watched::new(&world, &[(OLD, 5), (OLD, 0)]);
        let client = watched.client(TWO_LISTED);
        world.clone().run(async move {
            client.ready(SECOND).await.unwrap();
            watched.change(0, |it| it.health = Health::Down);
            world.sleep(SECOND * later).await;
            watched.change(1, |it| it.names = (NEW, 1));
            world.sleep(SECOND * 3).await;
            let _guard = client.lock("key").try_acquire().await.unwrap();
            assert!(world.look(NEW, &Bytes::from("key")).is_some(), "{later}");
        });
    }
}

/// The primary has failed over and back. One sentinel has missed both failovers, and one has missed the second.
#[test]
fn a_holder_stays_after_a_failback_if_the_sentinels_that_know_it_are_only_silent() {
    let world = Hosts::new(2, 0);
    let watched = Watched::new(&world, &[(OLD, 3), (OLD, 1), (NEW, 2)]);
    let url = "redis+sentinel://10.0.0.0/orders?sentinel=10.0.0.1&sentinel=10.0.0.2";
    let client = watched.client(url);
    world.clone().run(async move {
        let guard = client.lock("key").acquire().await.unwrap();
        watched.change(0, |it| it.health = Health::Frozen);
        let lost = within(&world, SECOND * 120, guard.lost()).await;
        assert!(lost.is_none(), "at {:?}: {lost:?}", world.time());
    });
}

/// While the client waits for the second sentinel, the first one hears of epoch 2. Its message makes the client assume epoch 1.
#[test]
fn a_holder_stays_with_a_primary_whose_exact_epoch_it_has_learned_later() {
    let world = Hosts::new(3, 0);
    let watched = Watched::new(&world, &[(0, 0), (1, 1)]);
    watched.change(1, |it| it.health = Health::Frozen);
    let client = watched.client(TWO_LISTED);
    world.clone().run(async move {
        world.sleep(SECOND / 10).await;
        watched.change(0, |it| it.names = (2, 2));
        let guard = client.lock("key").acquire().await.unwrap();
        world.sleep(SECOND * 20).await;
        watched.change(1, |it| it.health = Health::Up);
        watched.change(0, |it| it.health = Health::Frozen);
        let lost = within(&world, SECOND * 120, guard.lost()).await;
        assert!(lost.is_none(), "at {:?}: {lost:?}", world.time());
    });
}

/// The sentinels are set up anew while the client stays connected to the primary of epoch 5.
#[test]
fn a_connection_does_not_keep_an_old_epoch_alive() {
    let world = Hosts::new(2, 0);
    let watched = Watched::new(&world, &[(OLD, 5)]);
    let client = watched.client(BY_NAME);
    world.clone().run(async move {
        client.ready(SECOND).await.unwrap();
        watched.change(0, |it| it.names = (OLD, 0));
        world.sleep(SECOND * 45).await;
        watched.change(0, |it| it.names = (NEW, 1));
        world.sleep(SECOND * 3).await;
        let _guard = client.lock("key").try_acquire().await.unwrap();
        assert!(world.look(NEW, &Bytes::from("key")).is_some());
    });
}

/// Sentinels lag, freeze and restart, and primaries fail over. If a sentinel that is up has long known the latest
/// failover, the client must use that primary.
#[test]
fn a_client_of_listed_sentinels_ends_on_the_newest_primary() {
    for seed in seeds(0, 30) {
        let world = Hosts::new(31, seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let count = random.usize(2..=5);
        let watched = Watched::new(&world, &vec![(0, 0); count]);
        let others = (1..count).map(|it| format!("&sentinel=10.0.0.{it}"));
        let others = others.collect::<Vec<_>>().concat();
        let url = format!("redis+sentinel://10.0.0.0/orders?{others}");
        world.clone().run(async move {
            let mut client = watched.client(&url);
            let (mut history, mut steps) = (vec![(0, 0)], Vec::new());
            let mut held: Option<Guard> = None;
            for _ in 0..30 {
                let (index, (node, epoch)) = (random.usize(..count), *history.last().unwrap());
                let step = random.u8(..9);
                held.take_if(|_| [0, 7, 8].contains(&step));
                match step {
                    0 => {
                        history.push((node + 1, epoch + random.u64(1..3)));
                        watched.change(index, |it| it.names = *history.last().unwrap());
                    }
                    1 | 2 => {
                        let heard = history[random.usize(..history.len())];
                        watched.change(index, |it| {
                            it.names = if heard.1 > it.names.1 {
                                heard
                            } else {
                                it.names
                            };
                        });
                    }
                    3 => watched.change(index, |it| it.health = Health::Down),
                    4 => watched.change(index, |it| it.health = Health::Frozen),
                    5 | 6 => watched.change(index, |it| it.health = Health::Up),
                    7 => (0..31).for_each(|node| world.cut(node)),
                    _ => client = watched.client(&url),
                }
                world.sleep(world.random(SECOND * 40)).await;
                let state = |it: &Sentinel| (it.names, it.health);
                let all: Vec<_> = watched
                    .sentinels
                    .lock()
                    .unwrap()
                    .iter()
                    .map(state)
                    .collect();
                steps.push(format!("{step} until {:?}: {all:?}", world.time()));
                if let Some(guard) = &held {
                    let lost = within(&world, Duration::ZERO, guard.lost()).await;
                    assert!(lost.is_none(), "{seed}: {lost:?} {steps:#?}");
                }
                let latest = *history.last().unwrap();
                if all.contains(&(latest, Health::Up)) && random.bool() {
                    world.sleep(SECOND * 16).await;
                    let key = Bytes::from(steps.len().to_string());
                    let guard = client.lock(&key).try_acquire().await;
                    let is_there = world.look(latest.0, &key).is_some();
                    assert!(is_there, "{seed}: {steps:#?}");
                    held = guard.ok();
                }
            }
        });
    }
}
