//! The libraries that are measured, and their runtimes.

use core::future::Future;
use core::time::Duration;
use std::env;
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use quorlock_driver::{Builder, Client, Fairness, Fencing, Guard, RestartCheck};
use quorlock_tests::servers::Server;
use quorlock_tokio::TokioRuntime;
use rslock::{LockGuard, LockManager};
use smol::Executor;
use tokio::task::JoinSet;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Subject {
    /// quorlock on tokio, with its default settings.
    Tokio,
    /// Without fencing tokens.
    TokioUnfenced,
    /// With a queue over all clients.
    TokioFair,
    /// The callers run on a thread for each core, as with `#[tokio::main]`. All other subjects have one thread for them.
    TokioThreads,
    /// The client has no thread of its own: it runs on that of its callers, as rslock does.
    TokioShared,
    Smol,
    SmolUnfenced,
    /// The other library.
    Rslock,
}

impl Subject {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Tokio => "tokio",
            Self::TokioUnfenced => "tokio, no fencing",
            Self::TokioFair => "tokio, fair",
            Self::TokioThreads => "tokio, all cores",
            Self::TokioShared => "tokio, one thread",
            Self::Smol => "smol",
            Self::SmolUnfenced => "smol, no fencing",
            Self::Rslock => "rslock",
        }
    }

    /// This program again, in a process that does the `work` of one client.
    pub(crate) fn process(self, work: &str, nodes: &[Server]) -> Command {
        let mut command = Command::new(env::current_exe().expect("this program"));
        command
            .args([work, &format!("{self:?}"), "--urls"])
            .args(urls(nodes));
        command
    }

    /// Starts such a process, and waits until it prints that it is ready.
    pub(crate) fn child(self, work: &str, nodes: &[Server]) -> Worker {
        let mut command = self.process(work, nodes);
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = process.expect("this program again");
        let mut worker = Worker {
            input: process.stdin.take().expect("a pipe"),
            output: BufReader::new(process.stdout.take().expect("a pipe")).lines(),
            process,
        };
        worker.line().expect("a client that is ready");
        worker
    }

    /// A runtime, and a client in it that has taken a lock before.
    pub(crate) fn start(self, urls: &[String]) -> (Runtime, Locks) {
        let runtime = match self {
            Self::Smol | Self::SmolUnfenced => Runtime::Smol(Arc::default()),
            Self::TokioThreads => {
                Runtime::Tokio(tokio::runtime::Runtime::new().expect("a runtime"))
            }
            Self::Tokio
            | Self::TokioShared
            | Self::TokioUnfenced
            | Self::TokioFair
            | Self::Rslock => {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build();
                Runtime::Tokio(runtime.expect("a runtime"))
            }
        };
        let quorlock = |builder| Locks::Quorlock(client(builder, urls));
        let locks = runtime.block_on(async {
            match self {
                Self::TokioShared => {
                    quorlock(Builder::new(|| Ok(Arc::new(TokioRuntime::current()?))))
                }
                Self::Tokio | Self::TokioThreads => quorlock(quorlock_tokio::builder()),
                Self::TokioUnfenced => quorlock(quorlock_tokio::builder().fencing(Fencing::Off)),
                Self::TokioFair => quorlock(quorlock_tokio::builder().fairness(Fairness::QUEUE)),
                Self::Smol => quorlock(quorlock_smol::builder()),
                Self::SmolUnfenced => quorlock(quorlock_smol::builder().fencing(Fencing::Off)),
                Self::Rslock => Locks::Rslock(LockManager::new(urls.to_vec())),
            }
        });
        runtime.block_on(async { locks.acquire("warm").await.release().await });
        (runtime, locks)
    }
}

/// A client in another process.
pub(crate) struct Worker {
    pub(crate) input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    process: Child,
}

impl Worker {
    /// The next line that it prints.
    pub(crate) fn line(&mut self) -> Option<String> {
        self.output.next()?.ok()
    }

    /// Closes its input, and waits for its end.
    pub(crate) fn end(mut self) {
        drop(self.input);
        assert!(self.process.wait().expect("a client").success());
    }
}

/// A client of quorlock. Its servers are young, so none would vote with a restart check.
pub(crate) fn client(builder: Builder, urls: &[String]) -> Client {
    let builder = builder.restart_check(RestartCheck::Off).nodes(urls);
    builder.expect("good URLs").build().expect("a client")
}

/// Where the tasks of a subject run, on the thread that calls [`block_on`](Self::block_on).
pub(crate) enum Runtime {
    Smol(Arc<Executor<'static>>),
    Tokio(tokio::runtime::Runtime),
}

impl Runtime {
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        match self {
            Self::Smol(executor) => smol::block_on(executor.run(work)),
            Self::Tokio(runtime) => runtime.block_on(work),
        }
    }

    /// Runs tasks side by side, to the end of all of them.
    pub(crate) fn all<T: Send + 'static>(
        &self,
        tasks: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
    ) -> Vec<T> {
        match self {
            Self::Smol(executor) => {
                let tasks: Vec<_> = tasks.map(|task| executor.spawn(task)).collect();
                self.block_on(async {
                    let mut results = Vec::new();
                    for task in tasks {
                        results.push(task.await);
                    }
                    results
                })
            }
            Self::Tokio(runtime) => {
                runtime.block_on(async { tasks.collect::<JoinSet<_>>().join_all().await })
            }
        }
    }

    /// Runs tasks side by side, and drops them when their time is over.
    pub(crate) fn run_until(
        self,
        until: Instant,
        tasks: impl Iterator<Item = impl Future<Output = ()> + Send + 'static>,
    ) {
        match &self {
            Self::Smol(executor) => {
                tasks.for_each(|task| executor.spawn(task).detach());
                smol::block_on(executor.run(smol::Timer::at(until)));
            }
            Self::Tokio(runtime) => {
                tasks.for_each(|task| drop(runtime.spawn(task)));
                runtime.block_on(async { tokio::time::sleep_until(until.into()).await });
            }
        }
    }
}

/// The client of a subject.
#[derive(Clone)]
pub(crate) enum Locks {
    Quorlock(Client),
    Rslock(LockManager),
}

/// A lock that one of them has taken.
pub(crate) enum Held {
    Quorlock(Guard),
    Rslock(LockGuard),
}

impl Locks {
    /// Waits until slow nodes have executed all releases. Otherwise they would still have these locks in the next round.
    pub(crate) async fn close(self) {
        if let Self::Quorlock(client) = self {
            client.close(Duration::from_secs(5)).await;
        }
    }

    /// Waits until the lock is granted.
    pub(crate) async fn acquire(&self, key: &str) -> Held {
        match self {
            Self::Quorlock(client) => {
                let guard = client.lock(key).acquire().await;
                Held::Quorlock(guard.expect("nodes that grant"))
            }
            Self::Rslock(manager) => loop {
                // it gives up after some tries
                let guard = manager.acquire(key, Duration::from_secs(10)).await;
                if let Ok(guard) = guard {
                    return Held::Rslock(guard);
                }
            },
        }
    }
}

impl Held {
    pub(crate) async fn release(self) {
        match self {
            Self::Quorlock(guard) => {
                guard.release().await;
            }
            Self::Rslock(guard) => guard.release().await,
        }
    }
}

/// The URLs of some servers.
pub(crate) fn urls(servers: &[Server]) -> Vec<String> {
    servers.iter().map(Server::url).collect()
}
