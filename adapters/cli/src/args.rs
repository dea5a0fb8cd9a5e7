//! The command line: options, their help texts, and how their values are written.
#![allow(
    clippy::doc_markdown,
    rustdoc::broken_intra_doc_links,
    reason = "the doc comments of options are the help text, shown as they are"
)]

use core::error::Error;
use core::fmt::Display;
use core::time::Duration;
use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use bytes::Bytes;
use clap::builder::{
    BoolishValueParser, OsStringValueParser, PossibleValuesParser, Resettable, TypedValueParser,
};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, ValueEnum};
use quorlock_groups::Placement;
use quorlock_tokio::{
    Fencing, NodeUrl, Quorum, Replication, RestartCheck, Ticket, TicketError, Timing, Ttl,
};
use serde::{Deserialize, Serialize};

use crate::deadline::TTL_MIN;

/// The environment variable with the nodes, separated by commas or white space.
pub(crate) const NODES: &str = "QUORLOCK_NODES";

/// The environment variable with the shards, separated by white space.
pub(crate) const SHARDS: &str = "QUORLOCK_SHARDS";

const JOINED: &str =
    "an unknown option seems to include its value: write the option and its value as two words";
const STRAY_URL: &str = "the URL of a node can't be KEY, CMD or the value of another option: after the subcommand, give \
                         --node once for each URL, or --shard once for each group";
const STRAY_PEM: &str =
    "a text in PEM format is in the wrong place: options take the name of a file";
const STRAY_TICKET: &str = "a ticket can't be KEY, CMD or the value of another option: use `quorlock run --ticket TICKET CMD`";

impl Action {
    /// Parses a command line, which begins with the name of the program. An empty environment variable counts as unset, because
    /// compose files pass `QUORLOCK_RESTART_CHECK=` if the host has no such variable.
    ///
    /// # Errors
    /// The command line is not valid, or asks for help or the version.
    pub(crate) fn read(line: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let line: Vec<OsString> = line.into_iter().collect();
        let adapt = |arg: Arg| {
            let value = arg.get_env().and_then(env::var_os);
            // only --help-all shows the options that have a heading
            let is_common = arg.get_help_heading().is_none();
            // a user may have put a password or a URL into any variable
            let arg = arg.hide_short_help(!is_common).hide_env_values(true);
            // a flag that is off must not conflict with other options
            let is_flag = matches!(arg.get_action(), ArgAction::SetTrue);
            if value.is_some_and(|value| value.is_empty() || is_flag && is_off(value)) {
                arg.env(Resettable::Reset)
            } else {
                arg
            }
        };
        let subcommand = |it: clap::Command| {
            let help = Arg::new("help").short('h').long("help");
            let help = help.action(ArgAction::HelpShort).help_heading(None);
            let all = Arg::new("help_all").long("help-all");
            let all = all.action(ArgAction::HelpLong).help_heading(None);
            it.mut_args(adapt)
                .disable_help_flag(true)
                .arg(help.help("Print the common options"))
                .arg(all.help("Print all options"))
        };
        let declared = Self::command();
        let mut command = declared.clone().mut_subcommands(subcommand);
        let without_key = command.clone().mut_subcommand("run", without_key);
        let form = if replaces_key(without_key.clone(), &line) {
            without_key
        } else {
            command.clone()
        };
        let parsed = form.clone().try_get_matches_from(&line);
        let parsed = parsed.map_err(|error| name_variables(without_tip(error), form, &line));
        let read = parsed.map_err(hide_secrets).and_then(|mut matches| {
            if let Some(error) = unread_variable(&declared, &matches) {
                return Err(refusal(error));
            }
            let read = Self::from_arg_matches_mut(&mut matches)?;
            read.normalize(&line).map_err(refusal)
        });
        read.map_err(|error| {
            // shows the usage of the subcommand
            command.build();
            let used = line.get(1).and_then(|name| command.find_subcommand(name));
            error.format(&mut used.unwrap_or(&command).clone())
        })
    }

    /// Checks KEY, CMD and the TLS options, and applies the options that stand for other ones.
    fn normalize(mut self, line: &[OsString]) -> Result<Self, &'static str> {
        let (nodes, words): (_, Vec<&[u8]>) = match &self {
            Self::Arm(arm) => (&arm.nodes, Vec::new()),
            Self::List(list) => (&list.ask.nodes, vec![list.pattern.as_bytes()]),
            Self::Run(run) => {
                let keys = run.key.iter().chain(&run.keys).map(|key| &**key);
                let program = run.command.first().map(|it| it.as_bytes());
                (&run.nodes, keys.chain(program).collect())
            }
            Self::Status(it) => (&it.ask.nodes, it.key.as_deref().into_iter().collect()),
            Self::Unlock(lock) | Self::Watch(lock) => (&lock.ask.nodes, vec![&lock.key]),
        };
        if let Some(error) = nodes.stray_secret(&words) {
            return Err(error);
        }
        if let Self::Run(run) = &mut self {
            if (!run.keys.is_empty() || run.ticket.is_some()) && run.key.is_some() {
                return Err(
                    "--key and --ticket replace KEY: write all options first, and then CMD",
                );
            }
            // If `$KEY` is empty, `run $KEY -- sudo CMD` must not lock `sudo`. Only a key that looks like an option may follow `--`.
            let after_dashes = line.iter().skip_while(|word| *word != "--").skip(1);
            let after_dashes = after_dashes.count();
            if after_dashes > run.command.len()
                && run.key.as_ref().is_some_and(|key| !key.starts_with(b"-"))
            {
                return Err("KEY must come before `--`: quorlock run KEY -- CMD [ARGUMENT]..");
            }
            if let Some(ticket) = &run.ticket {
                // otherwise KEY would run as CMD, and use up the ticket
                if let [first, dashes, ..] = &*run.command
                    && first.as_bytes() == ticket.key()
                    && dashes == "--"
                    && after_dashes < run.command.len()
                {
                    return Err("--ticket replaces KEY: quorlock run --ticket TICKET -- CMD");
                }
                run.key = Some(ticket.key().clone());
                run.ttl = Ttl::new(ticket.ttl()).ok();
            }
            if run.once {
                run.wait = Some(Duration::ZERO);
            }
            let Some(program) = run.command.first() else {
                return Err("CMD is missing: quorlock run KEY CMD [ARGUMENT]..");
            };
            if program.as_bytes().starts_with(b"-") {
                return Err(
                    "CMD must not begin with `-`: write the options of quorlock before `--`",
                );
            }
        }
        Ok(self)
    }
}

/// An error of our own, which [`Action::read`] formats like those of clap. The user does not see its kind.
fn refusal(text: impl Display) -> clap::Error {
    clap::Error::raw(ErrorKind::UnknownArgument, text)
}

impl NodeArgs {
    /// The error if a word or a TLS option is a ticket or a node's URL, or a word is a PEM text. A later error would print that
    /// secret.
    fn stray_secret(&self, words: &[&[u8]]) -> Option<&'static str> {
        let files = [&self.ca_file, &self.cert_file, &self.key_file]
            .into_iter()
            .flatten();
        let files = files.map(|it| it.as_os_str().as_bytes());
        let values = files.chain(self.server_name.as_deref().map(str::as_bytes));
        let in_option = values.filter_map(stray).find(|it| *it != STRAY_PEM);
        let is_further_node = |word: &&[u8]| {
            let word = String::from_utf8_lossy(word);
            // after `--shard $LIST` without quotes, the second shard would be KEY
            self.shards.len() == 1 && is_shard(&word)
                || self.nodes.iter().any(|node| repeats_login(&word, node))
                || self
                    .shards
                    .iter()
                    .any(|it| repeats_login(first_url(&word), first_url(it)))
        };
        in_option
            .or_else(|| words.iter().copied().find_map(stray))
            .or_else(|| words.iter().any(is_further_node).then_some(STRAY_URL))
    }
}

/// Whether a word has the form `NAME=URL[,URL]..`. Bare hosts are not enough, because `job=nightly` may be a key.
fn is_shard(word: &str) -> bool {
    let (_, urls) = word.split_once('=').unwrap_or_default();
    let is_url = |text: &str| text.contains(':') && text.parse::<NodeUrl>().is_ok();
    urls.split(',').any(is_url)
}

/// The first URL in `NAME=URL[,URL]..`. Empty if the word has no `=`.
fn first_url(shard: &str) -> &str {
    let (_, urls) = shard.split_once('=').unwrap_or_default();
    urls.split(',').next().unwrap_or_default()
}

/// Whether a word has the user and the password of this node. If neither has a scheme, the same user is enough. Any other word with a
/// login may be a key, such as `user:alice@example.com`.
fn repeats_login(word: &str, node: &str) -> bool {
    let is_bare = !node.contains("://") && !word.contains("://");
    let mut logins = login_of(word).into_iter().zip(login_of(node));
    logins.any(|(ours, theirs)| ours == theirs || is_bare && ours.0 == theirs.0)
}

/// The user and the password in `[SCHEME://]USER:PASSWORD@HOST`.
fn login_of(word: &str) -> Option<(&str, &str)> {
    let (login, _) = word.rsplit_once('@')?;
    let login = login.split_once("://").map_or(login, |(_, rest)| rest);
    login.split_once(':')
}

/// Whether this process is a part of the command of another `quorlock run`.
pub(crate) fn is_inner() -> bool {
    env::var_os("QUORLOCK_VALID_UNTIL_MS").is_some_and(|it| !it.is_empty())
}

/// Returns an error if a `QUORLOCK_` variable is named like an option, but quorlock does not read it, such as `QUORLOCK_EVERY`.
/// Otherwise this host would silently lock in another way than the others. There is no error if the command line has that option, or
/// if an outer `quorlock run` has started this process. `command` must still declare the variables that are empty or off.
fn unread_variable(command: &clap::Command, matches: &ArgMatches) -> Option<String> {
    const WITHOUT_VARIABLE: [&str; 5] = ["at_least", "every", "nodes", "permits", "shards"];
    let (subcommand, given) = matches.subcommand().filter(|_| !is_inner())?;
    let stem = |name: &str| {
        let letters = name.replace(['-', '_'], "").to_lowercase();
        letters.trim_end_matches('s').to_owned()
    };
    let options = command.find_subcommand(subcommand)?.get_arguments();
    let matters =
        |it: &&Arg| it.get_env().is_some() || WITHOUT_VARIABLE.contains(&it.get_id().as_str());
    let options: Vec<_> = options.filter(matters).collect();
    env::vars_os().find_map(|(name, value)| {
        let name = name.to_str().filter(|_| !value.is_empty())?;
        let meant = stem(name.strip_prefix("QUORLOCK_")?);
        let arg = options.iter().find(|it| it.get_long().map(stem).as_ref() == Some(&meant))?;
        let (option, variable) = (arg.get_long()?, arg.get_env());
        let is_read = variable.is_some_and(|it| it == name) || [NODES, SHARDS].contains(&name);
        let is_given = given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
        let error = format!("quorlock does not read {name}: give --{option}, or rename the variable (see --help-all)");
        (!is_read && !is_given).then_some(error)
    })
}

/// Whether a variable has a value such as `0`, `no` or `false`.
fn is_off(value: OsString) -> bool {
    let parsed = BoolishValueParser::new().parse(&clap::Command::default(), None, value);
    parsed.is_ok_and(|is_on| !is_on)
}

/// Replaces an error that quotes a word which may have a secret.
fn hide_secrets(error: clap::Error) -> clap::Error {
    let words: Vec<_> = error.context().map(|(_, word)| word.to_string()).collect();
    // even a damaged ticket shows the key and its owner
    let is_ticket = words.iter().any(|word| word.starts_with("--ticket "));
    if let Some(fault) = error.source().filter(|_| is_ticket) {
        return refusal(format_args!("--ticket: {fault}"));
    }
    // clap leaves out the value of an unknown option after `=`, but not after another sign
    let is_sign = |it: char| !it.is_alphanumeric() && it != '-' && it != '_';
    let has_value = |word: &String| word.starts_with("--") && word.contains(is_sign);
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;
    let is_joined = is_unknown && words.iter().any(has_value);
    let has_login = |word: &String| word.rsplit_once('@').is_some_and(|it| it.0.contains(':'));
    let is_node = is_unknown && words.iter().any(has_login);
    let stray = words.iter().find_map(|word| stray(word.as_bytes()));
    let hidden = stray
        .or(is_joined.then_some(JOINED))
        .or(is_node.then_some(STRAY_URL));
    hidden.map_or(error, refusal)
}

/// Returns an error if `word` is the URL of a node, a ticket or a PEM text, because these may contain a secret. For example, after
/// `--node URL URL` the second URL would become KEY or CMD, and logs would show its password.
fn stray(word: &[u8]) -> Option<&'static str> {
    const SCHEMES: [&str; 6] = [
        "redis://",
        "rediss://",
        "sentinel://",
        "unix://",
        "valkey://",
        "valkeys://",
    ];
    let word = String::from_utf8_lossy(word).to_lowercase();
    let has = |part: &str| word.contains(part);
    if has("quorlock-ticket-1:") {
        return Some(STRAY_TICKET);
    }
    // many keys would also be valid host names or paths, so only these forms count
    let has_bare_password = |url: &str| {
        let has_parameter = url.contains("?pass=") || url.contains("&pass=");
        url.starts_with(':') && url.contains('@') || url.starts_with('/') && has_parameter
    };
    let is_url = |text: &str| text.parse::<NodeUrl>().is_ok();
    let is_node = (has("://") || has_bare_password(&word)) && is_url(&word);
    let (_, urls) = word.split_once('=').unwrap_or_default();
    // a comma separates URLs, or belongs to a password
    let mut urls = urls.split(',').chain([urls]).map(str::trim);
    let is_shard = urls.any(|it| has_bare_password(it) && is_url(it));
    // a list or a mistyped URL is not valid, but still has the password
    let has_password = |after_scheme: &str| {
        let login_and_host = after_scheme.split('/').next().unwrap_or_default();
        login_and_host.starts_with(':')
            || login_and_host.contains('@')
            // a password may contain `/`
            || login_and_host.contains(':') && after_scheme.contains('@')
            || has("password=")
            || has("pass=")
    };
    let mut after_schemes = SCHEMES.iter().flat_map(|scheme| word.split(scheme).skip(1));
    // the `:` before the password is missing, or a password follows an unknown scheme
    let has_login = has("@") && (SCHEMES.iter().any(|it| word.starts_with(it)) || has("://:"));
    if is_node || is_shard || has_login || after_schemes.any(has_password) {
        return Some(STRAY_URL);
    }
    has("-----begin ").then_some(STRAY_PEM)
}

/// The form of `run` with `--key` or `--ticket`. Its first word that is no option starts CMD, and all later options belong to CMD.
fn without_key(run: clap::Command) -> clap::Command {
    // clap can't remove an argument, so KEY becomes an option that no user writes
    run.mut_arg("key", |key| key.long("positional key").hide(true))
}

/// Whether `--key` or `--ticket` comes before the first word that is no option. This ignores other errors in the line. Otherwise
/// `read` could choose the form with KEY, and take an option of CMD, such as `-h`, for its own.
fn replaces_key(without_key: clap::Command, line: &[OsString]) -> bool {
    let parsed = without_key.ignore_errors(true).try_get_matches_from(line);
    let run = parsed.iter().find_map(|it| it.subcommand_matches("run"));
    run.is_some_and(|run| run.contains_id("keys") || run.contains_id("ticket"))
}

/// Removes the tip to write `--` before an unknown option. In `run KEY -- -c`, that option would be CMD.
fn without_tip(mut error: clap::Error) -> clap::Error {
    if error
        .get(ContextKind::Usage)
        .is_some_and(|it| it.to_string().contains("[CMD]"))
    {
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Adds a tip to `error` for each environment variable that has caused it. To find them, this leaves out one variable at a time,
/// and parses `line` again. A variable is a cause if the error then changes its kind, names fewer options, or goes away.
fn name_variables(
    mut error: clap::Error,
    mut command: clap::Command,
    line: &[OsString],
) -> clap::Error {
    let blamed = |error: &clap::Error| {
        let lists = [ContextKind::InvalidArg, ContextKind::PriorArg].map(|kind| error.get(kind));
        let lists = lists.iter().flatten().map(|list| format!("{list} "));
        let text: String = lists.collect();
        let words = text.split([' ', ',']).map(str::to_owned);
        words.collect::<BTreeSet<_>>()
    };
    let options = command
        .get_subcommands()
        .flat_map(clap::Command::get_arguments);
    let names = |arg: &Arg| Some((arg.get_long()?.to_owned(), arg.get_env()?.to_owned()));
    let mut tips = Vec::new();
    for (option, variable) in options.filter_map(names).collect::<BTreeSet<_>>() {
        if env::var_os(&variable).is_none() {
            continue;
        }
        let unset = |arg: Arg| match arg.get_env() {
            Some(name) if name == variable => arg.env(Resettable::Reset),
            _ => arg,
        };
        let without = command.clone().mut_subcommands(|it| it.mut_args(unset));
        let parsed = without.clone().try_get_matches_from(line);
        let other = parsed.err().filter(|other| other.kind() == error.kind());
        if other.is_some_and(|other| blamed(&other).is_superset(&blamed(&error))) {
            command = without;
        } else {
            tips.push(format!("--{option} comes from the variable {}", variable.display()).into());
        }
    }
    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// Run programs under a lock that a quorum of Redis servers grants.
#[derive(Debug, Parser)]
#[command(name = "quorlock", version, max_term_width = 100)]
pub(crate) enum Action {
    /// Let nodes vote under --restart-check strict. For administrators.
    ///
    /// For new servers, run it once with --bootstrap. Later, run it to see which nodes vote.
    ///
    /// Only armed nodes vote. An armed node stores the run id of its server. A node that was restarted or emptied is no longer
    /// armed, and does not vote for --max-ttl: by then, all locks that it had granted have ended. Clients arm it again when they
    /// connect. If the URLs have /DB, run this command once for each DB that has locks.
    ///
    /// Exit status: 0 every node votes; 64 bad arguments; 69 a node can't be reached, or refuses; 75 a node is in quarantine.
    Arm(ArmArgs),
    /// Run a command while holding a lock.
    ///
    /// Acquires the lock KEY, runs CMD, renews the lock while CMD runs, and releases it.
    ///
    /// CMD gets these variables: QUORLOCK_KEY, QUORLOCK_OWNER, QUORLOCK_VALID_UNTIL_MS (the end of the first lease, as Unix time in
    /// ms) and, unless fencing is off, QUORLOCK_TOKEN. This fencing token is a number that rises each time KEY is locked. Send it with
    /// every write, so that the storage can refuse a token below the highest one that it has seen. With several keys, QUORLOCK_KEYS
    /// and QUORLOCK_TOKENS have a line for each key (KEY and KEY=TOKEN), and replace QUORLOCK_KEY, QUORLOCK_OWNER and QUORLOCK_TOKEN.
    /// CMD does not get QUORLOCK_NODES and QUORLOCK_SHARDS, because they may contain passwords. Nor does it get QUORLOCK_PASSWORD_FILE
    /// and QUORLOCK_USER.
    ///
    /// quorlock passes signals on to CMD. If the lock can't be renewed, quorlock ends CMD, and all processes that CMD has started,
    /// before another client can get the lock. That works even if quorlock itself is killed or suspended. It can't end processes of
    /// another user: write `sudo quorlock run ..`, not `quorlock run .. -- sudo CMD`.
    ///
    /// Exit status: that of CMD, or 128 + N if signal N ended it; 64 bad arguments; 69 too few nodes could be used, or the job may
    /// be done; 71 the system lacks something; 74 the lock was lost before CMD ended, or too few nodes know that the job is done;
    /// 75 the lock was not free within --wait (see --conflict-exit-code); 126 CMD can't be run; 127 CMD does not exist.
    #[command(after_help = "Examples:
  quorlock run nightly ./report.sh              wait for the lock, then run the script
  quorlock run -n nightly ./report.sh           only if the lock is free
  quorlock run --every 24h nightly ./report.sh  once a day, although many hosts start it
  quorlock run --permits 4 gpu ./render.sh      on four hosts at a time")]
    Run(Box<RunArgs>),
    /// Show which nodes vote, why the others do not, and who holds a lock.
    ///
    /// Ends within --wait, even if no node can be reached. With --restart-check strict, a node that is not armed begins its
    /// quarantine now, as with `quorlock run`.
    ///
    /// Exit status: 0 a quorum votes (with --cluster and no KEY: each primary votes); 64 bad arguments; 69 too few nodes vote.
    Status(StatusArgs),
    /// Take the lock KEY away from its holder.
    ///
    /// Use it if the holder is dead, or must stop. A holder that is alive notices this at its next renewal, and may act until then.
    /// This also removes the mark of a job that is done (`quorlock run --every`), so that the job can run again. Then it shows who
    /// has the lock. With `quorlock run --permits`, the locks are KEY#0, KEY#1 and so on.
    ///
    /// If keys without a quorum block the lock, this first waits for up to about 5 s: their owner may be about to get the lock.
    ///
    /// Exit status: 0 the holder does not have the lock any more; 64 bad arguments; 69 it may still have the lock.
    Unlock(LockArgs),
    /// Show all locks that are held, and who holds them.
    ///
    /// Reads the names of all keys in the database of the nodes, page by page. Also shows jobs that are done (`quorlock run
    /// --every`).
    ///
    /// Exit status: 0 the list is complete; 64 bad arguments; 69 it may be incomplete.
    List(ListArgs),
    /// Show who holds the lock KEY, and how that changes.
    ///
    /// Asks the nodes four times a second until you interrupt it. In a terminal, the last line shows how long the lease still lasts.
    Watch(LockArgs),
}

/// The nodes.
#[derive(Args, Debug)]
#[command(next_help_heading = "Servers")]
pub(crate) struct NodeArgs {
    /// A lock node; give the option once for each [default: QUORLOCK_NODES].
    ///
    /// HOST[:PORT]
    /// redis://[[USER]:PASSWORD@]HOST[:PORT][/DB], or rediss://.. with TLS
    /// unix://PATH[?db=N]
    /// redis+sentinel://[[USER]:PASSWORD@]HOST[:PORT]/NAME[/DB][?sentinel=HOST[:PORT]]..
    ///     for the primary that Redis Sentinel calls NAME. If the sentinels need a
    ///     password, add the parameter sentinel_password=PASSWORD.
    ///
    /// In a password, write % as %25.
    /// QUORLOCK_NODES has URLs separated by commas, and keeps passwords
    /// out of the process list. There, write a comma in a password as %2C.
    #[arg(long = "node", value_name = "URL", help_heading = None, verbatim_doc_comment)]
    pub(crate) nodes: Vec<String>,

    /// The nodes belong to a Redis Cluster. quorlock finds all primaries through them, and locks KEY on the one that has its hash
    /// slot. Not possible with --restart-check strict.
    #[arg(long, conflicts_with = "shards", env = "QUORLOCK_CLUSTER", value_parser = BoolishValueParser::new())]
    pub(crate) cluster: bool,

    /// A group of nodes that has some of the keys; give the option once for each group [default: QUORLOCK_SHARDS, separated by
    /// spaces]. All clients must give the same groups with the same names. With --shard-by slot or modulo, the order must be the
    /// same too.
    #[arg(
        long = "shard",
        value_name = "NAME=URL[,URL]..",
        conflicts_with = "nodes"
    )]
    pub(crate) shards: Vec<String>,

    /// How a key selects its shard: rendezvous (by a hash of the key and the name of the shard), slot (by its hash slot) or modulo
    /// (by the number at its end). The same for all clients.
    #[arg(long, default_value = "rendezvous", env = "QUORLOCK_SHARD_BY", value_parser = one_of([
        ("rendezvous", Placement::Rendezvous), ("slot", Placement::HashSlot), ("modulo", Placement::Modulo)]))]
    pub(crate) shard_by: Placement,

    /// A file with the password for all nodes, whose URLs must not have USER:PASSWORD@. quorlock reads it again for each connection.
    #[arg(long, env = "QUORLOCK_PASSWORD_FILE")]
    pub(crate) password_file: Option<PathBuf>,

    /// The user that has this password [default: the default user of the servers].
    #[arg(long, requires = "password_file", env = "QUORLOCK_USER")]
    pub(crate) user: Option<String>,

    /// For rediss:// URLs: a PEM file with the authorities that sign the certificates of the servers. Each new connection reads
    /// it again [default: those that the operating system trusts].
    #[arg(long, env = "QUORLOCK_CA_FILE")]
    pub(crate) ca_file: Option<PathBuf>,

    /// A PEM file with a client certificate, for servers that need one. Each new connection reads it and its key again.
    #[arg(long, env = "QUORLOCK_CERT_FILE", requires = "key_file")]
    pub(crate) cert_file: Option<PathBuf>,

    /// A PEM file with the private key of the client certificate.
    #[arg(long, env = "QUORLOCK_KEY_FILE", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,

    /// The name in the certificates of the servers, if it is not the host of the URL.
    #[arg(long, env = "QUORLOCK_SERVER_NAME")]
    pub(crate) server_name: Option<String>,

    /// Use servers that delete keys when their memory is full (maxmemory-policy), although they may delete a lock.
    #[arg(long, env = "QUORLOCK_ACCEPT_EVICTION", value_parser = BoolishValueParser::new())]
    pub(crate) accept_eviction: bool,

    /// The longest lease that any client of these nodes uses. The same for all clients. A server does not vote for this long after
    /// its start.
    #[arg(long, default_value = "10s", value_parser = max_ttl, env = "QUORLOCK_MAX_TTL")]
    pub(crate) max_ttl: Ttl,
}

/// How nodes vote.
#[derive(Args, Debug)]
#[command(next_help_heading = "Votes (the same for all clients)")]
pub(crate) struct VoteArgs {
    /// How many nodes must grant a lock: majority, all, or a number above half.
    #[arg(long, default_value = "majority", value_parser = quorum, env = "QUORLOCK_QUORUM")]
    pub(crate) quorum: Quorum,

    /// How to notice a server that has forgotten its locks. uptime: a server does not vote until it is older than --max-ttl. strict:
    /// a server that has lost its memory does not vote for --max-ttl (see `quorlock arm`). off: for test servers.
    #[arg(long, default_value = "uptime", env = "QUORLOCK_RESTART_CHECK", value_parser = one_of([
        ("uptime", RestartCheck::Uptime), ("strict", RestartCheck::Strict), ("off", RestartCheck::Off)]))]
    pub(crate) restart_check: RestartCheck,

    /// Clients get the lock in the order in which they asked. With --wait 0, you do not get a lock that others wait for.
    #[arg(long, env = "QUORLOCK_FAIR", value_parser = BoolishValueParser::new())]
    pub(crate) fair: bool,

    /// Whether locks have fencing tokens. Without them, the servers have less work and store no counters.
    #[arg(long, default_value = "on", env = "QUORLOCK_FENCING",
        value_parser = one_of([("on", Fencing::On), ("off", Fencing::Off)]))]
    pub(crate) fencing: Fencing,

    #[command(flatten)]
    pub(crate) replicas: ReplicaArgs,
}

/// See [`Action::Arm`].
#[derive(Args, Debug)]
pub(crate) struct ArmArgs {
    /// Let new nodes vote at once. Use it only if no client has held a lock on them for --max-ttl: the servers are new, or all
    /// clients were stopped.
    #[arg(long)]
    pub(crate) bootstrap: bool,

    /// How long a node may take to answer.
    #[arg(long, short, value_name = "DURATION", default_value = "2s", value_parser = seconds)]
    pub(crate) wait: Duration,

    /// Print JSON objects, one on each line.
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) nodes: NodeArgs,
}

/// The options of all commands that show locks.
#[derive(Args, Debug)]
pub(crate) struct AskArgs {
    /// How long to wait for the nodes. A node has 70 % of this time to connect, and 25 % to begin each answer. In total, `list`
    /// and `unlock` may take longer.
    #[arg(long, short, value_name = "DURATION", default_value = "2s", value_parser = seconds)]
    pub(crate) wait: Duration,

    /// Print JSON objects, one on each line.
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) nodes: NodeArgs,

    #[command(flatten)]
    pub(crate) votes: VoteArgs,
}

/// See [`Action::List`].
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Show only names that match this pattern, as for KEYS of Redis: * stands for any text, and ? [ \ are special too.
    #[arg(default_value = "*")]
    pub(crate) pattern: OsString,

    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

/// See [`Action::Unlock`] and [`Action::Watch`].
#[derive(Args, Debug)]
pub(crate) struct LockArgs {
    /// The name of the lock.
    #[arg(value_parser = key())]
    pub(crate) key: Bytes,

    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

/// See [`Action::Status`].
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// A lock: show who holds it on each node, and for how long. With shards, only the nodes of its shard are asked.
    #[arg(value_parser = key())]
    pub(crate) key: Option<Bytes>,

    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

/// See [`Action::Run`].
#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// Start N lock nodes inside this process, to try things out.
    ///
    /// Other processes do not see the lock. These nodes need no password and no certificates, so quorlock does not read such files.
    #[arg(long, value_name = "N", conflicts_with_all = ["cluster", "nodes", "replica_fsync", "shards"],
        value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) embedded: Option<u8>,

    /// The length of the lease, at most --max-ttl. quorlock renews it while CMD runs [default: 10s, or --max-ttl if that is
    /// shorter].
    #[arg(long, value_parser = ttl)]
    ttl: Option<Ttl>,

    /// How long to wait for the lock: a duration, a number of seconds, or forever.
    ///
    /// 0 is a single try. Any other time includes connecting to the nodes, so a very short one may end before the first try.
    /// The default is 60s: with the default --max-ttl, that is longer than the quarantine of new servers. With --every and no
    /// --wait, quorlock waits longer once it has seen that another host runs CMD: up to half of the interval. With --every or
    /// --at-least, silent nodes can add up to 2s.
    #[arg(long, short, value_parser = wait)]
    wait: Option<Duration>,

    /// Try once, like --wait 0.
    ///
    /// The try takes at most half of --ttl, including the time to connect. So --ttl must be at least ten round trips to the nodes,
    /// and more with TLS. With --permits, each permit gets such a try, one after the other.
    #[arg(long = "nonblock", short = 'n', conflicts_with = "wait")]
    pub(crate) once: bool,

    /// Run CMD once per interval, even if several hosts start it.
    ///
    /// For a job that cron starts on several hosts: one host runs CMD, and the others end with 0. If CMD fails, the next host tries
    /// it. The clocks of the hosts may differ by a little less than half of the interval. With --every 0, CMD runs under a plain lock.
    /// Then the mark that an earlier run has left blocks the lock, until the mark expires or `quorlock unlock` removes it.
    #[arg(long, value_name = "DURATION", value_parser = up_to::<99>, conflicts_with_all = ["at_least", "keys"])]
    pub(crate) every: Option<Duration>,

    /// Skip CMD if a successful run started less than DURATION ago, or ended less than a quarter of DURATION ago.
    ///
    /// Like --every, for hosts that try more often than CMD should run. With 0, CMD runs under a plain lock, as with --every 0.
    #[arg(long, value_name = "DURATION", value_parser = up_to::<49>, conflicts_with = "keys")]
    pub(crate) at_least: Option<Duration>,

    /// Let N hosts run CMD at the same time.
    ///
    /// CMD holds one of the locks KEY#0 to KEY#(N-1), and finds its name in QUORLOCK_KEY. All hosts must give the same N.
    /// quorlock tries one permit after the other. If only one is free, --wait must be longer than N round trips.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000),
        conflicts_with_all = ["every", "at_least", "keys"])]
    pub(crate) permits: Option<u32>,

    /// Exit with N instead of 75 if another client holds the lock.
    ///
    /// So a script can tell this apart from a CMD that ends with 75.
    #[arg(long, short = 'E', value_name = "N")]
    pub(crate) conflict_exit_code: Option<u8>,

    /// Print only errors, urgent warnings, a lost lock, and waits for a quarantine or for background processes.
    #[arg(long, short)]
    pub(crate) quiet: bool,

    /// Print JSON objects on stderr, one on each line.
    #[arg(long)]
    pub(crate) json: bool,

    /// Print more log lines on stderr: -v info, -vv debug, -vvv trace. A valid RUST_LOG takes precedence.
    #[arg(long, short, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Lock several keys, all of them or none. Give the option once for each key, and no KEY.
    ///
    /// The keys may be on different shards, or in different hash slots of a cluster. With --fair, quorlock refuses two keys on the
    /// same nodes, unless they are in different hash slots of a cluster.
    #[arg(long = "key", value_name = "KEY", value_parser = key())]
    pub(crate) keys: Vec<Bytes>,

    /// Take over the lock that another program has detached. Give no KEY.
    ///
    /// The ticket comes from `Guard::detach` and sets the lease. If two commands have the same ticket, at most one gets the lock.
    #[arg(long, value_parser = ticket, conflicts_with_all = ["at_least", "every", "keys", "permits", "ttl"])]
    pub(crate) ticket: Option<Ticket>,

    /// The name of the lock.
    ///
    /// If you write `--`, KEY comes before it. Only a KEY that begins with `-` comes after it.
    #[arg(value_parser = key(), required_unless_present_any = ["keys", "ticket"])]
    pub(crate) key: Option<Bytes>,

    /// The command and its arguments.
    #[arg(trailing_var_arg = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,

    /// The longest time between SIGTERM and SIGKILL. It applies if the lock is lost, if quorlock is killed, or if a signal has killed
    /// CMD but not its children. SIGKILL is always due before the lease ends. If the lock can't be renewed, this time is at most a
    /// fifth of --ttl, so that CMD runs for as long as is safe. With 0, there is only SIGKILL.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration, help_heading = "Processes")]
    pub(crate) kill_after: Duration,

    /// What to do with processes that CMD leaves running.
    #[arg(
        long,
        value_name = "WHAT",
        default_value = "wait",
        help_heading = "Processes"
    )]
    pub(crate) background: Background,

    #[command(flatten)]
    pub(crate) nodes: NodeArgs,

    #[command(flatten)]
    pub(crate) votes: VoteArgs,
}

impl RunArgs {
    /// The length of the lease.
    pub(crate) fn ttl(&self) -> Duration {
        let longest = self.nodes.max_ttl.as_duration();
        let default = longest.clamp(TTL_MIN, Duration::from_secs(10));
        self.ttl.map_or(default, Ttl::as_duration)
    }

    /// How long to wait for another host that runs the job.
    pub(crate) fn wait_for_job(&self) -> Duration {
        let interval = self.every.filter(|_| self.wait.is_none());
        interval.unwrap_or_default() / 2
    }

    /// How long to wait for the lock.
    pub(crate) fn wait(&self) -> Duration {
        self.wait.unwrap_or(Duration::from_mins(1))
    }

    /// How long other hosts may not run CMD if it succeeds here. `None` if CMD is no job.
    pub(crate) fn done_for(&self) -> Option<Duration> {
        let span = self.at_least.or(self.every.map(|interval| interval / 2));
        span.filter(|span| !span.is_zero())
    }
}

/// How many replicas must have a lock.
#[derive(Args, Debug)]
#[command(next_help_heading = "Replicas (the same for all clients)")]
pub(crate) struct ReplicaArgs {
    /// How many replicas of a node must have the lock, and each renewal, before the node's vote counts (WAIT). If one of them
    /// takes over after a failover, the lock is kept.
    #[arg(long, value_name = "R", env = "QUORLOCK_REPLICAS",
        value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) replicas: Option<u8>,

    /// How long a node waits for its replicas, each time; less than 5s. Raise it for distant replicas.
    #[arg(long, value_name = "DURATION", default_value = "200ms", value_parser = replica_timeout,
        requires = "replicas", env = "QUORLOCK_REPLICA_TIMEOUT")]
    replica_timeout: Duration,

    /// The node and its replicas must have the lock on disk (WAITAOF: Redis 7.2 or Valkey, with appendonly). Use appendfsync
    /// always: everysec is safe only on Redis 7.2, and needs --replica-timeout 2.5s.
    #[arg(long, requires = "replicas", env = "QUORLOCK_REPLICA_FSYNC", value_parser = BoolishValueParser::new())]
    replica_fsync: bool,
}

impl ReplicaArgs {
    /// The setting for the client; `None` without `--replicas`.
    pub(crate) fn replication(&self) -> Option<Replication> {
        let replication = Replication {
            fsync: self.replica_fsync,
            timeout: self.replica_timeout,
            ..Replication::new(self.replicas?)
        };
        Some(replication)
    }
}

/// What to do with processes that the command leaves running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
pub(crate) enum Background {
    /// Kill them.
    Kill,
    /// Release the lock and let them run, for scripts that start a service.
    Leave,
    /// Keep the lock until they have ended.
    Wait,
}

/// Parses one of these words, each with its value.
fn one_of<T, const N: usize>(words: [(&'static str, T); N]) -> impl TypedValueParser<Value = T>
where
    T: Clone + Send + Sync + 'static,
{
    let known = PossibleValuesParser::new(words.each_ref().map(|(word, _)| *word));
    known.try_map(move |text| {
        let found = words.iter().find(|(word, _)| text == *word);
        found.map(|(_, value)| value.clone()).ok_or("unknown word")
    })
}

fn duration(text: &str) -> Result<Duration, String> {
    if text.contains('M') {
        // humantime would take it for months
        return Err(
            "write the unit in lower case, as in 500ms or 2m; give months in days, as in 30d"
                .to_owned(),
        );
    }
    // humantime panics if the parts of a duration add up to exactly 2^64 seconds. 11 digits can't reach that sum. The digits of the
    // first fraction do not count.
    let is_digit = |it: &char| it.is_ascii_digit();
    let (whole, rest) = text.split_once('.').unwrap_or((text, ""));
    let rest = rest.trim_start_matches(|it| is_digit(&it));
    if whole.chars().chain(rest.chars()).filter(is_digit).count() > 11 {
        return Err("the duration has more than 11 digits: use a larger unit".to_owned());
    }
    humantime::parse_duration(text)
        .map_err(|error| format!("{error}; a duration has a unit, as in 500ms, 10s or 2m"))
}

/// Parses the interval of a job. The nodes keep a mark for at most 49.7 days (`Ttl::MAX`). With `--every`, the mark lasts for
/// half of the interval, so the interval may be 99 days.
fn up_to<const DAYS: u64>(text: &str) -> Result<Duration, String> {
    let span = duration(text)?;
    if span > Duration::from_hours(24 * DAYS) {
        return Err(format!(
            "the nodes can't remember a job for that long: give at most {DAYS}d"
        ));
    }
    Ok(span)
}

fn key() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().try_map(|key| {
        if key.is_empty() {
            Err("the name of a lock must not be empty")
        } else {
            Ok(Bytes::from(key.into_vec()))
        }
    })
}

fn quorum(text: &str) -> Result<Quorum, String> {
    match text {
        "all" => Ok(Quorum::All),
        "majority" => Ok(Quorum::Majority),
        number => match number.parse() {
            Ok(votes) => Ok(Quorum::Votes(votes)),
            Err(_) => Err("give majority, all, or a number of nodes".to_owned()),
        },
    }
}

fn max_ttl(text: &str) -> Result<Ttl, String> {
    Ttl::new(duration(text)?).map_err(|error| error.to_string())
}

fn ttl(text: &str) -> Result<Ttl, String> {
    long_enough(duration(text)?)?;
    max_ttl(text)
}

/// Parses `--replica-timeout` with the limits of `run`. The other subcommands shorten the timeout, so their clients can't check it.
fn replica_timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text)?;
    let checked = Timing::DEFAULT.check_replica_timeout(timeout);
    checked.map(|()| timeout).map_err(|error| error.to_string())
}

/// Checks that `quorlock` can end a command in time with this lease.
fn long_enough(lease: Duration) -> Result<(), String> {
    if lease < TTL_MIN {
        return Err(format!(
            "a lease of {lease:?} is too short to end a command in time: give at least {TTL_MIN:?}"
        ));
    }
    Ok(())
}

fn ticket(text: &str) -> Result<Ticket, String> {
    let ticket = text.parse();
    let ticket: Ticket = ticket.map_err(|error: TicketError| error.to_string())?;
    long_enough(ticket.ttl())?;
    if ticket.key().contains(&0) {
        let error = "its key has a NUL byte, which QUORLOCK_KEY can't hold: adopt this ticket with the library";
        return Err(error.to_owned());
    }
    Ok(ticket)
}

fn wait(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(Duration::MAX);
    }
    seconds(text)
}

/// Parses a duration, or a number of seconds as `flock` takes it.
fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok();
    let span = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    span.map_or_else(|| duration(text), Ok)
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

    use super::*;

    pub(crate) fn parse(arguments: &[&str]) -> Result<Box<RunArgs>, String> {
        let line = ["quorlock", "run"].iter().chain(arguments);
        match Action::try_parse_from(line) {
            Ok(Action::Run(run)) => Ok(run),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn defaults_are_those_of_the_help_text() {
        let run = parse(&["demo", "--", "true"]).unwrap();
        assert_eq!(run.votes.quorum, Quorum::Majority);
        assert_eq!(run.votes.restart_check, RestartCheck::Uptime);
        assert_eq!(run.nodes.max_ttl.as_millis(), 10_000);
        assert_eq!(run.votes.fencing, Fencing::On);
        assert!(!run.votes.fair);
        assert_eq!(run.nodes.shard_by, Placement::Rendezvous);
        assert_eq!(run.ttl().as_millis(), 10_000);
        assert_eq!(run.wait(), Duration::from_mins(1));
        assert_eq!(run.kill_after, Duration::from_secs(5));
        assert_eq!(run.command, ["true"]);
        assert!(run.nodes.nodes.is_empty() && run.embedded.is_none() && !run.quiet && !run.json);
    }

    /// With another placement, the command and a program would lock one key on different shards.
    #[test]
    fn slot_is_the_placement_by_hash_slot() {
        let run = parse(&["--shard-by=slot", "demo", "true"]).unwrap();
        assert_eq!(run.nodes.shard_by, Placement::HashSlot);
    }

    #[test]
    fn all_options_together() {
        let run = parse(&[
            "--node",
            "redis://a",
            "--node",
            "redis://b",
            "--quorum",
            "2",
            "--ttl",
            "1m 30s",
            "--wait",
            "forever",
            "--kill-after",
            "0s",
            "--fair",
            "--fencing",
            "off",
            "--accept-eviction",
            "--quiet",
            "--json",
            "-vv",
            "k",
            "--",
            "sh",
            "-c",
            "exit 1",
        ])
        .unwrap();
        assert_eq!(run.nodes.nodes, ["redis://a", "redis://b"]);
        assert_eq!(run.votes.quorum, Quorum::Votes(2));
        assert_eq!(run.ttl().as_millis(), 90_000);
        assert_eq!(run.wait(), Duration::MAX);
        assert_eq!(run.kill_after, Duration::ZERO);
        assert!(run.quiet && run.json && run.verbose == 2);
        assert!(run.nodes.accept_eviction && run.votes.fair);
        assert_eq!(run.votes.fencing, Fencing::Off);
        assert_eq!(run.command, ["sh", "-c", "exit 1"]);
        let daily = parse(&["--every", "24h", "k", "--", "x"]).unwrap();
        assert_eq!(daily.wait_for_job(), Duration::from_hours(12));
        assert_eq!(daily.done_for(), Some(Duration::from_hours(12)));
        let always = parse(&["--at-least", "0s", "k", "--", "x"]).unwrap();
        assert_eq!(always.done_for(), None);
        assert_eq!(
            parse(&["-w", "0.5", "k", "--", "x"]).unwrap().wait(),
            Duration::from_millis(500)
        );
        assert_eq!(
            parse(&["--wait", "0", "k", "--", "x"]).unwrap().wait(),
            Duration::ZERO
        );
        assert_eq!(
            parse(&["--wait", "0s", "k", "--", "x"]).unwrap().wait(),
            Duration::ZERO
        );
    }

    #[test]
    fn what_is_wrong_is_named() {
        let table: [(&[&str], &str); 15] = [
            (&["--every", "100d", "k", "--", "x"], "at most 99d"),
            (&["--at-least", "50d", "k", "--", "x"], "at most 49d"),
            (&["--ttl", "0", "k", "--", "x"], "'0' for '--ttl"),
            (&["--ttl", "5ms", "k", "--", "x"], "5ms is too short"),
            (&["--ttl", "1y", "k", "--", "x"], "too long"),
            (&["--ttl", "10", "k", "--", "x"], "a duration has a unit"),
            (&["--wait", "soon", "k", "--", "x"], "'soon' for '--wait"),
            (&["--kill-after", "-1s", "k", "--", "x"], "-1"),
            (
                &["--quorum", "most", "k", "--", "x"],
                "'most' for '--quorum",
            ),
            (&["--embedded", "0", "k", "--", "x"], "0 is not in 1..=64"),
            (&["--embedded", "65", "k", "--", "x"], "65 is not in 1..=64"),
            (
                &["--embedded", "1", "--node", "redis://a", "k", "--", "x"],
                "cannot be used with",
            ),
            (
                &["--restart-check", "on", "k", "--", "x"],
                "uptime, strict, off",
            ),
            (&["--fencing", "yes", "k", "--", "x"], "on, off"),
            (&["", "--", "x"], "must not be empty"),
        ];
        for (arguments, words) in table {
            let message = parse(arguments).unwrap_err();
            assert!(message.contains(words), "{arguments:?} said: {message}");
        }
    }

    #[test]
    fn an_error_shows_the_usage_of_its_subcommand() {
        let line = ["quorlock", "run", "--embedded", "1", "key"].map(OsString::from);
        let message = Action::read(line).unwrap_err().to_string();
        assert!(message.contains("CMD is missing"), "{message}");
        assert!(message.contains("Usage: quorlock run "), "{message}");
    }

    #[test]
    fn the_definition_is_consistent() {
        Action::command().debug_assert();
    }

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        replicas: ReplicaArgs,
    }

    fn parse_replicas(arguments: &[&str]) -> Result<Option<Replication>, String> {
        let line = ["quorlock"].iter().chain(arguments);
        let line = Line::try_parse_from(line).map_err(|error| error.to_string())?;
        Ok(line.replicas.replication())
    }

    #[test]
    fn replicas_are_asked_for_only_with_the_option() {
        assert_eq!(parse_replicas(&[]), Ok(None));
        assert_eq!(
            parse_replicas(&["--replicas", "2"]),
            Ok(Some(Replication::new(2)))
        );
        let all = ["--replicas=1", "--replica-timeout=1s", "--replica-fsync"];
        let replication = parse_replicas(&all).unwrap().unwrap();
        assert_eq!(replication.timeout, Duration::from_secs(1));
        assert!(replication.fsync);
    }

    #[test]
    fn wrong_replica_options_are_named() {
        let table: [(&[&str], _); 4] = [
            (&["--replicas", "0"], "0 is not in 1..=255"),
            (&["--replicas", "one"], "'one' for '--replicas"),
            (&["--replica-timeout", "1s"], "--replicas <R>"),
            (
                &["--replicas", "1", "--replica-timeout", "5"],
                "a duration has a unit",
            ),
        ];
        for (arguments, words) in table {
            let message = parse_replicas(arguments).unwrap_err();
            assert!(message.contains(words), "{arguments:?} said: {message}");
        }
    }
}
