//! Node URLs, such as `redis://[[user]:password@]host[:port][/db]`, `unix:///path?db=&user=&pass=` and
//! `redis+sentinel://..`. A URL without a scheme is `host[:port]` or `/path`.
//!
//! The forms come from the registrations of `redis` and `rediss` at IANA and, for `unix://`, from the Redis clients for
//! Python and Rust.

use core::net::Ipv6Addr;
use core::str::FromStr;
use std::path::PathBuf;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use quorlock_core::{Credentials, NodeConfig};

use crate::address::Address;
use crate::target::{Sentinels, Target};
use crate::tls::Tls;

/// The port if the URL has none.
const DEFAULT_PORT: u16 = 6379;

/// One lock node: its address, database and credentials. The URL has the form `redis://[[user]:password@]host[:port][/db]`,
/// `redis+sentinel://[[user]:password@]host[:port]/NAME[/db][?sentinel=host]` or `unix:///path?db=&user=&pass=`. For TLS, write
/// `rediss` in place of `redis`. A URL without a scheme is `host[:port]` or `/path`.
///
/// ```
/// use quorlock_driver::NodeUrl;
///
/// let node: NodeUrl = "redis://alice:s%40crt@[::1]:7001/2".parse()?;
/// assert_eq!(node.name(), "[::1]:7001/2");
/// let error = "redis://alice:s3cr3t@host:0".parse::<NodeUrl>().unwrap_err();
/// assert_eq!(error.to_string(), "redis://***@host:0: the port must be a number from 1 to 65535");
/// # Ok::<(), quorlock_driver::UrlError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeUrl {
    target: Target,
    config: NodeConfig,
}

impl NodeUrl {
    /// Parses the URLs of several nodes.
    ///
    /// # Errors
    /// A URL is not valid; the error is about the first one. Or the list is like `rediss://a` and `b`: the user may expect TLS for
    /// both, but `b` would get the password without it.
    pub fn parse_all<I>(urls: I) -> Result<Vec<Self>, UrlError>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let (mut nodes, mut bare_host) = (Vec::<Self>::new(), None);
        for url in urls {
            let text = url.as_ref().trim();
            nodes.push(text.parse()?);
            if split_scheme(text) == ("redis", text) {
                bare_host.get_or_insert_with(|| redacted(text));
            }
        }
        match bare_host {
            Some(url) if nodes.iter().any(|it| it.config.tls) => Err(UrlError {
                url,
                fault: UrlFault::SchemeMissing,
            }),
            _ => Ok(nodes),
        }
    }

    /// The address of the node, or its sentinels.
    #[must_use]
    pub const fn target(&self) -> &Target {
        &self.target
    }

    /// The name of the node in errors and reports: `ADDRESS`, or `NAME@FIRST_SENTINEL` with sentinels. `/DATABASE` follows unless
    /// the database is 0.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Replaces the TLS settings, if the URL asks for TLS.
    pub fn set_tls(&mut self, settings: &Tls) {
        self.target.set_tls(settings);
    }

    /// Replaces the credentials of the URL.
    pub fn set_credentials(&mut self, credentials: Credentials) {
        self.config.credentials = Some(credentials);
    }

    /// A node at another address, with the same database and credentials.
    #[must_use]
    pub fn at(&self, target: Target) -> Self {
        let credentials = self.config.credentials.clone();
        Self::new(target, self.config.database, credentials)
    }

    /// The settings of the node for the core: name, database and credentials.
    #[must_use]
    pub const fn config(&self) -> &NodeConfig {
        &self.config
    }

    fn new(target: Target, database: u32, credentials: Option<Credentials>) -> Self {
        let name = match database {
            0 => target.to_string(),
            _ => format!("{target}/{database}"),
        };
        let mut config = NodeConfig::new(name);
        config.database = database;
        config.tls = target.tls().is_some();
        config.credentials = credentials;
        Self { target, config }
    }
}

impl FromStr for NodeUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        parse(text).map_err(|fault| UrlError {
            url: redacted(text),
            fault,
        })
    }
}

fn parse(text: &str) -> Result<NodeUrl, UrlFault> {
    let (scheme, rest) = split_scheme(text);
    let url = UrlParts::split(rest);
    #[cfg(feature = "tls-no-provider")]
    let tls = Ok(Tls::new());
    #[cfg(not(feature = "tls-no-provider"))]
    let tls = Err(UrlFault::Tls);
    match &*scheme.to_ascii_lowercase() {
        _ if is_list(text) => Err(UrlFault::List),
        _ if has_broken_scheme(text) => Err(UrlFault::SchemeBroken),
        "redis" | "valkey" => tcp(&url?, None),
        "rediss" | "valkeys" => tcp(&url?, Some(tls?)),
        "redis+sentinel" | "valkey+sentinel" => sentinel(&url?, None),
        "rediss+sentinel" | "valkeys+sentinel" => sentinel(&url?, Some(tls?)),
        "unix" => unix(rest),
        _ => Err(UrlFault::Scheme(scheme.to_owned())),
    }
}

/// Splits the scheme from the rest. Text without a scheme is a host, or the path of a socket.
fn split_scheme(text: &str) -> (&str, &str) {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    match text.split_once("://") {
        Some((scheme, rest)) if scheme.bytes().all(allowed) => (scheme, rest),
        _ if text.starts_with('/') => ("unix", text),
        _ => ("redis", text),
    }
}

/// Whether another URL follows after a separator. It would look like a part of the first URL's password.
fn is_list(text: &str) -> bool {
    let parts = text.split(|it: char| it == ',' || it == ';' || it.is_whitespace());
    parts.skip(1).any(|other| other.contains("://"))
}

/// Whether the scheme is mistyped. In `eu=rediss://..` and `rediss:/..`, the parser would take it for a user name, and the client
/// would send the password without TLS. The parser would take `//:password@host` for the path of a socket, and errors would show
/// the password.
fn has_broken_scheme(text: &str) -> bool {
    const ENDINGS: [&str; 5] = ["redis", "rediss", "sentinel", "valkey", "valkeys"];
    let lower = text.to_ascii_lowercase();
    let is_in_text =
        |name| lower.contains(&format!("{name}:/")) || lower.contains(&format!("{name}//"));
    let mut words = lower.split(|it: char| !it.is_alphanumeric());
    let has_tls_user = text.contains('@') && matches!(words.next(), Some("rediss" | "valkeys"));
    match split_scheme(text) {
        (_, rest) if rest != text => false,
        ("unix", _) => text.contains('@') && text.matches([':', '?', '@']).next() == Some(":"),
        _ => has_tls_user || text.contains("://") || ENDINGS.into_iter().any(is_in_text),
    }
}

/// The signs that begin a parameter, here or in the formats of other Redis clients.
const BEFORE_PARAMETER: [char; 4] = ['?', '&', ',', ';'];

/// Whether the text has a parameter with a user name or a password, in our form or in that of another Redis client.
fn has_login_parameter(text: &str) -> bool {
    const NAMES: [&str; 5] = ["auth=", "pass=", "password=", "user=", "username="];
    let text = text.to_ascii_lowercase();
    let mut parameters = text.split(BEFORE_PARAMETER).skip(1).map(str::trim_start);
    let is_for_sentinels = |it: &str| it.starts_with("sentinel") && it.contains('=');
    parameters.any(|it| is_for_sentinels(it) || NAMES.iter().any(|name| it.starts_with(name)))
}

/// The parts of `[[user]:password@]address[/path][?query]`. A missing part is empty.
struct UrlParts<'a> {
    username: &'a str,
    password: &'a str,
    address: &'a str,
    path: &'a str,
    query: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Everything before the last `@` is the user name and the password. So a password may contain `#`, `/`, `?` and `@`
    /// without escapes, which strict URLs do not allow.
    fn split(text: &'a str) -> Result<Self, UrlFault> {
        // no `@` is the same as an empty user name and an empty password
        let (credentials, rest) = text.rsplit_once('@').unwrap_or((":", text));
        if has_login_parameter(credentials) {
            return Err(UrlFault::QueryAt);
        }
        let login = credentials.split_once(':');
        let (username, password) = login.ok_or(UrlFault::UserWithoutPassword)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Self {
            username,
            password,
            address,
            path,
            query,
        })
    }

    /// The node at `target`, with this database and the credentials of the URL.
    fn node(&self, target: Target, database: &str) -> Result<NodeUrl, UrlFault> {
        let database = match database {
            "" => 0,
            text => number(text)?,
        };
        let username = decoded(self.username, "user name")?;
        let password = decoded(self.password, "password")?;
        let credentials = credentials(username, password)?;
        Ok(NodeUrl::new(target, database, credentials))
    }
}

/// A URL that is not valid. The text of this error contains the URL without its password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {fault}")]
pub struct UrlError {
    url: String,
    fault: UrlFault,
}

impl UrlError {
    /// The error itself, without the URL.
    #[must_use]
    pub const fn fault(&self) -> &UrlFault {
        &self.fault
    }
}

/// What is wrong with a node URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlFault {
    /// An IPv6 address without brackets that could end with a port.
    #[error("write the IPv6 address in brackets, as in [::1]:6379")]
    Brackets,
    /// The database is not a number from 0 to 2^32 - 1.
    #[error("the database must be a number from 0 to {}", u32::MAX)]
    Database,
    /// The URL names the database in its path and as `db=`, or has two `db=`.
    #[error("the URL names the database twice: remove one of them")]
    DatabaseTwice,
    /// The host contains a character that no host name has.
    #[error("the host must be a name or an IP address")]
    Host,
    /// The URL has no host name.
    #[error("the host is missing")]
    HostMissing,
    /// The text has several nodes, separated by commas, semicolons or white space.
    #[error("these are several nodes: give each of them on its own")]
    List,
    /// The URL names sentinels, but not the primary.
    #[error(
        "the primary's name is missing: write redis+sentinel://A/NAME, and add sentinels with ?sentinel=B&sentinel=C, not with commas"
    )]
    NameMissing,
    /// The host is a number.
    #[error("the host is missing, and there is only a port: write localhost:PORT")]
    OnlyPort,
    /// This kind of URL has no such query parameter.
    #[error("unknown parameter `{}`", .0.escape_debug())]
    Parameter(String),
    /// The text after `pass=` or `sentinel_password=` contains a `&` that does not begin a parameter.
    #[error("write `&` in a password as %26")]
    PasswordAmpersand,
    /// The path of the socket is not absolute, as in `unix://a/b`.
    #[error("the socket's path must be absolute: unix:///PATH")]
    PathRelative,
    /// The URL has no path of a socket.
    #[error("the socket's path is missing: unix:///PATH")]
    PathMissing,
    /// The port is not a number from 1 to 65,535.
    #[error("the port must be a number from 1 to 65535")]
    Port,
    /// The text before the last `@` has a parameter such as `password=`. So that `@` is probably a part of its value.
    #[error("write `@` in a query as %40, and `=` in a password as %3D")]
    QueryAt,
    /// A parameter follows the path without a `?`. Or the name of the primary contains `&` or `=` without an escape.
    #[error("write `?` before the first parameter, and `&` before the others")]
    QueryMark,
    /// No node has a URL with this scheme.
    #[error("unknown scheme `{0}`: use redis://, rediss://, redis+sentinel:// or unix://")]
    Scheme(String),
    /// Other text stands before the scheme, or its `://` is not complete.
    #[error("a URL must begin with its scheme and `://`, as in rediss://HOST")]
    SchemeBroken,
    /// The URL has no scheme, while another one of the same list asks for TLS.
    #[error(
        "another node has TLS, and this one has no scheme: write rediss:// or redis:// before each node"
    )]
    SchemeMissing,
    /// The URL separates its sentinels by commas or white space.
    #[error("write several sentinels like this: redis+sentinel://A/NAME?sentinel=B&sentinel=C")]
    SentinelList,
    /// The URL has a user name for the sentinels, but no password.
    #[error("sentinel_user needs a password: add sentinel_password=.. to the query")]
    SentinelPassword,
    /// The path of a socket seems to contain a password.
    #[error(
        "write the user and password of a socket as parameters: unix:///PATH?user=NAME&pass=PASSWORD. Write %40 for each `@` in the path"
    )]
    SocketLogin,
    /// The URL asks for TLS, but the feature `tls` is off.
    #[error("this program was built without TLS: turn on the feature `tls` of quorlock")]
    Tls,
    /// The URL has a user name but no password.
    #[error(
        "there is a user name but no password: write USER:PASSWORD@, or only :PASSWORD@. If the password is not in the URL, remove USER@ too"
    )]
    UserWithoutPassword,
    /// The text is not UTF-8 after its `%` escapes are decoded.
    #[error("the {0} is not UTF-8 after its % escapes are decoded: write `%` itself as %25")]
    Utf8(&'static str),
}

/// `[[user]:password@]host[:port][/db][?db=&protocol=]`
fn tcp(url: &UrlParts<'_>, tls: Option<Tls>) -> Result<NodeUrl, UrlFault> {
    let target = Target::Fixed(address(url.address, DEFAULT_PORT, tls)?);
    let mut database = url.path.to_owned();
    for parameter in parameters(url.query) {
        match parameter? {
            ("db", number) if number.is_empty() => return Err(UrlFault::Database),
            ("db", number) if database.is_empty() => database = number,
            ("db", _) => return Err(UrlFault::DatabaseTwice),
            // ignored: the client negotiates the protocol itself
            ("protocol", _) => {}
            (other, _) => return Err(UrlFault::Parameter(other.to_owned())),
        }
    }
    url.node(target, &database)
}

/// Parses `host[:port]`. An IPv6 address needs no brackets if it can't be mistaken for one with a port.
fn address(text: &str, default_port: u16, tls: Option<Tls>) -> Result<Address, UrlFault> {
    if text.contains([',', ' ']) {
        return Err(UrlFault::List);
    }
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']').ok_or(UrlFault::Brackets)?;
        let host: Ipv6Addr = host.parse().map_err(|_| UrlFault::Host)?;
        (host.to_string(), port)
    } else if let Ok(host) = text.parse::<Ipv6Addr>() {
        // `::1:6379` can be an address, or the address `::1` with a port
        if let Some((host, port)) = text.rsplit_once(':')
            && host.parse::<Ipv6Addr>().is_ok()
            && is_number(port)
        {
            return Err(UrlFault::Brackets);
        }
        (host.to_string(), "")
    } else {
        let (host, port) = text.split_at(text.find(':').unwrap_or(text.len()));
        if port.matches(':').count() > 1 {
            return Err(UrlFault::Brackets);
        }
        (host.to_lowercase(), port)
    };
    let port = match port.strip_prefix(':') {
        Some(digits) => {
            let port = digits.parse().ok().filter(|port| *port != 0);
            port.filter(|_| is_number(digits)).ok_or(UrlFault::Port)?
        }
        None if port.is_empty() => default_port,
        None => return Err(UrlFault::Port),
    };
    let in_name = |c: char| c.is_alphanumeric() || "-_.:".contains(c);
    if host.is_empty() {
        Err(UrlFault::HostMissing)
    } else if is_number(&host) && host != "0" {
        // the system would take the number for an IPv4 address; 0 is a usual name of the local host
        Err(UrlFault::OnlyPort)
    } else if host.chars().all(in_name) && !host.starts_with('-') {
        Ok(Address::Tcp { host, port, tls })
    } else {
        Err(UrlFault::Host)
    }
}

/// `/path?db=&user=&pass=`
fn unix(text: &str) -> Result<NodeUrl, UrlFault> {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    if path.is_empty() || path.ends_with('/') {
        return Err(UrlFault::PathMissing);
    }
    if path.split_once(':').is_some_and(|(_, it)| it.contains('@')) {
        return Err(UrlFault::SocketLogin);
    }
    if !path.starts_with('/') {
        return Err(UrlFault::PathRelative);
    }
    if path.contains(",/") || path.contains(" /") {
        return Err(UrlFault::List);
    }
    if has_login_parameter(path) || path.contains("&db=") || path.contains(";db=") {
        return Err(UrlFault::QueryMark);
    }
    let path = decoded(path, "path")?;
    // errors and logs show the path, so it must not contain a password
    let file = path.rsplit('/').next().unwrap_or_default().to_lowercase();
    if file.contains("pass=") || file.contains("password=") {
        return Err(UrlFault::SocketLogin);
    }
    let (mut database, mut username, mut password) = (None, String::new(), None);
    for parameter in parameters(query) {
        let (name, value) = parameter?;
        match name {
            "db" if database.is_some() => return Err(UrlFault::DatabaseTwice),
            "db" => database = Some(number(&value)?),
            "user" => username = value,
            "pass" => password = Some(value),
            _ => return Err(unknown_parameter(name, password.is_some())),
        }
    }
    let target = Target::Fixed(Address::Unix(PathBuf::from(path)));
    let credentials = credentials(username, password.unwrap_or_default())?;
    Ok(NodeUrl::new(target, database.unwrap_or(0), credentials))
}

/// The parameters of `name=value&name=value`, with decoded values. A `+` is not a space here, because random passwords
/// contain it.
fn parameters(query: &str) -> impl Iterator<Item = Result<(&str, String), UrlFault>> {
    let parameters = query.split('&').filter(|text| !text.is_empty());
    parameters.map(|text| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        // Errors quote unknown names. So hide any name that may be a password without `pass=`.
        let in_word = |it: u8| it.is_ascii_alphanumeric() || b"-._".contains(&it);
        let has_value = !value.trim_end_matches('=').is_empty();
        let is_name = PARAMETERS.contains(&name) || has_value && name.bytes().all(in_word);
        let name = if is_name { name } else { "***" };
        Ok((name, decoded(value, "query")?))
    })
}

/// The fault for a parameter that this kind of URL does not have. After a password, it may be the rest of that password.
fn unknown_parameter(name: &str, follows_password: bool) -> UrlFault {
    if follows_password && !PARAMETERS.contains(&name) {
        return UrlFault::PasswordAmpersand;
    }
    UrlFault::Parameter(name.to_owned())
}

/// The credentials of a URL. An empty user name or password counts as none.
fn credentials(username: String, password: String) -> Result<Option<Credentials>, UrlFault> {
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    match (given(username), given(password)) {
        (username, Some(password)) => Ok(Some(Credentials { username, password })),
        (Some(_), None) => Err(UrlFault::UserWithoutPassword),
        (None, None) => Ok(None),
    }
}

fn number(text: &str) -> Result<u32, UrlFault> {
    let number = text.parse().ok().filter(|_| is_number(text));
    number.ok_or(UrlFault::Database)
}

/// Whether the text has only digits. `parse` alone would accept a sign.
fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn decoded(text: &str, what: &'static str) -> Result<String, UrlFault> {
    let text = percent_decode_str(text).decode_utf8();
    text.map(Into::into).map_err(|_| UrlFault::Utf8(what))
}

/// The port of a sentinel if the URL has none.
const SENTINEL_PORT: u16 = 26379;

/// `[[user]:password@]host[:port]/NAME[/db][?sentinel=..]`. User, password and database are those of the primary.
fn sentinel(url: &UrlParts<'_>, tls: Option<Tls>) -> Result<NodeUrl, UrlFault> {
    let sentinel = |text: &str| match address(text, SENTINEL_PORT, tls.clone()) {
        Err(UrlFault::List) => Err(UrlFault::SentinelList),
        result => result,
    };
    let mut sentinels = vec![sentinel(url.address)?];
    let (mut username, mut password) = (String::new(), None);
    for parameter in parameters(url.query) {
        let (name, value) = parameter?;
        match name {
            "sentinel" => sentinels.push(sentinel(&value)?),
            "sentinel_user" => username = value,
            "sentinel_password" => password = Some(value),
            _ => return Err(unknown_parameter(name, password.is_some())),
        }
    }
    let password = password.unwrap_or_default();
    let credentials = credentials(username, password).map_err(|_| UrlFault::SentinelPassword)?;
    let (name, database) = url.path.split_once('/').unwrap_or((url.path, ""));
    if name.contains(['&', '=']) {
        return Err(UrlFault::QueryMark);
    }
    let name = decoded(name, "name")?;
    if name.is_empty() {
        return Err(UrlFault::NameMissing);
    }
    let target = Target::Watched(Arc::new(Sentinels {
        name,
        sentinels,
        credentials,
        tls,
    }));
    url.node(target, database)
}

/// Replaces everything in `url` that may be a password by `***`.
///
/// This function also accepts invalid URLs. It hides everything before the last `@`, and all parameter values except `db`. It
/// also hides a malformed part, which may be half of a password: a list splits `redis://:pass,word@host` at the comma.
fn redacted(url: &str) -> String {
    let (scheme, rest) = split_scheme(url);
    let has_scheme = rest.len() < url.len();
    let (credentials, rest) = match rest.rsplit_once('@') {
        // the path of a socket comes first, and may have an `@`
        _ if scheme == "unix"
            && rest.starts_with('/')
            && !is_list(url)
            && !has_broken_scheme(url) =>
        {
            ("", rest)
        }
        Some((before, _)) if before.contains(BEFORE_PARAMETER) && before.contains('=') => {
            ("***", "")
        }
        Some((_, rest)) => ("***@", rest),
        None => ("", rest),
    };
    let (rest, query) = match rest.split_once('?') {
        Some((rest, query)) => (rest, Some(query)),
        None => (rest, None),
    };
    let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let mut shown = if has_scheme {
        format!("{scheme}://{credentials}")
    } else {
        credentials.to_owned()
    };
    let is_usual = |it: char| it.is_alphanumeric() || "-_./:[]@${}".contains(it);
    if !rest.chars().all(is_usual) || path.contains(':') {
        shown.push_str("***");
    } else if let Some(host) = host_before_secret(address) {
        shown = format!("{shown}{host}:***");
    } else {
        shown = format!("{shown}{address}{path}");
        if let Some(query) = query {
            let parameters: Vec<_> = query.split('&').map(parameter).collect();
            shown = format!("{shown}?{}", parameters.join("&"));
        }
    }
    // escaped, because the text goes to logs and terminals
    shown.escape_debug().to_string()
}

/// The text before the colon, if the text after it may be a password. That is so if it is not a number of up to five digits, or if the
/// host is empty.
fn host_before_secret(address: &str) -> Option<&str> {
    let is_ip = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let brackets = address
        .find(']')
        .filter(|end| address.get(1..*end).is_some_and(is_ip));
    let mut colons = address.match_indices(':').map(|(at, _)| at);
    let (host, port) = address.split_at(colons.find(|at| Some(*at) > brackets)?);
    let is_port = port
        .get(1..)
        .is_some_and(|it| is_number(it) && it.len() <= 5);
    (!is_ip(address) && (host.is_empty() || !is_port)).then_some(host)
}

/// Hides the value of a parameter. Also hides an unknown name, which may be the end of a password that contains `&`.
fn parameter(text: &str) -> String {
    match text.split_once('=') {
        Some(("db", number)) if is_number(number) => text.to_owned(),
        Some((name, value)) if PARAMETERS.contains(&name) && value.is_empty() => text.to_owned(),
        Some((name, _)) if PARAMETERS.contains(&name) => format!("{name}=***"),
        _ => "***".to_owned(),
    }
}

/// All parameters that a URL can have.
const PARAMETERS: [&str; 7] = [
    "db",
    "pass",
    "protocol",
    "sentinel",
    "sentinel_password",
    "sentinel_user",
    "user",
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

    use super::*;

    fn parse(text: &str) -> NodeUrl {
        text.parse().unwrap()
    }

    fn tcp_address(host: &str, port: u16) -> Address {
        Address::Tcp {
            host: host.to_owned(),
            port,
            tls: None,
        }
    }

    #[test]
    fn addresses_and_names() {
        let table = [
            (
                "redis://localhost",
                tcp_address("localhost", 6379),
                "localhost:6379",
            ),
            (
                "redis://LocalHost:7000/",
                tcp_address("localhost", 7000),
                "localhost:7000",
            ),
            (
                "valkey://10.0.0.1:1/3",
                tcp_address("10.0.0.1", 1),
                "10.0.0.1:1/3",
            ),
            ("redis://[::1]", tcp_address("::1", 6379), "[::1]:6379"),
            (
                "redis://[0:0::1]:65535/0",
                tcp_address("::1", 65535),
                "[::1]:65535",
            ),
            (
                "unix:///run/r.sock",
                Address::Unix("/run/r.sock".into()),
                "/run/r.sock",
            ),
            (
                "/a,b c%2C/d",
                Address::Unix("/a,b c,/d".into()),
                "/a,b c,/d",
            ),
            ("unix:///a%20b?db=7", Address::Unix("/a b".into()), "/a b/7"),
            // short forms, as people type or paste them
            (
                "localhost",
                tcp_address("localhost", 6379),
                "localhost:6379",
            ),
            (
                " my_redis:7000\n",
                tcp_address("my_redis", 7000),
                "my_redis:7000",
            ),
            (
                "10.0.0.1:7000/2",
                tcp_address("10.0.0.1", 7000),
                "10.0.0.1:7000/2",
            ),
            ("::1", tcp_address("::1", 6379), "[::1]:6379"),
            (
                "redis://fe80::a:b:c:d",
                tcp_address("fe80::a:b:c:d", 6379),
                "[fe80::a:b:c:d]:6379",
            ),
            (
                "2001:db8::",
                tcp_address("2001:db8::", 6379),
                "[2001:db8::]:6379",
            ),
            ("[::1]:7000", tcp_address("::1", 7000), "[::1]:7000"),
            ("REDIS://h", tcp_address("h", 6379), "h:6379"),
            (
                "/run/r.sock",
                Address::Unix("/run/r.sock".into()),
                "/run/r.sock",
            ),
        ];
        for (text, address, name) in table {
            let node = parse(text);
            assert_eq!(node.target(), &Target::Fixed(address), "{text}");
            assert_eq!(node.name(), name, "{text}");
            assert_eq!(node.config.credentials, None, "{text}");
        }
    }

    #[test]
    fn credentials_are_decoded() {
        let table = [
            ("redis://:p%40ss@h", None, "p@ss"),
            ("redis://us%3Aer:p%2Fa%3Ass@h", Some("us:er"), "p/a:ss"),
            ("unix:///s?user=u%26&pass=%3F", Some("u&"), "?"),
            ("unix:///s?pass=x&user=", None, "x"),
            // without the escapes that strict URLs need
            ("redis://:a#b@h", None, "a#b"),
            ("redis://u:a/b?c=d@h:1/2", Some("u"), "a/b?c=d"),
            ("redis://u:12/34@h", Some("u"), "12/34"),
            ("redis://:p@ss:w@h", None, "p@ss:w"),
            ("redis://:100%@h", None, "100%"),
            ("redis://:100%25@h", None, "100%"),
            ("redis://:a+b==@h", None, "a+b=="),
            ("redis://u:secret://x@h", Some("u"), "secret://x"),
            ("unix:///s?pass=a+b#?c==", None, "a+b#?c=="),
        ];
        for (text, username, password) in table {
            let expected = Credentials {
                username: username.map(str::to_owned),
                password: password.to_owned(),
            };
            assert_eq!(parse(text).config.credentials, Some(expected), "{text}");
        }
        let shown = format!("{:?}", parse("redis://user:secret@h"));
        assert!(!shown.contains("secret"), "{shown}");
    }

    #[test]
    fn bad_urls_are_named_and_passwords_are_not() {
        let table = [
            ("http://h:1", "unknown scheme `http`"),
            ("redis://u:secret@h:0", "from 1 to 65535"),
            ("redis://u:secret@h:99999", "from 1 to 65535"),
            ("redis://h:+1", "from 1 to 65535"),
            ("redis://h:", "from 1 to 65535"),
            ("redis://u:secret@h:1/x", "must be a number"),
            ("redis://h/-1", "must be a number"),
            ("redis://h/+1", "must be a number"),
            ("redis://h/1/2", "must be a number"),
            ("redis://h/4294967296", "must be a number"),
            ("redis://", "host is missing"),
            ("redis://u:secret@", "host is missing"),
            ("redis:///1", "host is missing"),
            ("redis:h", "from 1 to 65535"),
            ("redis://h?pass=secret", "unknown parameter `pass`"),
            ("redis://user@h", "a user name but no password"),
            ("redis://user:@h", "a user name but no password"),
            ("redis://h#part", "a name or an IP address"),
            ("redis://a b", "several nodes"),
            ("/a.sock,/b.sock", "several nodes"),
            ("/a.sock /b.sock", "several nodes"),
            ("unix:///a.sock, /b.sock?pass=secret", "several nodes"),
            ("redis://:secret@a:1,redis://:secret@b:2", "several nodes"),
            ("a:1 rediss://u:secret@b:2/3", "several nodes"),
            ("unix:///s?pass=secret,redis://:secret@b", "several nodes"),
            ("redis://[x]", "a name or an IP address"),
            ("redis://[::1]7000", "from 1 to 65535"),
            ("redis//h", "must begin with its scheme"),
            ("redis:/h", "must begin with its scheme"),
            ("/a.sock&db=1", "write `?` before"),
            ("/a.sock;db=1", "write `?` before"),
            ("redis://[::1", "in brackets, as in [::1]:6379"),
            ("::1:6379", "in brackets, as in [::1]:6379"),
            ("redis://::1:6379", "in brackets, as in [::1]:6379"),
            ("2001:db8:0:0:0:0:0:1:6379", "in brackets, as in [::1]:6379"),
            ("redis://:%ff@h", "write `%` itself as %25"),
            ("unix://", "path is missing"),
            ("unix:///", "path is missing"),
            ("unix:///dir/", "path is missing"),
            ("unix://run/sock", "must be absolute"),
            ("unix:///s?db=", "must be a number"),
            ("unix:///s?db=1&db=2", "names the database twice"),
            ("redis://h/0?db=1", "names the database twice"),
            ("redis://h?db=1&db=2", "names the database twice"),
            ("unix:///s?passwd=secret", "unknown parameter `passwd`"),
            ("unix:///s?pass=a&secret", "write `&` in a password as %26"),
            (
                "unix:///s?pass=a&b@secret",
                "write `&` in a password as %26",
            ),
            ("unix:///s?pass=p@secret&db=x", "must be a number"),
            (
                "redis+sentinel://a:1/orders?sentinel_password=abc@secret",
                "write `@` in a query as %40",
            ),
            (
                "redis+sentinel://:pw@a/orders?sentinel_password=abc&secret",
                "write `&` in a password as %26",
            ),
            ("redis://:pa/secret", "from 1 to 65535"),
            ("redis:///secret@", "a user name but no password"),
            ("redis:///u:secret@h?ssl=1", "unknown parameter `ssl`"),
            (
                "redis+sentinel://a/orders&sentinel_password=secret",
                "write `?` before",
            ),
            ("redis://h&password=secret", "a name or an IP address"),
            ("unix:///run/r.sock&pass=secret", "write `?` before"),
            ("unix:///s?db=1?pass=secret", "must be a number"),
            ("redis://h/0&password=secret", "must be a number"),
            (
                "unix:///s?pass=abc&secret=",
                "write `&` in a password as %26",
            ),
            ("secret@redis://host", "must begin with its scheme"),
            (
                "redis://h:1?password=sec@secret",
                "write `@` in a query as %40",
            ),
            (
                "redis://h:1?db=1&password=sec@secret",
                "write `@` in a query as %40",
            ),
            (
                "redis://h:1&password=sec@secret",
                "write `@` in a query as %40",
            ),
            ("redis://:pa?secret", "from 1 to 65535"),
            ("unix:///s?user=u", "a user name but no password"),
            ("", "host is missing"),
            // a list has cut a password in two at its comma
            ("redis://:secret", "from 1 to 65535"),
            ("redis://user:secret", "from 1 to 65535"),
        ];
        assert_refused(&table);
    }

    #[test]
    fn mistyped_separators_do_not_show_the_password() {
        assert_refused(&[
            ("unix:///a.sock,redis://:secret@b", "several nodes"),
            ("unix:///a.sock&password=secret", "write `?` before"),
            ("unix:///a.sock;pass=secret", "write `?` before"),
            ("redis://h?secret", "unknown parameter"),
            ("redis://h?secret==", "unknown parameter"),
            ("redis://h?resp3=secret", "unknown parameter `resp3`"),
            ("redis+sentinel://a/b?sentinel_password:secret==", "unknown"),
            ("redis://secret%40h:1", "a name or an IP address"),
            ("/u:secret@h:1", "must begin with its scheme"),
            ("//:secret@h:1", "must begin with its scheme"),
            ("rediss:u:secret@h", "must begin with its scheme"),
            ("redis://h -a secret", "several nodes"),
            ("-a", "a name or an IP address"),
            ("password=secret:x", "from 1 to 65535"),
            ("redis://[::1]:1:secret", "from 1 to 65535"),
            ("redis://h/0#secret", "must be a number"),
            ("/run/r.sock,password=secret", "write `?` before"),
            ("/run/r.sock; Password=secret", "write `?` before"),
            ("/run/r.sock&auth=secret", "write `?` before"),
            ("unix:///run/r.sock%3FPassword=secret", "as parameters"),
            ("unix://:secret@/run/r.sock", "as parameters"),
            ("unix:///:secret@/run/r.sock", "as parameters"),
        ]);
        "unix:///run/bypass=1/a.sock".parse::<NodeUrl>().unwrap();
    }

    /// Each text that differs from `url` by one typo: a character is missing, or a punctuation mark is added or replaces one.
    #[cfg(feature = "tls-no-provider")]
    fn typos(url: &str) -> impl Iterator<Item = String> {
        url.char_indices().flat_map(|(at, _)| {
            let (before, rest) = url.split_at(at);
            let (_, after) = rest.split_at(1);
            (' '..='~')
                .filter(|it| !it.is_alphanumeric())
                .flat_map(move |it| [rest, after].map(|end| format!("{before}{it}{end}")))
                .chain([format!("{before}{after}")])
        })
    }

    #[test]
    #[cfg(feature = "tls-no-provider")]
    fn no_typo_shows_the_password_or_sends_it_without_tls() {
        let is_harmful = |text: &String, has_tls: bool| match text.parse::<NodeUrl>() {
            Ok(NodeUrl { config, .. }) => {
                let asks_for_tls = !matches!(split_scheme(text), ("redis" | "redis+sentinel", rest) if rest != text);
                config.name.contains("secret") || has_tls && asks_for_tls && !config.tls
            }
            Err(error) => format!("{error} {error:?}").contains("secret"),
        };
        let urls = [
            "rediss://user:secret@host:1/2",
            "rediss://:secret@[::1]",
            "rediss+sentinel://:secret@a/orders?sentinel=b&sentinel_password=secret",
            "unix:///run/r.sock?pass=secret",
        ];
        let harmful: Vec<_> = urls
            .into_iter()
            .flat_map(|url| typos(url).filter(|it| is_harmful(it, url.starts_with("rediss"))))
            .collect();
        assert!(harmful.is_empty(), "{}: {harmful:#?}", harmful.len());
    }

    /// Each URL has an error with these words, and without the word `secret`.
    fn assert_refused(table: &[(&str, &str)]) {
        for (text, expected) in table {
            let error = text.parse::<NodeUrl>().unwrap_err();
            let shown = error.to_string();
            assert!(shown.contains(expected), "{text}: {shown}");
            assert!(
                !shown.contains("secret") && !shown.contains("cret@"),
                "{shown}"
            );
            assert!(!format!("{error:?}").contains("secret"), "{error:?}");
            assert!(shown.starts_with(&redacted(text)), "{shown}");
        }
    }

    /// The end of such a password would be taken for the host, and sent to a name server.
    #[test]
    fn the_logins_of_other_clients_are_refused() {
        assert_refused(&[
            ("h:6380,ssl=true,password=top@secret", "as %40"),
            ("h:6380; Password=top@secret", "as %40"),
            ("h:26379,sentinelPassword=top@secret", "as %40"),
            ("redis://h:6379?auth=top@secret", "as %40"),
            ("redis://h:6379?user=me@secret", "as %40"),
        ]);
    }

    #[test]
    fn secrets_are_hidden_and_the_rest_is_kept() {
        let table = [
            ("redis://a:6379/1", "redis://a:6379/1"),
            ("redis://user:secret@a:6379", "redis://***@a:6379"),
            ("redis://:se/c@r?et@a:6379", "redis://***@a:6379"),
            ("user:secret@a:6379", "***@a:6379"),
            (
                "unix:///s?db=1&user=u&pass=secret",
                "unix:///s?db=1&user=***&pass=***",
            ),
            ("unix:///s?pass=", "unix:///s?pass="),
            ("/run/redis@1/s?pass=a@b", "/run/redis@1/s?pass=***"),
            ("unix:///s?pass=a&b", "unix:///s?pass=***&***"),
            ("redis://:pass", "redis://:***"),
            ("redis://user:pass", "redis://user:***"),
            ("redis://:12", "redis://:***"),
            ("redis://user:90817263", "redis://user:***"),
            ("a:b://c@h", "***@h"),
            ("redis://${HOST}:1", "redis://${HOST}:1"),
            ("fe80::ab", "fe80::ab"),
            ("[::1]:7", "[::1]:7"),
            ("a\u{1b}[2J", "***"),
            ("", ""),
        ];
        for (url, shown) in table {
            assert_eq!(redacted(url), shown);
        }
    }

    #[test]
    fn one_sentinel_or_several() {
        let node: NodeUrl = "redis+sentinel://a/orders".parse().unwrap();
        let sentinels = Sentinels {
            name: "orders".to_owned(),
            sentinels: vec![tcp_address("a", 26379)],
            credentials: None,
            tls: None,
        };
        assert_eq!(*node.target(), Target::Watched(Arc::new(sentinels)));
        assert_eq!(node.name(), "orders@a:26379");
        // empty values, as from variables that are not set
        let unset: NodeUrl = "redis+sentinel://a/orders?sentinel_user=&sentinel_password="
            .parse()
            .unwrap();
        assert_eq!(unset.target(), node.target());
        let text = "redis+sentinel://bob:s%40@a:1/my%20db/3?sentinel=b:2&sentinel=[::1]";
        let text = format!("{text}&sentinel_user=eve&sentinel_password=p%26");
        assert!(!redacted(&text).contains("p%26"));
        let node: NodeUrl = text.parse().unwrap();
        let sentinels = Sentinels {
            name: "my db".to_owned(),
            sentinels: vec![
                tcp_address("a", 1),
                tcp_address("b", 2),
                tcp_address("::1", 26379),
            ],
            credentials: Some(Credentials {
                username: Some("eve".to_owned()),
                password: "p&".to_owned(),
            }),
            tls: None,
        };
        assert_eq!(*node.target(), Target::Watched(Arc::new(sentinels)));
        assert_eq!(node.name(), "my db@a:1/3");
        let config = node.config();
        assert_eq!(config.database, 3);
        let credentials = config.credentials.as_ref().unwrap();
        assert_eq!(credentials.username.as_deref(), Some("bob"));
        assert_eq!(credentials.password, "s@");
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, words) in [
            ("6379", "only a port"),
            ("6379:6379", "only a port"),
            ("redis://:pw@6379/1", "only a port"),
            ("redis://h?db=&db=1", "must be a number"),
            ("redis+sentinel://a", "the primary's name is missing"),
            ("redis+sentinel:///orders", "the host is missing"),
            ("redis+sentinel://a:0/orders", "from 1 to 65535"),
            ("redis+sentinel://a/orders/x", "must be a number"),
            ("redis+sentinel://a/orders?db=1", "unknown parameter `db`"),
            (
                "redis+sentinel://a/orders?sentinel_user=eve",
                "add sentinel_password=",
            ),
            (
                "redis+sentinel://a/orders?sentinel_password=x&db=1",
                "unknown parameter `db`",
            ),
            ("redis+sentinel://a:1,b:2/orders", "?sentinel=B&sentinel=C"),
            (
                "redis+sentinel://a/orders?sentinel=b,c",
                "?sentinel=B&sentinel=C",
            ),
            ("a:1,b:2", "several nodes"),
            ("redis://a:1 redis://b:2/3", "several nodes"),
            (
                "redis+sentinel://a/orders?sentinel=b/c",
                "the host must be a name",
            ),
        ] {
            let error = text.parse::<NodeUrl>().unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    /// The parser must not read these as one node without TLS, or as one node with the other URLs in its password.
    #[test]
    fn a_url_never_becomes_a_user_name_or_a_password() {
        for (text, words) in [
            ("eu=rediss://:s3cret@a", "must begin with its scheme"),
            ("\"rediss://:s3cret@a", "must begin with its scheme"),
            ("rediss:/:s3cret@a", "must begin with its scheme"),
            ("REDISS//:s3cret@a", "must begin with its scheme"),
            ("redis://:s3cret@a;redis://:s3cret@b", "several nodes"),
            ("redis://:s3cret@a\nredis://:s3cret@b", "several nodes"),
            ("redis://:s3cret@a,b=redis://:s3cret@b", "several nodes"),
        ] {
            let error = text.parse::<NodeUrl>().unwrap_err().to_string();
            assert!(
                error.contains(words) && !error.contains("s3cret"),
                "{error}"
            );
        }
        for text in [
            "0:6379",
            "redis:6379",
            "redis+sentinel://a/b%3Dc",
            "redis/2",
            "/run//redis@6379/r.sock?pass=a:b@c",
            "redis:s3cret@a",
            "redisson:/s3cret@a",
            "redis://:a;b,c@a",
            "redis://:a;Sentinel9@a",
            "/run/a,sentinel.sock",
        ] {
            text.parse::<NodeUrl>().unwrap();
        }
    }

    #[test]
    fn the_database_may_be_a_parameter() {
        assert_eq!(parse("redis://h?db=3").config.database, 3);
    }

    #[cfg(feature = "tls-no-provider")]
    #[test]
    fn the_schemes_of_valkey_have_tls_too() {
        for url in ["valkeys://:secret@h", "valkeys+sentinel://:secret@h/orders"] {
            assert!(parse(url).config.tls, "{url}");
        }
        assert_refused(&[("valkeys:u:secret@h", "must begin with its scheme")]);
    }
}
