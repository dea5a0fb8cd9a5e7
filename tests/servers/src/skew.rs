//! Controls the wall clock of a server: shifted, faster, slower or frozen, at any time.
//!
//! The server loads a small C library (`tests/servers/shim/skew.c`, compiled here with `cc`), which reads the time from a file.

use core::time::Duration;
use std::env;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use tempfile::TempDir;

use crate::repository::build_if_old;
use crate::servers::Options;

/// The source of the library.
const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/shim/skew.c");

/// The normal speed of a clock, in millionths.
const REAL_SPEED: i64 = 1_000_000;

/// A wall clock for servers that are started with [`Skew::steer`]. It shows the real time at first.
///
/// Several servers may share a clock. The monotonic clock does not change.
#[derive(Debug)]
pub struct Skew {
    directory: TempDir,
    library: PathBuf,
    plan: Mutex<Plan>,
}

/// The contents of the file.
#[derive(Debug)]
struct Plan {
    file: File,
    turn: u64,
    setting: Setting,
}

/// The clock showed `shown` at the real time `real`, and runs at `speed` millionths of the real speed. Times are microseconds
/// since 1970.
#[derive(Clone, Copy, Debug)]
struct Setting {
    real: i64,
    shown: i64,
    speed: i64,
}

impl Skew {
    /// Compiles the library into `directory`, which should be `CARGO_TARGET_TMPDIR`.
    ///
    /// Panics with the messages of the compiler if that fails.
    #[must_use]
    pub fn build(directory: &Path) -> Self {
        let library = directory.join("skew.so");
        build_if_old(&library, &[Path::new(SOURCE)], compile);
        let directory = tempfile::Builder::new()
            .prefix("quorlock-skew-")
            .tempdir()
            .expect("a temporary directory for a clock");
        let file = File::create(directory.path().join("clock")).expect("the file of a clock");
        let now = real_now();
        let setting = Setting {
            real: now,
            shown: now,
            speed: REAL_SPEED,
        };
        let mut plan = Plan {
            file,
            turn: 0,
            setting,
        };
        plan.write(setting);
        Self {
            directory,
            library,
            plan: Mutex::new(plan),
        }
    }

    /// Options of a server that shows this clock.
    #[must_use]
    pub fn steer(&self, options: Options) -> Options {
        // this thread sleeps until a time of the wall clock: if that is behind the real time, it never sleeps
        let options = options.with_line("jemalloc-bg-thread no");
        let variables = self.environment().into_iter();
        variables.fold(options, |options, (name, value)| {
            options.with_environment(name, value)
        })
    }

    /// The environment of a process that shows this clock.
    #[must_use]
    pub fn environment(&self) -> [(&'static str, PathBuf); 2] {
        let file = self.directory.path().join("clock");
        [
            ("LD_PRELOAD", self.library.clone()),
            ("QUORLOCK_SKEW_FILE", file),
        ]
    }

    /// Stops the clock at a time since 1970.
    pub fn freeze(&self, at: Duration) {
        self.plan().write(Setting {
            real: real_now(),
            shown: micros(at),
            speed: 0,
        });
    }

    /// Changes the speed of the clock: 1,000,000 is the real speed, 1,500,000 is 50 % faster.
    pub fn run(&self, millionths: u32) {
        let mut plan = self.plan();
        let (real, shown) = plan.setting.read();
        plan.write(Setting {
            real,
            shown,
            speed: i64::from(millionths),
        });
    }

    /// Sets the clock forward without changing its speed.
    pub fn forward(&self, by: Duration) {
        self.step(micros(by));
    }

    /// Sets the clock back without changing its speed.
    pub fn back(&self, by: Duration) {
        self.step(-micros(by));
    }

    /// The time on the clock, since 1970.
    #[must_use]
    pub fn shown(&self) -> Duration {
        let (_, shown) = self.plan().setting.read();
        Duration::from_micros(u64::try_from(shown).expect("a time after 1970"))
    }

    fn step(&self, by: i64) {
        let mut plan = self.plan();
        let (real, shown) = plan.setting.read();
        let speed = plan.setting.speed;
        plan.write(Setting {
            real,
            shown: shown + by,
            speed,
        });
    }

    fn plan(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Plan {
    /// Writes a setting into the unused half of the file, and then the counter that selects this half.
    fn write(&mut self, setting: Setting) {
        const TURN: u64 = 8;
        const SETTING: u64 = 24;
        let turn = self.turn + 1;
        let numbers = [setting.real, setting.shown, setting.speed];
        let bytes: Vec<u8> = numbers
            .iter()
            .flat_map(|number| number.to_ne_bytes())
            .collect();
        self.file
            .write_all_at(&bytes, TURN + turn % 2 * SETTING)
            .expect("writing the clock's setting");
        self.file
            .write_all_at(&turn.to_ne_bytes(), 0)
            .expect("writing the clock's turn");
        self.turn = turn;
        self.setting = setting;
    }
}

impl Setting {
    /// The real time, and the time on the clock.
    fn read(&self) -> (i64, i64) {
        let real = real_now();
        (
            real,
            self.shown + (real - self.real) * self.speed / REAL_SPEED,
        )
    }
}

fn compile(library: &Path) {
    let compiler = env::var_os("CC").unwrap_or_else(|| "cc".into());
    let output = Command::new(&compiler)
        .args([
            "-std=c11", "-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o",
        ])
        .args([library.as_os_str(), SOURCE.as_ref()])
        .output()
        .unwrap_or_else(|error| {
            panic!(
                "{} is needed to build {SOURCE}: {error}",
                compiler.display()
            )
        });
    assert!(
        output.status.success(),
        "{SOURCE} does not compile:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn real_now() -> i64 {
    micros(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a time after 1970"),
    )
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).expect("a time that fits 64 bits")
}
