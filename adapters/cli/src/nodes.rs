//! Finds the nodes for each key, from `--node`, `--shard`, their environment variables, or `--embedded`.

use core::fmt::Display;
use core::mem::ManuallyDrop;
use core::str::FromStr;
use core::sync::atomic::{AtomicBool, Ordering};
use std::collections::BTreeSet;
use std::env::{self, VarError};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorlock_embedded::{Server, ServerConfig};
use quorlock_groups::PlacementError;
use quorlock_tokio::{Address, Credentials, Keys, NodeUrl, Target, Tls, TlsError};
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use crate::args::{NODES, NodeArgs, SHARDS, is_inner};
use crate::exit::Failed;

/// The error if a separator in a password has cut a URL in two.
const CUT: &str = "write a comma in a password as %2C and a space as %20, because both separate nodes. If no password has \
                   one, write each node with its scheme, as in redis://HOST";

/// Nodes that vote together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeGroup {
    /// The name of the shard; `None` without shards.
    pub(crate) shard: Option<String>,
    pub(crate) urls: Vec<String>,
    /// The keys of the command line that these nodes vote on.
    pub(crate) keys: Vec<Bytes>,
}

impl NodeGroup {
    /// The groups that vote on these keys, in the order of their first keys.
    ///
    /// # Errors
    /// A key selects no shard, or [`all`](Self::all) fails.
    pub(crate) fn of_keys(args: &NodeArgs, keys: &Keys) -> Result<Vec<Self>, Failed> {
        let mut groups = Self::all(args)?;
        let shards: Vec<String> = groups.iter().filter_map(|it| it.shard.clone()).collect();
        for key in keys.iter() {
            let index = if shards.is_empty() {
                Ok(0)
            } else {
                args.shard_by.place(key, &shards)
            };
            match index.and_then(|it| groups.get_mut(it).ok_or(PlacementError::NoShard)) {
                Ok(group) => group.keys.push(key.clone()),
                Err(error) => {
                    let key = Keys::from(key.clone());
                    return Err(Failed::usage(format_args!("lock {key}: {error}")));
                }
            }
        }
        groups.retain(|it| !it.keys.is_empty());
        groups.sort_by(|one, other| one.keys.cmp(&other.keys));
        Ok(groups)
    }

    /// Like [`of_keys`](Self::of_keys), for one key. Without a key, there must be only one group.
    pub(crate) fn of_key(args: &NodeArgs, key: Option<&Bytes>) -> Result<Self, Failed> {
        let groups = match key {
            Some(key) => Self::of_keys(args, &key.clone().into())?,
            None => Self::all(args)?,
        };
        let several = |_| Failed::usage("there are several shards: give a KEY to choose one");
        let [group] = groups.try_into().map_err(several)?;
        Ok(group)
    }

    /// All groups.
    ///
    /// # Errors
    /// There are no nodes, a shard or a URL is not valid, a node has two passwords, or no node uses the TLS settings.
    pub(crate) fn all(args: &NodeArgs) -> Result<Vec<Self>, Failed> {
        let mut groups = shards(args)?;
        if groups.is_empty() {
            groups.push(Self::only(urls(&args.nodes)?));
        }
        let urls = groups.iter().flat_map(|it| &it.urls);
        let nodes = NodeUrl::parse_all(urls).map_err(Failed::usage)?;
        let has_password = |it: &NodeUrl| it.config().credentials.is_some();
        if args.password_file.is_some() && nodes.iter().any(has_password) {
            return Err(Failed::usage(
                "both a URL and the password file have a password. If the file is for other servers, leave out --password-file \
                 and --user, and unset their QUORLOCK_ variables. Otherwise remove USER:PASSWORD@ from the URL, and give --user",
            ));
        }
        let is_unix = |it: &&NodeUrl| matches!(it.target(), Target::Fixed(Address::Unix(_)));
        let over_tcp: Vec<&NodeUrl> = nodes.iter().filter(|it| !is_unix(it)).collect();
        if (args.ca_file.is_some() || args.cert_file.is_some() || args.server_name.is_some())
            && !over_tcp.is_empty()
            && over_tcp.into_iter().all(|it| !it.config().tls)
        {
            // the user expects encryption, and the first bytes would have the password
            return Err(Failed::usage(
                "no URL has TLS: write rediss:// in the URLs, or leave out --ca-file, --cert-file and --server-name, \
                 and unset their QUORLOCK_ variables",
            ));
        }
        Ok(groups)
    }

    /// The nodes, without the [`Secrets`].
    ///
    /// # Errors
    /// A URL is not valid.
    pub(crate) fn nodes(&self) -> Result<Vec<NodeUrl>, Failed> {
        NodeUrl::parse_all(&self.urls).map_err(Failed::usage)
    }

    const fn only(urls: Vec<String>) -> Self {
        Self {
            shard: None,
            urls,
            keys: Vec::new(),
        }
    }
}

/// Starts `count` nodes on free loopback ports. Each claims to have `replicas`. They run until the process ends.
///
/// # Errors
/// The system has no thread or port left.
pub(crate) fn embedded(count: u8, replicas: u8) -> Result<NodeGroup, Failed> {
    let start = |_| {
        let config = ServerConfig {
            replicas,
            ..ServerConfig::default()
        };
        // never stop the nodes: without a free file descriptor, each takes a second to stop
        let server = ManuallyDrop::new(Server::start(config, "127.0.0.1:0")?);
        Ok(format!("redis://{}", server.address()))
    };
    let urls: io::Result<_> = (0..count).map(start).collect();
    urls.map(NodeGroup::only)
        .map_err(|error| Failed::system("an embedded node can't be started", error))
}

/// The password and the TLS settings of the command line.
#[derive(Clone, Debug, Default)]
pub(crate) struct Secrets {
    pub(crate) password: Option<PasswordFile>,
    pub(crate) tls: Tls,
}

impl Secrets {
    /// Reads the files. They may be pipes, so this may block: call it only once, and before any clock starts.
    ///
    /// # Errors
    /// A file can't be read, or a file or the server name is not valid.
    pub(crate) fn read(args: &NodeArgs) -> Result<Self, Failed> {
        let open = |path| PasswordFile::open(path, args.user.clone());
        Ok(Self {
            password: args.password_file.clone().map(open).transpose()?,
            tls: tls(args)?,
        })
    }

    /// Gives a node the TLS settings and the present password.
    pub(crate) fn add_to(&self, mut node: NodeUrl) -> NodeUrl {
        node.set_tls(&self.tls);
        if let Some(file) = &self.password {
            node.set_credentials(file.credentials());
        }
        node
    }
}

/// The file of `--password-file`, and the user of `--user`.
#[derive(Clone, Debug)]
pub(crate) struct PasswordFile {
    path: PathBuf,
    last: Arc<Mutex<Credentials>>,
    /// The file was a pipe at the start. A later read of any pipe could block forever.
    is_pipe: bool,
    /// The last read has given no password.
    is_damaged: Arc<AtomicBool>,
}

impl PasswordFile {
    fn open(path: PathBuf, username: Option<String>) -> Result<Self, Failed> {
        let password = read_password(&path).map_err(|error| {
            // show the path only if it or its folder exists; the folder `/` does not count, since base64 passwords may begin with `/`
            let has_folder = path.parent().is_some_and(|it| it != "/" && it.is_dir());
            Failed::usage(if has_folder || path.exists() {
                format!("{}: {error}", path.display())
            } else {
                // the user may have given the password itself
                format!(
                    "the file of --password-file can't be read: {error}; check the path, and give the name of a file, not the password"
                )
            })
        })?;
        Ok(Self {
            is_pipe: !path.is_file(),
            is_damaged: Arc::new(password.is_empty().into()),
            last: Arc::new(Mutex::new(Credentials { username, password })),
            path,
        })
    }

    /// The present password. If the file is empty or gone by now, the last one: the server may still accept it.
    pub(crate) fn credentials(&self) -> Credentials {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.is_pipe && (self.path.is_file() || !self.path.exists()) {
            let read = read_password(&self.path).ok().filter(|it| !it.is_empty());
            let was_damaged = self.is_damaged.swap(read.is_none(), Ordering::Relaxed);
            match read {
                Some(password) => last.password = password,
                None if was_damaged => {}
                None => {
                    tracing::warn!(file = ?self.path, "the file is empty or can't be read, so the client keeps the former password");
                }
            }
        }
        last.clone()
    }
}

fn read_password(path: &Path) -> io::Result<String> {
    let text = fs::read_to_string(path)?;
    // a file from Windows may have a byte order mark and carriage returns
    let text = text.trim_start_matches('\u{feff}');
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// The TLS settings of the command line.
///
/// # Errors
/// A file can't be read, or has no valid certificate or key. Or the server name is not valid.
fn tls(args: &NodeArgs) -> Result<Tls, Failed> {
    let failed = |files: &dyn Display, error| {
        if let TlsError::File(..) | TlsError::TextForFile = error {
            // `File` already names the file. With `TextForFile`, the name may be a private key.
            Failed::usage(error)
        } else {
            Failed::usage(format!("{files}: {error}"))
        }
    };
    let mut tls = Tls::new();
    if let Some(path) = &args.ca_file {
        let name = |error| failed(&path.display(), error);
        tls = tls.ca_file(path).map_err(name)?;
    }
    if let (Some(certificate), Some(key)) = (&args.cert_file, &args.key_file) {
        let files = format!("{} and {}", certificate.display(), key.display());
        let name = |error| failed(&files, error);
        tls = tls.identity_files(certificate, key).map_err(name)?;
    }
    if let Some(name) = &args.server_name {
        tls = tls.server_name(name).map_err(Failed::usage)?;
    }
    Ok(tls)
}

/// The shards, if there are any. The command line takes precedence over the environment.
fn shards(args: &NodeArgs) -> Result<Vec<NodeGroup>, Failed> {
    if !args.nodes.is_empty() || args.cluster && !variable(NODES)?.is_empty() {
        return Ok(Vec::new());
    }
    let shards = parse_shards(&args.shards)?;
    if args.cluster && !shards.is_empty() {
        return Err(Failed::usage(format_args!(
            "a cluster has no shards: unset {SHARDS}, or leave out --cluster and QUORLOCK_CLUSTER"
        )));
    }
    if !shards.is_empty() && args.shards.is_empty() && !variable(NODES)?.is_empty() {
        return Err(Failed::usage(format_args!(
            "{NODES} and {SHARDS} are both set: unset one of them"
        )));
    }
    Ok(shards)
}

/// The shards of the command line or, if it has none, of the environment.
fn parse_shards(given: &[String]) -> Result<Vec<NodeGroup>, Failed> {
    let (source, shards): (_, Result<Vec<NodeGroup>, _>) = if given.is_empty() {
        let text = variable(SHARDS)?;
        (SHARDS, text.split_whitespace().map(str::parse).collect())
    } else {
        ("--shard", given.iter().map(|text| text.parse()).collect())
    };
    let usage = |error: &dyn Display| Failed::usage(format_args!("{source}: {error}"));
    let shards = shards.map_err(|error| usage(&error))?;
    if given.is_empty() && shards.len() == 1 {
        return Err(usage(&format_args!(
            "there is only one shard: put quotes around the whole list, or use {NODES} for a single group"
        )));
    }
    let mut seen = BTreeSet::new();
    let mut names = shards.iter().filter_map(|group| group.shard.as_ref());
    match names.find(|name| !seen.insert(*name)) {
        Some(name) => Err(usage(&format_args!("two shards have the name {name:?}"))),
        None => Ok(shards),
    }
}

/// Whether a name has a separator, a quote, a backslash, or a character that does not show.
fn has_stray_character(name: &str) -> bool {
    name.char_indices().any(|(at, it)| {
        // Rust escapes combining marks too, but many scripts need them after a letter
        let is_mark = at > 0 && it.general_category_group() == GeneralCategoryGroup::Mark;
        // these marks never show (Unicode's `Default_Ignorable_Code_Point`); most are variation selectors
        let is_hidden = matches!(
            u32::from(it),
            0x34f | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0xfe00..=0xfe0f | 0xe_0100..=0xe_01ef
        );
        matches!(it, ',' | ';' | '#') || is_hidden || (it.escape_debug().len() > 1 && !is_mark)
    })
}

impl FromStr for NodeGroup {
    type Err = &'static str;

    /// Parses `NAME=URL[,URL]..`. The error does not contain the text, because that may have a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, urls) = text.split_once('=').unwrap_or_default();
        let urls: Vec<_> = urls.split(',').map(str::to_owned).collect();
        // if the name is missing, the `=` is in a URL, and a password would be shown as the name or as a host
        let is_url = name.contains("://") || name.contains('?');
        if name.trim().is_empty() || is_url || urls.iter().any(String::is_empty) {
            return Err("write a shard as NAME=URL[,URL]..");
        }
        // the name decides which keys the shard gets, so a stray character would move keys
        let name = name.trim();
        if has_stray_character(name) {
            return Err(
                "the name of a shard has an invisible character, a quote or one of , ; # \\: remove it",
            );
        }
        if is_cut(&urls) {
            return Err(CUT);
        }
        let has_name = |url: &String| {
            url.split([':', '/', '?'])
                .next()
                .is_some_and(|it| it.contains('='))
        };
        if urls.iter().any(has_name) {
            return Err(
                "a comma separates the nodes of one shard: put a space before the next shard, or give --shard again",
            );
        }
        Ok(Self {
            shard: Some(name.to_owned()),
            urls,
            keys: Vec::new(),
        })
    }
}

/// The nodes of the command line or, if it has none, of the environment.
fn urls(given: &[String]) -> Result<Vec<String>, Failed> {
    if !given.is_empty() {
        return Ok(given.to_vec());
    }
    let list = variable(NODES)?;
    let urls = split(&list);
    if is_cut(&urls) {
        return Err(Failed::usage(format_args!("{NODES}: {CUT}")));
    }
    if !urls.is_empty() && list.split(',').any(|entry| entry.trim().is_empty()) {
        // with fewer nodes, this host would have another quorum than the others
        return Err(Failed::usage(format_args!(
            "{NODES} has a comma without a node before or after it: add that node, or remove the comma"
        )));
    }
    if urls.is_empty() {
        let error = if is_inner() {
            format!(
                "no lock node: set {NODES} again, because `quorlock run` hides it from its command"
            )
        } else {
            format!(
                "no lock node: give --node URL, set {NODES}, or try `quorlock run --embedded 3`"
            )
        };
        return Err(Failed::usage(error));
    }
    Ok(urls)
}

/// An environment variable; empty if it is not set.
fn variable(name: &str) -> Result<String, Failed> {
    match env::var(name) {
        Ok(text) => Ok(text),
        Err(VarError::NotPresent) => Ok(String::new()),
        // the error of the standard library shows the value, which may have a password
        Err(VarError::NotUnicode(_)) => Err(Failed::usage(format_args!(
            "{name}: the value is not UTF-8"
        ))),
    }
}

/// Whether a list has the second half of a URL that was cut, as in `redis://:pass,word@host` or `unix:///path?pass=pass,word`. An
/// error must not contain such a half, because it shows a part of the password.
fn is_cut(urls: &[String]) -> bool {
    let is_half = |url: &String| {
        let credentials = url.rsplit_once('@').map(|(credentials, _)| credentials);
        // the path of a socket may have an `@`
        credentials.is_some_and(|it| !it.contains(':') && !it.starts_with('/'))
    };
    // these parameters are `pass` and `sentinel_password`
    let ends_with_password = |url: &str| {
        let query = url.split_once('?').map(|(_, query)| query);
        query.is_some_and(|query| query.contains("pass"))
    };
    let may_go_on = |(place, url): (usize, &String)| {
        let later = urls.iter().skip(place + 1);
        let mut without_scheme = later.take_while(|next| !next.contains("://"));
        // an `@` does not end the password, because it may be a part of it
        let has_open_password = url.contains(':');
        without_scheme
            .any(|next| ends_with_password(url) || has_open_password && next.contains('@'))
    };
    urls.iter().any(is_half) || urls.iter().enumerate().any(may_go_on)
}

fn split(list: &str) -> Vec<String> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let urls = list.split(is_separator).filter(|url| !url.is_empty());
    urls.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn a_list_is_split_at_commas_and_spaces() {
        assert_eq!(
            split(" redis://a,redis://b redis://c\n"),
            ["redis://a", "redis://b", "redis://c"]
        );
        assert_eq!(split(""), [""; 0]);
        assert_eq!(split(" , "), [""; 0]);
    }

    #[test]
    fn a_password_that_was_cut_is_noticed() {
        let cut = |list: &str| is_cut(&split(list));
        assert!(cut("redis://:pass,word@a") && cut("redis://u:pass word@a redis://b"));
        assert!(cut("u:top@se,/cret@a") && cut("u:top@se,cr:et@a"));
        assert!(!cut(
            ":password@a,redis://u:pass@b,unix:///run/redis@1/s,c:1"
        ));
        assert!(!cut("redis://:password@a,c:1,unix:///run/redis@1/s"));
        assert!(cut("redis://u:top@se,/cret@a") && cut("redis://u:top@se cr:et@a"));
        assert!(cut("redis://user:1234,/secret@a") && cut("redis://user:12,sec:ret@a"));
        assert!(cut("redis://user:12,ab,c:d@a"));
        assert!(cut("unix:///a?pass=pass,word") && cut("/a?pass=pass,word&db=1 redis://b"));
        assert!(cut("redis+sentinel://a/b?sentinel_password=pass,word"));
        assert!(cut("unix:///a?pass=se?cr,et"));
        assert!(!cut("unix:///a?pass=word,redis://b,c unix:///d?db=1,e"));
        assert!("eu=redis://:pa/ss,word@a".parse::<NodeGroup>().is_err());
    }

    #[test]
    fn a_shard_is_a_name_and_nodes() {
        let eu: NodeGroup = "eu =redis://a,unix:///b?db=1".parse().unwrap();
        assert_eq!(eu.shard.as_deref(), Some("eu"));
        assert_eq!(eu.urls, ["redis://a", "unix:///b?db=1"]);
        for wrong in ["", "eu", "=redis://a", "eu=", "eu=redis://a,,redis://b"] {
            let error = wrong.parse::<NodeGroup>().unwrap_err();
            assert_eq!(error, "write a shard as NAME=URL[,URL]..", "{wrong}");
        }
    }

    /// The shards would become one group, and its quorum would not exclude the clients that have them apart.
    #[test]
    fn a_comma_does_not_separate_shards() {
        let error = "a=redis://x,b=redis://y".parse::<NodeGroup>().unwrap_err();
        assert!(error.contains("put a space"), "{error}");
    }

    #[test]
    fn a_name_is_given_once() {
        let twice = ["a=redis://x", "b=redis://y", "a=redis://z"].map(str::to_owned);
        let error = parse_shards(&twice).unwrap_err().error;
        assert_eq!(error, "--shard: two shards have the name \"a\"");
        assert_eq!(parse_shards(&twice[..2]).unwrap().len(), 2);
    }
}
