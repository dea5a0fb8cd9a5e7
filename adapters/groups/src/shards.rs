//! Several independent groups of nodes. Each key is on one of them.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorlock_driver::{Client, CloseReport, Request};

use crate::placement::{Placement, PlacementError};
use crate::request::{MultiRequest, lock_across};

/// Locks that are spread over independent groups of nodes. Each group (a shard) is a [`Client`], usually with 1, 3 or 5 nodes, or
/// with a Redis Cluster. If a shard is down, the keys of the others can still be locked, and errors for its own keys contain its
/// name ([`Refusal::shard`](quorlock_driver::Refusal::shard)). This is cheap to clone.
///
/// All processes must use the same [`Placement`] and the same names. The order must also be the same, except with
/// [`Placement::Rendezvous`]. The project's `core/docs/sharding.md` explains how to add a shard.
#[derive(Clone, Debug)]
pub struct Shards {
    placement: Placement,
    shards: Arc<[Shard]>,
}

/// A group of nodes with its name.
#[derive(Debug)]
struct Shard {
    name: Arc<str>,
    client: Client,
}

impl AsRef<str> for Shard {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

/// Why these can't be shards.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShardsError {
    /// There are no shards.
    #[error("no shard is given")]
    None,
    /// Two shards have the same name.
    #[error("two shards have the name {0:?}")]
    SameName(String),
}

impl Shards {
    /// Shards with these names.
    ///
    /// # Errors
    /// There are no shards, or two have the same name.
    pub fn new<N: Into<String>>(
        placement: Placement,
        shards: impl IntoIterator<Item = (N, Client)>,
    ) -> Result<Self, ShardsError> {
        let shards: Arc<[Shard]> = shards
            .into_iter()
            .map(|(name, client)| {
                let name = Arc::from(name.into());
                let client = client.shard(Arc::clone(&name));
                Shard { name, client }
            })
            .collect();
        let mut seen = BTreeSet::new();
        if let Some(twice) = shards.iter().find(|shard| !seen.insert(&shard.name)) {
            return Err(ShardsError::SameName(twice.name.to_string()));
        }
        if shards.is_empty() {
            return Err(ShardsError::None);
        }
        Ok(Self { placement, shards })
    }

    /// Starts a request for the lock `key`, on its shard.
    ///
    /// # Errors
    /// The placement does not work for this key.
    pub fn lock(&self, key: impl AsRef<[u8]>) -> Result<Request, PlacementError> {
        let (_, client) = self.shard(key.as_ref())?;
        Ok(client.lock(key))
    }

    /// Starts a request for one lock on all of `keys`, each on its own shard: all or none. The keys of a shard are one part, and
    /// its nodes grant them together. A shard that is a Redis Cluster has one part for each hash slot.
    ///
    /// ```no_run
    /// # use core::time::Duration;
    /// # use quorlock_groups::Shards;
    /// # async fn transfer(shards: &Shards) -> Result<(), Box<dyn std::error::Error>> {
    /// let accounts = shards.lock_all(["account-7", "account-12"])?;
    /// let guard = accounts.acquire_within(Duration::from_secs(30)).await?;
    /// let work = async { for (key, token) in guard.tokens() { /* .. */ } };
    /// guard.run(work).await?; // fails if a part is lost meanwhile
    /// let release = guard.release().await;
    /// release.lost.map_or(Ok(()), |lost| Err(lost.into())) // the release may show that a part was lost
    /// # }
    /// ```
    ///
    /// # Errors
    /// The placement does not work for one of the keys. Other errors come when you acquire the lock: there are no keys, a key is
    /// there twice, a part has too many keys, or a part has several keys and its client uses a fair queue. See
    /// [`lock_across`].
    pub fn lock_all<I>(&self, keys: I) -> Result<MultiRequest, PlacementError>
    where
        I: IntoIterator,
        I::Item: AsRef<[u8]>,
    {
        let mut placed = BTreeMap::<usize, Vec<Bytes>>::new();
        for key in keys {
            let key = Bytes::copy_from_slice(key.as_ref());
            let index = self.placement.place(&key, &self.shards)?;
            placed.entry(index).or_default().push(key);
        }
        let of_shard = |(index, keys): (usize, Vec<Bytes>)| {
            Some(lock_across(&self.shards.get(index)?.client, keys))
        };
        let parts = placed.into_iter().filter_map(of_shard);
        Ok(parts.fold(MultiRequest::new([]), MultiRequest::and))
    }

    /// The name and the client of the shard that has `key`. The client [names](Client::shard) the shard in its errors.
    ///
    /// # Errors
    /// The placement does not work for this key.
    pub fn shard(&self, key: &[u8]) -> Result<(&Arc<str>, &Client), PlacementError> {
        let index = self.placement.place(key, &self.shards)?;
        let shard = self.shards.get(index).ok_or(PlacementError::NoShard)?;
        Ok((&shard.name, &shard.client))
    }

    /// All shards, in the order in which they were given.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Client)> {
        let shards = self.shards.iter();
        shards.map(|shard| (&*shard.name, &shard.client))
    }

    /// Closes all clients at the same time; see [`Client::close`]. The reports are in the order of the shards.
    pub async fn close(&self, timeout: Duration) -> Vec<CloseReport> {
        join_all(self.shards.iter().map(|shard| shard.client.close(timeout))).await
    }
}
