//! The `quorlock` command: runs programs under a distributed lock.
//!
//! `core/docs/map.md` in the repository has a line for each file.

mod args;
mod arm;
mod client;
mod deadline;
mod exit;
mod keeper;
mod list;
mod nodes;
mod observer;
mod report;
mod run;
mod seeds;
mod signals;
mod status;
mod supervise;
mod watch;

use std::io::{self, Write};
use std::process::ExitCode;

use crate::args::{Action, LockArgs, StatusArgs};
use crate::exit::{Exit, Failed};

fn main() -> ExitCode {
    let ended = keeper::run_helper().unwrap_or_else(follow_command_line);
    let exit = ended.unwrap_or_else(|Failed { exit, error }| {
        report::complain(error);
        exit
    });
    exit.end()
}

fn follow_command_line() -> Result<Exit, Failed> {
    signals::let_signals_end_first_process();
    match Action::read(std::env::args_os()) {
        Ok(action) => match action {
            Action::Arm(args) => report::answer(arm::arm(&args)?, args.json),
            Action::Run(args) => run::run(&args),
            Action::List(args) => report::answer(list::list(&args)?, args.ask.json),
            Action::Status(StatusArgs { key, ask }) => {
                report::answer(status::status(&ask, key, false)?, ask.json)
            }
            Action::Unlock(LockArgs { key, ask }) => {
                report::answer(status::status(&ask, Some(key), true)?, ask.json)
            }
            Action::Watch(args) => client::block_on(watch::watch(&args)),
        },
        Err(help) if help.exit_code() == 0 => report::written(help.print()).map(|()| Exit::SUCCESS),
        Err(error) => {
            // the error quotes an argument, such as a ticket from a queue
            let text = error.to_string();
            let lines: Vec<_> = text.split('\n').map(report::printable).collect();
            // if this fails, there is no other place for the error
            let _ = io::stderr().write_all(lines.join("\n").as_bytes());
            Ok(Exit::USAGE)
        }
    }
}
