//! Checks that the URLs of `--cluster` lead to one cluster. Otherwise each client would lock on the cluster that answers first.

use core::time::Duration;
use std::collections::{BTreeMap, HashSet};
use std::io;

use futures_util::future::{FutureExt, TryFutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock_tokio::NodeUrl;
use tokio::time::{Instant, sleep, timeout};

use crate::args::NodeArgs;
use crate::client::{AdminConnection, within};
use crate::exit::Failed;
use crate::nodes::Secrets;

/// If two maps differ, the seeds are asked again after this time. In a cluster with one primary, the maps from before and after a
/// failover may have no node in common.
const FAILOVER: Duration = Duration::from_millis(250);

/// Asks all seeds for their maps of slots. Each seed has `limit` to answer. If the first answer arrives after a time T, the
/// others must arrive within 2 T plus `grace`. Returns a warning for each seed that has failed by then.
///
/// # Errors
/// The maps of two seeds have no node in common, and a second attempt confirms that or gets no map from one of these seeds.
pub(crate) async fn check(
    args: &NodeArgs,
    secrets: &Secrets,
    urls: &[NodeUrl],
    limit: Duration,
    grace: Duration,
) -> Result<Vec<String>, Failed> {
    if !args.cluster || urls.len() < 2 {
        return Ok(Vec::new());
    }
    let seeds: Vec<_> = urls.iter().map(|it| secrets.add_to(it.clone())).collect();
    let with_tls = seeds.iter().filter(|it| it.config().tls).count();
    if 0 < with_tls && with_tls < seeds.len() {
        // The client will refuse these URLs. One of them is mistyped, so do not send the password without TLS.
        return Ok(Vec::new());
    }
    let first = SeedAnswers::ask(&seeds, limit, grace).await;
    let Some(suspects) = first.disjoint_pair() else {
        return Ok(first.warnings);
    };
    sleep(FAILOVER).await;
    let second = SeedAnswers::ask(&seeds, limit, Duration::MAX).await;
    // a seed that is silent now has not shown that it belongs to the same cluster
    let is_silent = |name: &&String| !second.maps.contains_key(*name);
    let unchecked = suspects.iter().any(is_silent).then_some(suspects);
    match second.disjoint_pair().or(unchecked) {
        Some([one, other]) => Err(Failed::usage(format_args!(
            "{one} and {other} belong to different clusters, so two clients may hold a lock: with --cluster, all URLs must lead to \
             one cluster"
        ))),
        None => Ok(second.warnings),
    }
}

/// What the seeds have answered in one attempt of [`check`].
#[derive(Default)]
struct SeedAnswers {
    /// The ids in each seed's map of slots, by the name of the seed.
    maps: BTreeMap<String, HashSet<Vec<u8>>>,
    warnings: Vec<String>,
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
