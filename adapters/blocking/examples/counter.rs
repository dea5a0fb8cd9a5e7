//! Adds to a number in a file, which only a lock protects, without async:
//! `cargo run -p quorlock-blocking --example counter -- FILE TIMES HOLD_MS LEASE_MS NODE..`
//!
//! The file does not compare fencing tokens. So a process that is paused just before it writes can overwrite a later number, and
//! only its release reports that. `core/docs/fencing.md` shows how to prevent it.

use core::error::Error;
use core::time::Duration;
use std::path::Path;
use std::time::Instant;
use std::{env, fs, io};

use quorlock_blocking::{BlockingClient, Verdict, builder};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let mut next = || arguments.next().ok_or("an argument is missing");
    let (file, times, hold, lease) = (next()?, next()?.parse::<u32>()?, next()?, next()?);
    let (hold, lease) = (
        Duration::from_millis(hold.parse()?),
        Duration::from_millis(lease.parse()?),
    );
    let client = BlockingClient::from(builder().nodes(arguments)?.build()?);
    let key = Path::new(&file).file_name().ok_or("give a file")?;

    let mut done = 0;
    while done < times {
        let guard = client.lock(key.as_encoded_bytes()).ttl(lease).acquire()?;
        let number: u64 = match fs::read_to_string(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            text => text?.trim().parse()?,
        };
        let writes = guard.lost_within(hold).is_none();
        if writes {
            // a crash must not leave an empty file
            let new = format!("{file}.{}", guard.owner());
            fs::write(&new, format!("{}\n", number + 1))?;
            fs::rename(new, &file)?;
            done += 1;
        } else {
            let left = guard.valid_until();
            let left = left.saturating_duration_since(Instant::now());
            println!("lost {left:?} before the end of its validity");
        }
        let asked = Instant::now();
        let verdict = guard.release().verdict;
        println!("released after {:?}", asked.elapsed());
        if writes && verdict == Verdict::ExpiredEarlier {
            return Err("the lock was lost: the number may be wrong".into());
        }
    }
    client.close(Duration::from_secs(1));
    Ok(())
}
