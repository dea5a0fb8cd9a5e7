//! Runs many seeds, or one scenario: `cargo run --release -p quorlock-simulation --bin simulate -- --help`.

use core::time::Duration;
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use clap::Parser;
use quorlock_simulation::picture::render;
use quorlock_simulation::scenarios::{self, Scenario};
use quorlock_simulation::sweep::{Failure, Kept, Progress, shrink, sweep};
use quorlock_simulation::{Plan, Profile, Required, Tally, Violation, record, run};

/// A sweep ends after this many failures. One of them is small enough to read.
const FAILURES: u64 = 50;

/// A sweep with fewer seeds may miss common events.
const SEEDS_TO_SHOW_ANYTHING: u64 = 100;

fn main() -> ExitCode {
    let args = Args::parse();
    let done = match &args.scenario {
        Some(name) => play(name, !args.off, args.svg.as_deref()),
        None => seeds(&args),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("simulate: {error}");
            ExitCode::from(74)
        }
    }
}

/// Runs the seeds. Returns true if no invariant was violated and the counts are large enough.
fn seeds(args: &Args) -> io::Result<bool> {
    let plan = |seed| {
        let plan = args.profile.plan(seed);
        kept(args, &plan).of(&plan)
    };
    let progress = Progress::default();
    let began = Instant::now();
    let (tally, failures) = with_progress(&progress, args.seeds, || {
        sweep((args.from, args.seeds), FAILURES, &progress, plan)
    });
    let subset = args.operations.is_some() || args.faults.is_some();
    let is_judged = args.profile.breaks().is_empty()
        && args.seeds >= SEEDS_TO_SHOW_ANYTHING
        && failures.is_empty()
        && !subset;
    let required = if is_judged {
        Required::of(args.profile, &tally, args.seeds)
    } else {
        Vec::new()
    };
    print_table(&tally, progress.done(), began.elapsed(), &required);
    println!("{:30}{:>14}", "violations", failures.len());
    for failure in &failures {
        println!("seed {}: {}", failure.seed, failure.violation);
    }
    if let Some(least) = least(&failures, plan) {
        least.print(args, &kept(args, &args.profile.plan(least.seed)));
        draw_in(args.svg.as_deref(), &least.plan, &least.heading())?;
        return Ok(false);
    }
    let heading = format!("Seed {} of {}", args.from, args.profile.name());
    draw_in(args.svg.as_deref(), &plan(args.from), &heading)?;
    Ok(required.iter().all(Required::is_met))
}

/// The part of a plan that the command line selects.
fn kept(args: &Args, plan: &Plan) -> Kept {
    let mut kept = Kept::all(plan);
    if let Some(operations) = &args.operations {
        kept.operations.clone_from(&operations.0);
    }
    if let Some(faults) = &args.faults {
        kept.faults.clone_from(&faults.0);
    }
    kept
}

/// Draws the run of a plan into a file, if the command line names one.
fn draw_in(file: Option<&Path>, plan: &Plan, heading: &str) -> io::Result<()> {
    let Some(file) = file else {
        return Ok(());
    };
    let (_, trace) = record(plan);
    fs::write(file, render(&trace, heading))?;
    println!("drawn in {}", file.display());
    Ok(())
}

/// Runs many seeds of the simulation, or one scenario, and reports violated invariants.
///
/// Exits with 1 if an invariant was violated, or if the sweep did not cover every kind of event. It reduces a failure to its
/// smallest part, and prints the command that repeats it.
#[derive(Debug, Parser)]
struct Args {
    /// The number of seeds.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The kind of runs: cluster, crowded, failovers, fair, mixed, restricted, safe, strict and tickets have all protections
    /// on. The others lack one.
    #[arg(long, default_value = "safe", value_parser = profile)]
    profile: Profile,
    /// Only these operations of each plan, by number. An empty text means none.
    #[arg(long, value_parser = numbers)]
    operations: Option<Numbers>,
    /// Only these faults of each plan, by number. An empty text means none.
    #[arg(long, value_parser = numbers)]
    faults: Option<Numbers>,
    /// Runs this scenario instead of seeds.
    #[arg(long, conflicts_with_all = ["seeds", "from", "profile"])]
    scenario: Option<String>,
    /// Runs the scenario without its protection.
    #[arg(long, requires = "scenario")]
    off: bool,
    /// Draws the scenario, or the smallest failure, or else the first seed.
    #[arg(long)]
    svg: Option<PathBuf>,
}

/// Numbers of operations or faults.
#[derive(Clone, Debug)]
struct Numbers(Vec<usize>);

fn profile(name: &str) -> Result<Profile, String> {
    let mut all = Profile::ALL.into_iter();
    all.find(|profile| profile.name() == name).ok_or_else(|| {
        let names = Profile::ALL.map(Profile::name);
        format!("there are {}", names.join(", "))
    })
}

fn numbers(text: &str) -> Result<Numbers, String> {
    let words = text.split(',').filter(|word| !word.is_empty());
    let numbers: Result<_, _> = words.map(str::parse).collect();
    numbers
        .map(Numbers)
        .map_err(|_| "numbers with commas between them".into())
}

/// The smallest of all failures.
#[derive(Debug)]
struct Least {
    seed: u64,
    plan: Plan,
    violation: Violation,
    kept: Kept,
}

/// Reduces every failure, and returns the smallest one.
fn least(failures: &[Failure], plan: impl Fn(u64) -> Plan) -> Option<Least> {
    let shrunk = failures.iter().map(|failure| {
        let whole = plan(failure.seed);
        let kept = shrink(&whole, failure.violation.invariant);
        let plan = kept.of(&whole);
        let violation = run(&plan).violation;
        Least {
            seed: failure.seed,
            plan,
            violation: violation.unwrap_or_else(|| failure.violation.clone()),
            kept,
        }
    });
    shrunk.min_by_key(|least| least.kept.size())
}

impl Least {
    /// Prints what happened and how to repeat it. `before` is the part of the plan that the command line has selected.
    fn print(&self, args: &Args, before: &Kept) {
        let number = |of: &[usize], at: &[usize]| -> String {
            let numbers = at.iter().filter_map(|at| of.get(*at));
            let words: Vec<String> = numbers.map(usize::to_string).collect();
            words.join(",")
        };
        println!(
            "\nthe smallest failure, seed {}: {}",
            self.seed, self.violation
        );
        for operation in &self.plan.operations {
            println!("  {operation:?}");
        }
        for fault in &self.plan.faults {
            println!("  {fault:?}");
        }
        println!(
            "repeat it: cargo run --release -p quorlock-simulation --bin simulate -- --profile {} --from {} --seeds 1 \
             --operations '{}' --faults '{}' --svg run.svg",
            args.profile.name(),
            self.seed,
            number(&before.operations, &self.kept.operations),
            number(&before.faults, &self.kept.faults),
        );
    }

    /// The heading of its picture.
    fn heading(&self) -> String {
        format!("Seed {}\n{}", self.seed, self.violation.invariant)
    }
}

/// Runs `work`, and shows its progress.
fn with_progress<T>(progress: &Progress, all: u64, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        scope.spawn(|| show(progress, all));
        work()
    })
}

fn show(progress: &Progress, all: u64) {
    let terminal = io::stderr().is_terminal();
    let pause = Duration::from_millis(if terminal { 200 } else { 5_000 });
    let (start, end) = if terminal { ("\r", "") } else { ("", "\n") };
    let began = Instant::now();
    let mut told = began;
    while !progress.is_over() {
        thread::sleep(Duration::from_millis(20));
        if told.elapsed() >= pause {
            told = Instant::now();
            let (done, failed) = (progress.done(), progress.failed());
            let seconds = began.elapsed().as_secs();
            eprint!("{start}{done} of {all} seeds, {failed} failed, {seconds} s{end}");
            // a failure to show the progress must not end the sweep
            let _ = io::stderr().flush();
        }
    }
    if terminal && told > began {
        eprintln!();
    }
}

/// Runs a scenario with or without its protection. Returns true if the result is as expected.
///
/// # Errors
/// There is no such scenario, or the picture can't be written.
fn play(name: &str, on: bool, svg: Option<&Path>) -> io::Result<bool> {
    let Some(scenario) = Scenario::find(name) else {
        let names: Vec<&str> = scenarios::all().map(|scenario| scenario.name).collect();
        let all = names.join(" ");
        return Err(io::Error::other(format!(
            "no scenario {name}; there are {all}"
        )));
    };
    let Some(version) = scenario.version(on) else {
        let how = if on { "on" } else { "off" };
        let shown = "see the table in tests/simulation/README.md";
        return Err(io::Error::other(format!(
            "{name} {how} is not simulated; {shown}"
        )));
    };
    println!("{name}: {}\n{}", scenario.story, version.how);
    let checked = version.check();
    match &checked {
        Ok(outcome) => match &outcome.violation {
            None => println!("every invariant held, as expected"),
            Some(violation) => println!("violated, as expected: {violation}"),
        },
        Err(error) => println!("not as expected: {error}"),
    }
    if let (Some(file), Some(picture)) = (svg, scenario.picture(on)) {
        fs::write(file, picture)?;
        println!("drawn in {}", file.display());
    }
    Ok(checked.is_ok())
}

/// Prints the counts, with the least value if there is one.
fn print_table(tally: &Tally, seeds: u64, took: Duration, required: &[Required]) {
    row("seeds", &seeds.to_string());
    row("simulated seconds", &tally.span.as_secs().to_string());
    row("seconds", &format!("{:.1}", took.as_secs_f64()));
    let micros = took.as_micros().max(1);
    let per_second = u128::from(tally.events) * 1_000_000 / micros;
    row("events per second", &per_second.to_string());
    for (what, count) in tally.rows() {
        let least = required.iter().find(|required| required.what == what);
        let verdict = least.map_or(String::new(), |required| {
            let word = if required.is_met() { "ok" } else { "TOO FEW" };
            format!("   at least {}: {word}", required.least)
        });
        row(what, &format!("{count}{verdict}"));
    }
}

/// Aligns the numbers, whatever follows them.
fn row(what: &str, text: &str) {
    let (number, rest) = text.split_once(' ').unwrap_or((text, ""));
    let line = format!("{what:30}{number:>14} {rest}");
    println!("{}", line.trim_end());
}
