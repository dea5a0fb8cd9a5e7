//! The server programs that tests run on, and tests that run on each of them.

use core::fmt;
use std::fs;
use std::path::PathBuf;

use super::Options;
use crate::repository::target;

/// A server program and its major version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Make {
    /// Redis 6.2, which `sh tests/run setup` installs.
    Redis6,
    /// The system's own `redis-server`; 7.0 on Debian 12.
    Redis7,
    /// Redis 8.8, installed like Redis 6.
    Redis8,
    /// Valkey 9.1, installed in the same way.
    Valkey9,
}

/// The newest protocol that a server supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2 only. The server has no `HELLO`, like servers before Redis 6 and many proxies.
    Resp2,
    /// RESP3, if the client asks for it.
    #[default]
    Resp3,
}

impl Make {
    /// The path of the program, or the reason why it is not installed.
    ///
    /// Panics if nobody has tried to install it. Otherwise a test could be left out by mistake without anybody noticing.
    ///
    /// # Errors
    /// The reason that `sh tests/run setup` has written down.
    pub fn program(self) -> Result<PathBuf, String> {
        let (directory, name) = match self {
            Self::Redis6 => ("redis6", "redis-server"),
            Self::Redis7 => return Ok(PathBuf::from("redis-server")),
            Self::Redis8 => ("redis8", "redis-server"),
            Self::Valkey9 => ("valkey9", "valkey-server"),
        };
        let directory = target().join("servers").join(directory);
        let program = directory.join("bin").join(name);
        if program.is_file() {
            return Ok(program);
        }
        match fs::read_to_string(directory.join("missing")) {
            Ok(reason) => Err(reason.trim().to_owned()),
            Err(error) => panic!(
                "{self} is not installed in {} ({error}): run `sh tests/run setup` once",
                directory.display()
            ),
        }
    }
}

impl fmt::Display for Make {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Redis6 => "Redis 6",
            Self::Redis7 => "Redis 7",
            Self::Redis8 => "Redis 8",
            Self::Valkey9 => "Valkey 9",
        })
    }
}

/// Writes a test for each server program, `redis7::NAME` to `valkey9::NAME`, for each function that takes the [`Options`] of a
/// plain server. Redis 7 speaks RESP2 and the others RESP3, so that each function runs with both. Tests that don't choose a
/// server run on Redis 7 with RESP3.
///
/// With `newest protocol:` before the functions, all servers speak RESP3. `newer than Redis 7:` leaves that server out. Redis 6 runs
/// only the functions that follow `Redis 6:`, because many tests need settings or commands that it lacks.
///
/// ```
/// use quorlock_tests::connection::Connection;
/// use quorlock_tests::servers::{Options, Server};
///
/// quorlock_tests::on_each_make!(a_server_answers);
///
/// fn a_server_answers(plain: &Options) {
///     let server = Server::start(&plain.clone().with_line("maxmemory 10mb"));
///     Connection::to(&server).call(&["PING"]);
/// }
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! on_each_make {
    (@on $module:ident $make:ident $protocol:ident $($test:ident)+) => {
        mod $module {
            $(#[test] fn $test() {
                use $crate::servers::{Make, Protocol, run_on};
                run_on(Make::$make, Protocol::$protocol, super::$test);
            })+
        }
    };
    (@all $protocol:ident $($test:ident)+) => {
        $crate::on_each_make!(@on redis7 Redis7 $protocol $($test)+);
        $crate::on_each_make!(newer than Redis 7: $($test),+);
    };
    (Redis 6: $($test:ident),+ $(,)?) => {
        $crate::on_each_make!(@on redis6 Redis6 Resp3 $($test)+);
    };
    (newer than Redis 7: $($test:ident),+ $(,)?) => {
        $crate::on_each_make!(@on redis8 Redis8 Resp3 $($test)+);
        $crate::on_each_make!(@on valkey9 Valkey9 Resp3 $($test)+);
    };
    (newest protocol: $($test:ident),+ $(,)?) => {
        $crate::on_each_make!(@all Resp3 $($test)+);
    };
    ($($test:ident),+ $(,)?) => {
        $crate::on_each_make!(@all Resp2 $($test)+);
    };
}

/// Runs `test` with the options of a plain server, or prints why it is left out. [`on_each_make!`](crate::on_each_make) calls
/// this function.
pub fn run_on(make: Make, protocol: Protocol, test: impl FnOnce(&Options)) {
    match make.program() {
        Ok(program) => test(&Options::new().with_binary(program).with_protocol(protocol)),
        Err(reason) => println!("LEFT OUT, there is no {make} here: {reason}"),
    }
}
