//! A holder that is paused past its lease, and a database that refuses its write.
//!
//! Ann reads a balance under a lock and is paused. Her lease ends, Bob gets the lock, reads the same balance and writes
//! a new one. Ann wakes up, and writes a balance that she has computed from the old one. Five lock nodes and
//! the database are in this process; no server is needed:
//!
//! ```text
//! cargo run -p quorlock-fencing                  # Ann's write changes no row
//! cargo run -p quorlock-fencing -- --unfenced    # without tokens Bob's update is lost
//! cargo run -p quorlock-fencing -- --early       # Ann wakes up between Bob's read and his write
//! ```

mod account;

use core::error::Error;
use core::time::Duration;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::{env, thread};

use account::Account;
use quorlock_embedded::{Server, ServerConfig};
use quorlock_tokio::{Builder, Client, Guard, TokioRuntime};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const LEASE: Duration = Duration::from_millis(500);
/// How long Bob waits for the lock, and a client for its last releases.
const PATIENCE: Duration = Duration::from_secs(30);

fn main() -> Outcome<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let (fenced, early) = match arguments.as_slice() {
        [] => (true, false),
        [word] if word == "--unfenced" => (false, false),
        [word] if word == "--early" => (true, true),
        _ => return Err("usage: quorlock-fencing [--unfenced | --early]".into()),
    };
    let start = |_| Server::start(ServerConfig::default(), "127.0.0.1:0");
    let nodes: Vec<Server> = (0..5).map(start).collect::<Result<_, _>>()?;
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("accounts.db");
    Account::create(&path, 100)?;

    let (to_bob, from_ann) = mpsc::channel();
    let (to_ann, from_bob) = mpsc::channel();
    let (nodes, path) = (nodes.as_slice(), path.as_path());
    thread::scope(|scope| {
        // Each thread owns its ends of the channels. If it fails, they close, and the other thread stops waiting.
        let threads = [
            scope.spawn(move || ann(nodes, path, fenced, &to_bob, &from_bob)),
            scope.spawn(move || bob(nodes, path, (fenced, early), &to_ann, &from_ann)),
        ];
        threads.into_iter().try_for_each(|thread| {
            thread
                .join()
                .unwrap_or_else(|_| Err("a thread has panicked".into()))
        })
    })?;
    let balance = Account::open(path, fenced)?.balance()?;
    println!("in the end the balance is {balance}");
    Ok(())
}

/// Takes 30 out of the account, with a pause between reading and writing.
fn ann(
    nodes: &[Server],
    path: &Path,
    fenced: bool,
    to_bob: &Sender<()>,
    from_bob: &Receiver<()>,
) -> Outcome<()> {
    let account = Account::open(path, fenced)?;
    alone(async {
        let (client, guard) = lock(nodes).await?;
        let token = guard.token().ok_or("a lock without a token")?;
        let balance = account.read(token)?;
        println!("Ann holds the lock, token {token}, and reads {balance}");
        to_bob.send(())?;
        // This blocks the runtime, like a stopped process or a suspended machine. So the client neither renews the lease
        // nor reports its loss.
        from_bob.recv()?;
        let rows = account.write(balance - 30, token)?;
        println!("Ann wakes up and writes {}: {rows} rows", balance - 30);
        // Bob may have ended already
        let _ = to_bob.send(());
        println!("Ann's release: {}", guard.release().await);
        client.close(PATIENCE).await;
        Ok(())
    })
}

/// Puts 50 into the account.
fn bob(
    nodes: &[Server],
    path: &Path,
    (fenced, early): (bool, bool),
    to_ann: &Sender<()>,
    from_ann: &Receiver<()>,
) -> Outcome<()> {
    let account = Account::open(path, fenced)?;
    from_ann.recv()?;
    alone(async {
        let (client, guard) = lock(nodes).await?;
        let token = guard.token().ok_or("a lock without a token")?;
        let balance = account.read(token)?;
        println!("Bob holds the lock, token {token}, and reads {balance}");
        if early {
            to_ann.send(())?;
            from_ann.recv()?;
        }
        let rows = account.write(balance + 50, token)?;
        println!("Bob writes {}: {rows} rows", balance + 50);
        println!("Bob's release: {}", guard.release().await);
        client.close(PATIENCE).await;
        if !early {
            to_ann.send(())?;
        }
        Ok(())
    })
}

/// Runs on a runtime of its own, so that one holder's pause is not the other's.
fn alone(work: impl Future<Output = Outcome<()>>) -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(work)
}

/// Waits for the lock of the account.
async fn lock(nodes: &[Server]) -> Outcome<(Client, Guard)> {
    let urls = nodes
        .iter()
        .map(|node| format!("redis://{}", node.address()));
    // In the runtime that Ann blocks: by default the client has a thread of its own and would go on renewing her lease.
    let builder = Builder::new(|| Ok(Arc::new(TokioRuntime::current()?)));
    let client = builder.nodes(urls)?.build()?;
    let request = client.lock("account-1").ttl(LEASE);
    let guard = request.acquire_within(PATIENCE).await?;
    Ok((client, guard))
}
