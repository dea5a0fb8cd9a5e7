//! How fast locks are taken: quorlock beside what the servers can do, and beside another library.
//!
//! ```text
//! cargo run --release -p quorlock-speed -- [--short] [--write] [QUESTION...]
//! ```
//!
//! It starts its own servers. Subjects take turns in short rounds, so that a busy machine disturbs all of them alike; the
//! ratios of the medians are what counts. Each question is a module, and `--write` puts all answers into RESULTS.md.
#![allow(
    clippy::cast_precision_loss,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a benchmark that can't go on ends with clear words"
)]

mod alone;
mod bursts;
mod commands;
mod contended;
mod counts;
mod figures;
mod free;
mod held;
mod in_memory;
mod raw;
mod round;
mod subject;
mod wake;

use core::time::Duration;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::thread;

use clap::{Parser, ValueEnum};
use quorlock_tests::servers::{Fleet, Make, Options};

use crate::subject::Subject;

/// How fast locks are taken.
#[derive(Parser)]
struct Arguments {
    /// What to measure; everything if nothing is named.
    #[arg(value_enum)]
    questions: Vec<Question>,
    /// Takes half a minute: fewer rounds, fewer combinations, Redis 7 only. `bursts`, `counts` and `held` must be named.
    #[arg(long)]
    short: bool,
    /// Writes what it prints into RESULTS.md.
    #[arg(long)]
    write: bool,
    /// Takes many locks and prints how much memory they need: the program calls itself with this.
    #[arg(long, hide = true)]
    hold: Option<Subject>,
    /// Competes for one key: the program calls itself with this.
    #[arg(long, hide = true)]
    compete: Option<Subject>,
    /// Waits for a lock again and again: the program calls itself with this.
    #[arg(long, hide = true)]
    wait: Option<Subject>,
    /// The nodes for `hold`, `compete` and `wait`.
    #[arg(long, num_args = 1.., hide = true)]
    urls: Vec<String>,
    /// Takes locks of nodes in memory: the program calls itself with this under valgrind.
    #[arg(long, num_args = 3, value_names = ["NODES", "TASKS", "PAIRS"], hide = true)]
    count: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Question {
    Alone,
    Bursts,
    Contended,
    Counts,
    Free,
    Held,
    Wake,
}

/// How much is measured.
struct Effort {
    nodes: &'static [usize],
    tasks: &'static [usize],
    rounds: usize,
    /// Rounds with the most tasks, whose rates scatter most.
    busy_rounds: usize,
    /// Length of a round.
    span: Duration,
}

// The numbers of rounds are odd, so that each figure has a median.
const LONG: Effort = Effort {
    nodes: &[1, 3, 5],
    tasks: &[1, 64, 1024],
    rounds: 5,
    busy_rounds: 11,
    span: Duration::from_millis(250),
};

/// For Redis 8 and Valkey. Only many tasks keep a server busy, so fewer tasks would show no difference to Redis 7.
const BUSY: Effort = Effort {
    tasks: SHORT.tasks,
    busy_rounds: 7,
    ..LONG
};

const SHORT: Effort = Effort {
    nodes: &[1, 5],
    tasks: &[1024],
    rounds: 3,
    busy_rounds: 3,
    span: Duration::from_millis(150),
};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(subject) = arguments.compete {
        contended::take_part(subject, &arguments.urls);
        return ExitCode::SUCCESS;
    }
    if let Some(subject) = arguments.wait {
        wake::wait(subject, &arguments.urls);
        return ExitCode::SUCCESS;
    }
    if let Some(subject) = arguments.hold {
        held::hold(subject, &arguments.urls);
        return ExitCode::SUCCESS;
    }
    if let [nodes, tasks, pairs] = arguments.count[..] {
        counts::run(nodes, tasks, pairs);
        return ExitCode::SUCCESS;
    }
    let (effort, makes) = if arguments.short {
        (&SHORT, &[Make::Redis7][..])
    } else {
        (&LONG, &[Make::Redis7, Make::Redis8, Make::Valkey9][..])
    };
    let takes_long = |question| {
        matches!(
            question,
            Question::Bursts | Question::Counts | Question::Held
        )
    };
    let wanted = |question| match &arguments.questions[..] {
        [] => !(arguments.short && takes_long(question)),
        named => named.contains(&question),
    };
    let mut text = String::new();
    let mut say = |words: String| {
        println!("{words}");
        text += &(words + "\n");
    };
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().unwrap_or_default();
    let cores = thread::available_parallelism().map_or(0, usize::from);
    say(format!(
        "# How fast locks are taken\n\nOn {cores} cores, at a load of {load} when it began. Rates scatter on a busy machine; \
         processor times less so.\n"
    ));
    let mut broken = false;
    if wanted(Question::Counts) {
        say(counts::in_client(&mut broken));
    }
    for make in makes {
        let program = match make.program() {
            Ok(program) => program,
            Err(reason) => {
                say(format!("There is no {make} here: {reason}\n"));
                continue;
            }
        };
        let fleet = Fleet::start_with(5, &Options::new().with_binary(&program));
        say(format!("## {make}\n"));
        if wanted(Question::Counts) {
            say(counts::on_server(*make, &program, &mut broken));
        }
        if wanted(Question::Free) {
            let is_main = *make == Make::Redis7;
            say(free::measure(&fleet, if is_main { effort } else { &BUSY }));
        }
        // what follows depends on the client more than on the server
        if *make != Make::Redis7 {
            continue;
        }
        if wanted(Question::Alone) {
            say(alone::measure(&fleet, effort));
        }
        if wanted(Question::Wake) {
            say(wake::measure(&fleet, effort));
        }
        if wanted(Question::Contended) {
            say(contended::measure(&fleet, effort));
        }
        if wanted(Question::Bursts) {
            say(bursts::measure(&fleet));
        }
        if wanted(Question::Held) {
            say(held::measure(&fleet));
        }
    }
    if arguments.write {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("RESULTS.md");
        fs::write(path, text).expect("writing the results");
    }
    ExitCode::from(u8::from(broken))
}
