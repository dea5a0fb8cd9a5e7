//! A web service with several replicas, of which only one at a time changes an account: `cargo run -p quorlock-tokio
//! --example service -- PORT DIRECTORY NODE...`
//!
//! `POST /accounts/NAME` adds 1 to the number in the file NAME. `/metrics` is for Prometheus, and `/ready` says whether
//! enough nodes vote. On SIGTERM, the service finishes the current requests and releases its locks.
//!
//! Status 503 means that nothing was changed, so the caller may repeat the request. After status 500, the account may have
//! changed. The files do not compare fencing tokens, so a replica that is paused just before it writes can still overwrite a
//! later change. `core/docs/fencing.md` shows how to prevent that.

use core::error::Error;
use core::time::Duration;
use std::path::PathBuf;
use std::{env, fs, io, thread};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use quorlock_tokio::{Client, Guard};
use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

#[derive(Clone)]
struct Service {
    client: Client,
    directory: PathBuf,
}

/// Any error, as the client of the service sees it.
type Failure = (StatusCode, String);

async fn add(
    State(service): State<Service>,
    Path(account): Path<String>,
) -> Result<String, Failure> {
    // a name such as `../a` would leave the directory, and `./a` would be the file of `a` under another lock; on macOS, `A` too
    let is_plain = |it| matches!(it, '0'..='9' | 'a'..='z');
    if !account.chars().all(is_plain) {
        let words = "the name of an account may only have lowercase letters and digits";
        return Err((StatusCode::BAD_REQUEST, words.to_owned()));
    }
    let lock = service.client.lock(format!("account:{account}"));
    let guard = lock.acquire_within(Duration::from_secs(10)).await;
    let guard = guard.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    let failed = |error: &dyn Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    let file = service.directory.join(&account);
    let changed = guard.run(increment(file, &guard)).await;
    let changed = changed.map_err(|lost| failed(&lost))?;
    if let Some(lost) = guard.release().await.lost {
        return Err(failed(&lost));
    }
    Ok(changed.map_err(|error| failed(&error))?.to_string())
}

async fn increment(file: PathBuf, guard: &Guard) -> io::Result<u64> {
    let number: u64 = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        text => text?.trim().parse().map_err(io::Error::other)?,
    };
    // for example, a request to another service
    tokio::time::sleep(Duration::from_millis(1)).await;
    // A crash of the process or a full disk must not leave half a file. A former holder must not write to the same new file.
    let new = file.with_extension(guard.owner().to_string());
    fs::write(&new, (number + 1).to_string())?;
    // `Guard::run` can only stop the work where it awaits, and the write may have taken long
    if !guard.is_held() {
        fs::remove_file(new)?;
        return Err(io::Error::other("the lock is lost"));
    }
    fs::rename(new, file)?;
    Ok(number + 1)
}

async fn ready(State(service): State<Service>) -> Result<&'static str, Failure> {
    match service.client.ready(Duration::ZERO).await {
        Ok(_) => Ok("ready"),
        Err(not_ready) => Err((StatusCode::SERVICE_UNAVAILABLE, not_ready.to_string())),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let (Some(port), Some(directory)) = (arguments.next(), arguments.next()) else {
        return Err("usage: service PORT DIRECTORY NODE...".into());
    };
    let client = quorlock_tokio::builder().nodes(arguments)?.build()?;
    let service = Service {
        client: client.clone(),
        directory: directory.into(),
    };
    let metrics =
        |State(service): State<Service>| async move { service.client.metrics().to_string() };
    let routes = Router::new()
        .route("/accounts/{account}", post(add))
        .route("/metrics", get(metrics))
        .route("/ready", get(ready))
        .with_state(service);
    let listener = TcpListener::bind(("127.0.0.1", port.parse()?)).await?;
    let (terminate, terminated) = oneshot::channel();
    let mut signals = Signals::new([SIGTERM])?;
    thread::spawn(move || {
        signals.forever().next();
        let _ = terminate.send(());
    });
    let ended = async move {
        let _ = terminated.await;
    };
    axum::serve(listener, routes)
        .with_graceful_shutdown(ended)
        .await?;
    client.close(Duration::from_secs(2)).await;
    Ok(())
}
