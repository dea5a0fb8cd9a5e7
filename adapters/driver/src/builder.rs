//! Building a client.

use core::fmt;
use core::future::Future;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use quorlock_core::{
    ClientId, ClusterConfig, Config, Drift, Endpoint, Fairness, Fencing, Limits, Quorum,
    Replication, RestartCheck, Timing, Ttl,
};

use crate::address::Address;
use crate::client::Client;
use crate::clock::CoreClock;
use crate::connection::{Login, Provider, Transport};
use crate::error::{BuildError, SeedFault};
use crate::node_url::{NodeUrl, UrlError};
use crate::runtime::Runtime;
use crate::shared::ClientState;
use crate::target::Target;
use crate::task::Driver;
use crate::tls::Tls;

type RuntimeSource = Box<dyn FnOnce() -> io::Result<Arc<dyn Runtime>> + Send>;

/// Collects the settings of a [`Client`]. You get it from an adapter, for example with `quorlock_tokio::builder()`.
pub struct Builder {
    runtime: RuntimeSource,
    nodes: Vec<NodeUrl>,
    seeds: Vec<NodeUrl>,
    client_name: Option<String>,
    accept_eviction: bool,
    tls: Option<Tls>,
    provider: Option<Provider>,
    config: Config,
}

impl Builder {
    /// A builder for the runtime that `runtime` returns. [`build`](Self::build) calls this function, and returns its error if
    /// there is no runtime.
    pub fn new<F>(runtime: F) -> Self
    where
        F: FnOnce() -> io::Result<Arc<dyn Runtime>> + Send + 'static,
    {
        Self {
            runtime: Box::new(runtime),
            nodes: Vec::new(),
            seeds: Vec::new(),
            client_name: None,
            accept_eviction: false,
            tls: None,
            provider: None,
            // placeholders: `build` draws the id and the seed, because that can fail
            config: Config::new([], ClientId::from_random([0; 16]), 0),
        }
    }

    /// Adds lock nodes by their URLs; see [`NodeUrl`] for the forms.
    ///
    /// # Errors
    /// See [`NodeUrl::parse_all`].
    pub fn nodes<I>(mut self, urls: I) -> Result<Self, UrlError>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        self.nodes.extend(NodeUrl::parse_all(urls)?);
        Ok(self)
    }

    /// Adds a lock node.
    #[must_use]
    pub fn node(mut self, node: NodeUrl) -> Self {
        self.nodes.push(node);
        self
    }

    /// Uses the primaries of a Redis Cluster. The client finds them through any node of the cluster; give several nodes in case
    /// one is down. Each key is locked on the primary that has its hash slot, even after the slot has moved.
    /// [`RestartCheck::Strict`] is not available. If a failover promotes a replica that has not received all commands, locks
    /// are lost, unless they wait for [`replicas`](Self::replicas): see the project's `core/docs/cluster.md`.
    ///
    /// # Errors
    /// See [`NodeUrl::parse_all`].
    pub fn cluster<I>(mut self, urls: I) -> Result<Self, UrlError>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        self.seeds.extend(NodeUrl::parse_all(urls)?);
        Ok(self)
    }

    /// Sets how many nodes must grant a lock (default: a majority).
    #[must_use]
    pub const fn quorum(mut self, quorum: Quorum) -> Self {
        self.config.quorum = quorum;
        self
    }

    /// Sets how many replicas of a node must confirm a grant, renewal or handover (default: none). [`Replication`] describes the
    /// cost, and the failures that remain.
    #[must_use]
    pub const fn replicas(mut self, replication: Replication) -> Self {
        self.config.replication = Some(replication);
        self
    }

    /// Sets how far the clocks of clients and servers may drift apart during a lease (default: 1 % of the lease, plus 2 ms).
    #[must_use]
    pub const fn drift(mut self, drift: Drift) -> Self {
        self.config.drift = drift;
        self
    }

    /// Sets how the client notices nodes that have lost their keys (default: by the uptime of their servers). All clients must
    /// use the same check.
    #[must_use]
    pub const fn restart_check(mut self, restart_check: RestartCheck) -> Self {
        self.config.restart_check = restart_check;
        self
    }

    /// Sets the longest lease that any client may ask for (default 10 s). All clients must use the same value. A node that may
    /// have lost its keys does not vote for this long. A server that was just started is such a node.
    #[must_use]
    pub const fn max_ttl(mut self, max_ttl: Ttl) -> Self {
        self.config.max_ttl = max_ttl;
        self
    }

    /// Sets whether locks come with a fencing token (default: yes). All clients that use a key must use the same setting.
    #[must_use]
    pub const fn fencing(mut self, fencing: Fencing) -> Self {
        self.config.fencing = fencing;
        self
    }

    /// Sets whether the waiters of all clients are served in the order of their requests (default: no). All clients must use the
    /// same setting.
    #[must_use]
    pub const fn fairness(mut self, fairness: Fairness) -> Self {
        self.config.fairness = fairness;
        self
    }

    /// Also uses servers that evict keys when their memory is full. Such a server may evict a lock, so the client refuses it by
    /// default.
    #[must_use]
    pub const fn accept_eviction(mut self, accept: bool) -> Self {
        self.accept_eviction = accept;
        self
    }

    /// Sets how many times in a row this client may hand a lock over to its own next waiter before other clients get their turn
    /// (default 16); see [`Config::max_handovers`]. With [`fairness`](Self::fairness), it never hands a lock over.
    #[must_use]
    pub const fn max_handovers(mut self, most: u32) -> Self {
        self.config.max_handovers = most;
        self
    }

    /// Sets how TLS connections are made. The client uses TLS for URLs with the scheme `rediss` or `valkeys`, with or without
    /// `+sentinel`. By default, a server needs a certificate that the operating system trusts.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets a function that returns the user name and password for each connection to a node. Use it for passwords that change,
    /// and for tokens that expire. It replaces the credentials in the URLs, except those for sentinels. An open connection logs
    /// in again after [`Login::renew_after`].
    ///
    /// The function runs in the client's task, so it must not block for long. Meanwhile, no lease is renewed, and
    /// [`Guard::lost`](crate::Guard::lost) may be late.
    ///
    /// While the function fails, the client can't replace a broken connection, and may lose its locks. So if the function asks
    /// another service, let it return the last credentials for as long as they are valid.
    ///
    /// ```
    /// use quorlock_driver::{Credentials, Login};
    ///
    /// async fn login() -> std::io::Result<Login> {
    ///     let password = std::fs::read_to_string("/run/secrets/redis")?.trim().to_owned();
    ///     let credentials = Credentials { username: None, password };
    ///     Ok(Login { credentials, renew_after: None })
    /// }
    /// # fn f(builder: quorlock_driver::Builder) -> quorlock_driver::Builder {
    /// builder.logins(login)
    /// # }
    /// ```
    #[must_use]
    pub fn logins<F, A>(mut self, ask: F) -> Self
    where
        F: Fn() -> A + Send + Sync + 'static,
        A: Future<Output = io::Result<Login>> + Send + 'static,
    {
        self.provider = Some(Provider(Arc::new(move || Box::pin(ask()))));
        self
    }

    /// Sets the timeouts and pauses.
    #[must_use]
    pub const fn timing(mut self, timing: Timing) -> Self {
        self.config.timing = timing;
        self
    }

    /// Sets the limits on what the client holds and accepts.
    #[must_use]
    pub const fn limits(mut self, limits: Limits) -> Self {
        self.config.limits = limits;
        self
    }

    /// Sets the name of this client in the `CLIENT LIST` of the servers (default `quorlock`). The client appends `@` and eight
    /// hex digits. The client also stores these digits in each lock that it holds. `quorlock list` uses them to name the holder.
    ///
    /// Servers accept only visible ASCII characters. Each other character, such as a space, becomes `_`.
    #[must_use]
    pub fn client_name(mut self, name: impl Into<String>) -> Self {
        self.client_name = Some(name.into());
        self
    }

    /// Creates the client and starts its task, which connects to the nodes in the background.
    ///
    /// # Errors
    /// The settings can't work, there is no runtime, or the system has no random numbers.
    pub fn build(mut self) -> Result<Client, BuildError> {
        if let Some(tls) = &self.tls {
            let urls = self.nodes.iter_mut().chain(&mut self.seeds);
            urls.for_each(|node| node.set_tls(tls));
        }
        // Compare the addresses as text, because the TLS settings of two URLs may differ. The core reports duplicate names.
        let mut names = HashMap::new();
        for node in &self.nodes {
            if let Some(first) = names.insert(node.target().to_string(), node.name())
                && first != node.name()
            {
                let (first, second) = (first.to_owned(), node.name().to_owned());
                return Err(BuildError::SameServer { first, second });
            }
        }
        let mut config = self.config;
        let id = random_id()?;
        config.client_id = ClientId::from_random(id);
        let name = self.client_name.as_deref().unwrap_or("quorlock");
        let name = name.replace(|it: char| !it.is_ascii_graphic(), "_");
        let name = format!("{name}@{:08x}", u128::from_be_bytes(id) >> 96);
        let largest_reply = config.decode_limits().frame;
        let connections = self.nodes.iter();
        let connections =
            connections.map(|node| Transport::new(node.target().clone(), false, largest_reply));
        let connections = connections.collect();
        config.nodes = self.nodes.iter().map(NodeUrl::config).cloned().collect();
        config.cluster = cluster_of(&self.seeds)?;
        let cluster_node = config.cluster.as_mut().map(|cluster| &mut cluster.node);
        for node in config.nodes.iter_mut().chain(cluster_node) {
            node.client_name = Some(name.clone());
            node.accept_eviction = self.accept_eviction;
        }
        let votes_needed = config.votes_needed()?;
        let runtime = (self.runtime)().map_err(BuildError::Runtime)?;
        config.seed = runtime.random();
        let notice = &mut config.timing.lost_notice;
        *notice = notice.saturating_add(runtime.timer_delay());
        let clock = CoreClock::new(&*runtime);
        let core = quorlock_core::CoreClient::new(config, clock.now(&*runtime))?;
        let state = ClientState::new(core, clock, Arc::clone(&runtime), connections, votes_needed);
        let state = Arc::new(state);
        let cluster_tls = self.seeds.first().and_then(|it| it.target().tls().cloned());
        let task = Driver::new(Arc::clone(&state), cluster_tls, self.provider);
        runtime.spawn(Box::pin(task));
        Ok(Client::new(state))
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("nodes", &self.nodes)
            .field("seeds", &self.seeds)
            .field("client_name", &self.client_name)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

/// The cluster that these nodes belong to; `None` without any nodes.
fn cluster_of(seeds: &[NodeUrl]) -> Result<Option<ClusterConfig>, BuildError> {
    let Some(first) = seeds.first() else {
        return Ok(None);
    };
    let settings = |seed: &NodeUrl| {
        let mut node = seed.config().clone();
        node.name.clear();
        node
    };
    let mut cluster = ClusterConfig::new([]);
    cluster.node = settings(first);
    for seed in seeds {
        let endpoint = match seed.target() {
            Target::Fixed(Address::Unix(_)) => Err(SeedFault::Unix),
            Target::Watched(_) => Err(SeedFault::Sentinels),
            _ if settings(seed) != cluster.node => Err(SeedFault::Differs),
            Target::Fixed(Address::Tcp { host, port, .. }) => Ok(Endpoint::new(&**host, *port)),
        };
        let name = seed.name().to_owned();
        let endpoint = endpoint.map_err(|fault| BuildError::Seed { name, fault })?;
        cluster.seeds.push(endpoint);
    }
    Ok(Some(cluster))
}

/// The id of a client, from the random numbers of the system.
fn random_id() -> Result<[u8; 16], BuildError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| BuildError::Random(io::Error::other(error)))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may fail this way")]

    use super::*;

    fn build(urls: &[&str], quorum: Quorum) -> String {
        let none = || Err(io::Error::other("none here"));
        let builder = Builder::new(none).nodes(urls).unwrap();
        builder.quorum(quorum).build().unwrap_err().to_string()
    }

    #[test]
    fn the_core_gets_the_limit_of_handovers() {
        let builder = Builder::new(|| Err(io::Error::other("none here")));
        assert_eq!(builder.max_handovers(3).config.max_handovers, 3);
    }

    #[test]
    fn what_cannot_work_is_refused_by_name() {
        let many: Vec<_> = (1..=65).map(|port| format!("redis://h:{port}")).collect();
        let many: Vec<_> = many.iter().map(String::as_str).collect();
        let table: [(&[&str], _, _); 6] = [
            (&[], Quorum::Majority, "no node is configured"),
            (
                &["redis://h", "redis://H:6379/"],
                Quorum::Majority,
                "node h:6379 is given twice",
            ),
            (
                &["redis://h", "redis://h/1"],
                Quorum::Majority,
                "h:6379 and h:6379/1 are one server",
            ),
            (&many, Quorum::Majority, "65 nodes are too many"),
            (
                &["redis://a", "redis://b"],
                Quorum::Votes(1),
                "1 is not a quorum of 2 nodes",
            ),
            (&["redis://a"], Quorum::All, "its async runtime: none here"),
        ];
        for (urls, quorum, expected) in table {
            let error = build(urls, quorum);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[cfg(feature = "tls-no-provider")]
    #[test]
    fn two_databases_of_one_server_are_refused_with_tls_as_well() {
        let error = build(&["rediss://h", "rediss://h/1"], Quorum::Majority);
        assert!(
            error.contains("h:6379 and h:6379/1 are one server"),
            "{error}"
        );
    }

    #[cfg(feature = "tls-no-provider")]
    #[test]
    fn a_host_without_a_scheme_is_refused_beside_one_with_tls() {
        let nodes = |urls| Builder::new(|| Err(io::Error::other("none here"))).nodes(urls);
        let error = nodes([":s3cret@a", "rediss://b"]).unwrap_err().to_string();
        assert!(error.starts_with("***@a: another node has TLS"), "{error}");
        for urls in [
            ["redis://a", "rediss://b"],
            ["/a", "rediss://b"],
            ["a", "b"],
        ] {
            assert!(nodes(urls).is_ok(), "{urls:?}");
        }
    }

    #[test]
    fn clients_differ_in_their_random_numbers() {
        assert_ne!(random_id().unwrap(), random_id().unwrap());
    }
}
