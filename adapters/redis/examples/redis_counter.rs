//! Increments a number in a file that only a lock protects, over connections of redis-rs: `cargo run -p quorlock-redis
//! --example redis_counter -- FILE TIMES HOLD_MS LEASE_MS HOST:PORT [HOST:PORT ...]`
//!
//! The file does not compare fencing tokens. So a process that is paused just before it writes can overwrite a later number, and
//! only its release reports that. `core/docs/fencing.md` shows how to prevent it.

use core::error::Error;
use core::time::Duration;
use std::path::Path;
use std::time::Instant;
use std::{env, fs, io};

use quorlock_redis::Verdict;
use redis::Client;
use redis::aio::ConnectionManagerConfig;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let mut next = || arguments.next().ok_or("an argument is missing");
    let (file, times, hold, lease) = (next()?, next()?.parse::<u32>()?, next()?, next()?);
    let (hold, lease) = (
        Duration::from_millis(hold.parse()?),
        Duration::from_millis(lease.parse()?),
    );
    let mut connections = Vec::new();
    for node in arguments {
        // with longer pauses, redis-rs may connect again only after the lease has ended
        let config = ConnectionManagerConfig::new()
            .set_max_delay(Duration::from_millis(250))
            .set_number_of_retries(100);
        // a node that is down at the start can join later
        let connection =
            Client::open(format!("redis://{node}"))?.get_connection_manager_lazy(config)?;
        connections.push((node, connection));
    }
    let client = quorlock_redis::builder(connections)?.build()?;
    let result = count(&client, &file, times, hold, lease).await;
    // also after an error: the connections of redis-rs end with the runtime, and a release would be lost
    client.close(Duration::from_secs(1)).await;
    result
}

async fn count(
    client: &quorlock_redis::Client,
    file: &str,
    times: u32,
    hold: Duration,
    lease: Duration,
) -> Result<(), Box<dyn Error>> {
    let key = Path::new(file).file_name().ok_or("give a file")?;
    let mut done = 0;
    while done < times {
        let guard = client
            .lock(key.as_encoded_bytes())
            .ttl(lease)
            .acquire()
            .await?;
        let number: u64 = match fs::read_to_string(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            text => text?.trim().parse()?,
        };
        let writes = guard.run(tokio::time::sleep(hold)).await.is_ok();
        if writes {
            // a crash must not leave an empty file
            let new = format!("{file}.{}", guard.owner());
            fs::write(&new, format!("{}\n", number + 1))?;
            fs::rename(new, file)?;
            done += 1;
        } else {
            let left = guard
                .valid_until()
                .saturating_duration_since(Instant::now());
            println!("lost {left:?} before the end of its validity");
        }
        let asked = Instant::now();
        let verdict = guard.release().await.verdict;
        println!("released after {:?}", asked.elapsed());
        if writes && verdict == Verdict::ExpiredEarlier {
            return Err("the lock was lost: the number may be wrong".into());
        }
    }
    Ok(())
}
