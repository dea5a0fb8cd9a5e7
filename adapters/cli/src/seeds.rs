//! Checks that the URLs of `--cluster` lead to one cluster. Otherwise each client would lock on the cluster that answers first.

use core::future::{pending, poll_fn};
use core::pin::pin;
use core::time::Duration;
use std::collections::{BTreeMap, HashSet};
use std::io;

use futures_util::future::{FutureExt, TryFutureExt, try_join};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock_tokio::{NodeUrl, Ticket};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::args::{NodeArgs, RunArgs};
use crate::client::{AdminConnection, within};
use crate::exit::Failed;
use crate::nodes::{NodeGroup, Secrets};
use crate::report::{self, Report};
use crate::signals::with_caught_signals_blocked;

/// If two maps differ, the seeds are asked again after this time. In a cluster with one primary, the maps from before and after a
/// failover may have no node in common.
const FAILOVER: Duration = Duration::from_millis(250);

/// The longest time that `run` gives the seeds before its request for the lock.
const FIRST_LIMIT: Duration = Duration::from_secs(1);

/// The time that `run` gives the seeds in its later checks.
const LATER_LIMIT: Duration = Duration::from_secs(10);

/// The `grace` of the first two checks of `run`; see [`check`].
const SILENT_SEED: Duration = Duration::from_millis(100);

/// The checks of `quorlock run`. A distant seed looks like a silent one at first, and a silent seed must not delay the command for
/// long. So there are up to three checks: before the request, during the request, and while the command runs.
pub(crate) struct SeedCheck {
    /// Empty once all have sent their maps.
    seeds: Vec<NodeUrl>,
    /// Whether the first check has needed all of its time.
    has_timed_out: bool,
}

impl SeedCheck {
    /// The first check. The request waits for it, so the seeds get little time: a sixteenth of `--wait`, but between 250 ms and a
    /// second. For a single try, they get a second. They never get more than a sixteenth of a ticket's lease, or of the time that
    /// a job's mark lasts.
    ///
    /// # Errors
    /// The seeds belong to different clusters.
    pub(crate) async fn before_request(
        args: &RunArgs,
        secrets: &Secrets,
        groups: &[NodeGroup],
    ) -> Result<Self, Failed> {
        let limit = match args.wait() {
            Duration::ZERO => FIRST_LIMIT,
            // with a shorter limit, even near seeds may not answer in time
            wait => (wait / 16).clamp(FIRST_LIMIT / 4, FIRST_LIMIT),
        };
        let spans = [args.ticket.as_ref().map(Ticket::ttl), args.done_for()];
        let spans = spans.into_iter().flatten();
        let limit = spans.fold(limit, |limit, span| limit.min(span / 16));
        let seeds = match groups {
            [cluster] if args.nodes.cluster => to_check(&args.nodes, secrets, &cluster.nodes()?),
            _ => Vec::new(),
        };
        let mut check = Self {
            seeds,
            has_timed_out: false,
        };
        let began = Instant::now();
        check.ask_seeds(limit, SILENT_SEED, pending()).await?;
        check.has_timed_out = began.elapsed() >= limit;
        Ok(check)
    }

    /// Runs `request`, and with it the second check if the first one has timed out. After the grant, the seeds get about twice
    /// as long as the request took, because the lock is idle meanwhile. That is enough if they are as near as the primary.
    ///
    /// # Errors
    /// `request` has failed. Or the seeds belong to different clusters, and then the request or its result is dropped.
    pub(crate) async fn during_request<T>(
        &mut self,
        request: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        if !self.has_timed_out {
            return request.await;
        }
        let (began, (granted, grant)) = (Instant::now(), oneshot::channel());
        let request = request.inspect_ok(|_| _ = granted.send(()));
        let give_up = grant.then(|_| sleep(2 * began.elapsed() + FAILOVER + SILENT_SEED));
        let check = self.ask_seeds(LATER_LIMIT, SILENT_SEED, give_up);
        Ok(try_join(request, check).await?.0)
    }

    /// The last check, which also waits for a seed that is much slower than the others. The command is running, so this only warns.
    pub(crate) async fn during_command(&mut self, report: &Report) -> ! {
        if let Err(failed) = self.ask_seeds(LATER_LIMIT, Duration::MAX, pending()).await {
            report.say(&report::warning(&failed.error, true));
        }
        pending().await
    }

    async fn ask_seeds(
        &mut self,
        limit: Duration,
        grace: Duration,
        give_up: impl Future<Output = ()>,
    ) -> Result<(), Failed> {
        let answers = {
            let mut check = pin!(check(&self.seeds, limit, grace, give_up));
            // each lookup of a host name starts a thread that may outlast the check, so each poll blocks the signals for new threads
            poll_fn(|cx| with_caught_signals_blocked(|| check.as_mut().poll(cx))).await?
        };
        // ignore the warnings, because the client reports the nodes that it needs and can't use
        if answers.maps.len() == self.seeds.len() {
            self.seeds.clear();
        }
        Ok(())
    }
}

/// The seeds for [`check`], with their secrets. Empty if there is nothing to compare.
pub(crate) fn to_check(args: &NodeArgs, secrets: &Secrets, urls: &[NodeUrl]) -> Vec<NodeUrl> {
    if !args.cluster || urls.len() < 2 {
        return Vec::new();
    }
    let seeds: Vec<_> = urls.iter().map(|it| secrets.add_to(it.clone())).collect();
    // If only some URLs have TLS, the client will refuse them. One is mistyped, so do not send the password without TLS.
    let with_tls = seeds.iter().filter(|it| it.config().tls).count();
    let is_mixed = 0 < with_tls && with_tls < seeds.len();
    if is_mixed { Vec::new() } else { seeds }
}

/// Asks all seeds for their maps of slots. Each seed has `limit` to answer. If the first answer arrives after a time T, the
/// others must arrive within 2 T plus `grace`. `give_up` ends the check early, unless two maps already differ.
///
/// # Errors
/// The maps of two seeds have no node in common, and a second attempt confirms that or gets no map from one of these seeds.
pub(crate) async fn check(
    seeds: &[NodeUrl],
    limit: Duration,
    grace: Duration,
    give_up: impl Future<Output = ()>,
) -> Result<SeedAnswers, Failed> {
    let first = tokio::select! {
        biased;
        first = SeedAnswers::ask(seeds, limit, grace) => first,
        () = give_up => SeedAnswers::default(),
    };
    let Some(suspects) = first.disjoint_pair() else {
        return Ok(first);
    };
    sleep(FAILOVER).await;
    let second = SeedAnswers::ask(seeds, limit, Duration::MAX).await;
    // a seed that is silent now has not shown that it belongs to the same cluster
    let is_silent = |name: &&String| !second.maps.contains_key(*name);
    let unchecked = suspects.iter().any(is_silent).then_some(suspects);
    match second.disjoint_pair().or(unchecked) {
        Some([one, other]) => Err(Failed::usage(format_args!(
            "{one} and {other} belong to different clusters, so two clients may hold a lock: with --cluster, all URLs must lead to \
             one cluster"
        ))),
        None => Ok(second),
    }
}

/// What the seeds have answered in one attempt of [`check`].
#[derive(Default)]
pub(crate) struct SeedAnswers {
    /// The ids in each seed's map of slots, by the name of the seed.
    maps: BTreeMap<String, HashSet<Vec<u8>>>,
    /// A warning for each seed that has failed.
    pub(crate) warnings: Vec<String>,
}

impl SeedAnswers {
    async fn ask(seeds: &[NodeUrl], limit: Duration, grace: Duration) -> Self {
        let ask = |url: &NodeUrl| {
            let (name, accept_eviction) = (url.name().to_owned(), true);
            let seed = AdminConnection::open(url.clone(), accept_eviction, limit, limit);
            within(limit, seed.and_then(node_ids)).map(|ids| (name, ids))
        };
        let mut answers: FuturesUnordered<_> = seeds.iter().map(ask).collect();
        let (began, mut patience, mut found) = (Instant::now(), Duration::MAX, Self::default());
        while found.disjoint_pair().is_none()
            && let Ok(Some((name, answer))) =
                timeout(patience.saturating_sub(began.elapsed()), answers.next()).await
        {
            if answer.is_ok() {
                patience = patience.min(grace.saturating_add(2 * began.elapsed()));
            }
            match answer {
                // the node has no slots yet, or the user may not read them
                Ok(ids) if ids.is_empty() => {}
                Ok(ids) => _ = found.maps.insert(name, ids),
                Err(error) => {
                    let warning = format!("can't check the cluster of {name}: {error}");
                    found.warnings.push(warning);
                }
            }
        }
        found
    }

    /// The names of two seeds whose maps have no node in common.
    fn disjoint_pair(&self) -> Option<[&String; 2]> {
        self.maps.iter().find_map(|(one, ids)| {
            let (other, _) = self.maps.iter().find(|(_, it)| it.is_disjoint(ids))?;
            Some([one, other])
        })
    }
}

/// The ids of the primaries and replicas in a node's map of slots. Each entry is `[first, last, [host, port, id], ..]`.
async fn node_ids(mut node: AdminConnection) -> io::Result<HashSet<Vec<u8>>> {
    let in_cluster = node.info().in_cluster;
    node.call(&[b"CLUSTER", b"SLOTS"], |reply| {
        if reply.as_error().is_some() && !in_cluster {
            let why = "it refuses CLUSTER SLOTS, so it is probably in no cluster";
            return Err(io::Error::other(why));
        }
        let entries = reply.as_items().into_iter().flatten();
        let nodes = entries.filter_map(|it| it.as_items()).flatten();
        let ids = nodes.filter_map(|it| it.as_items()?.nth(2)?.as_bytes().map(<[u8]>::to_vec));
        Ok(ids.collect())
    })
    .await?
}
