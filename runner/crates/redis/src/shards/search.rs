//! Searches all possible shards for the map, because shard 0 may have lost it with its data.
//!
//! Without a map, a namespace looks like a new one, and its ids look free. So a program searches when shard 0 has no version
//! of the map. If it reads every slot, finds none and is about to write, it stores the version 0, which saves later programs
//! the search. A runner searches at its start in any case: shard 0 may have gone back to an older map.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_store::{Cause, StoreError};

use super::map::Map;
use super::{ClusterStore, HOME, SHARDS_MAX, Shared};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::connection::cluster_address::is_cluster;
use crate::format::keys::Keys;
use crate::format::reply::number;

/// The first and the longest pause before unavailable slots are asked again. Each pause is twice the one before.
const AGAIN_AFTER: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));

/// What a search does if no shard has a map.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfNone {
    StoreVersion,
    WriteNothing,
}

impl ClusterStore {
    /// Searches, unless this program has done so. While a slot is unavailable, it goes on in the background: that slot may
    /// have no keys of this namespace, and must not stop the program.
    pub(super) async fn search_once(&self, if_none: IfNone) -> Result<(), StoreError> {
        let mut has_searched = self.0.has_searched.lock().await;
        if *has_searched {
            Ok(())
        } else {
            self.search_on(if_none, &mut has_searched).await
        }
    }

    /// Searches if shard 0 has no version of the map, which lua/includes/guard.lua wants before the first job.
    pub(super) async fn search_before_writing(&self) -> Result<(), StoreError> {
        let mut has_searched = self.0.has_searched.lock().await;
        if self.share_map(HOME).await?.has_version
            || self.map().version == 0 && self.version_without_map() > 0
        {
            return Ok(());
        }
        self.search_on(IfNone::StoreVersion, &mut has_searched)
            .await
    }

    /// The version for the guard while this program has no map. After a search that could store no version, it is one that
    /// passes in a shard without a version, and is older than every map.
    pub(super) fn version_without_map(&self) -> u64 {
        self.0.has_searched_in_part.load(Relaxed).into()
    }

    async fn search_on(&self, if_none: IfNone, has_searched: &mut bool) -> Result<(), StoreError> {
        let unavailable = self.search(if_none).await?;
        if !std::mem::replace(has_searched, true) {
            tokio::spawn(search_again(Arc::downgrade(&self.0), unavailable));
        }
        Ok(())
    }

    /// Merges the maps of all shards. If shard 0 has lost a part of the map, restores that part and the paused queues.
    /// Returns the shards that are unavailable.
    pub(super) async fn search(&self, if_none: IfNone) -> Result<Vec<usize>, StoreError> {
        self.search_in(&Vec::from_iter(1..SHARDS_MAX), if_none)
            .await
    }

    async fn search_in(&self, shards: &[usize], if_none: IfNone) -> Result<Vec<usize>, StoreError> {
        let (Shared { url, options, .. }, home) = (&*self.0, self.home());
        let read = |shard| async move {
            // A store of its own closes its connections afterwards. Most of these shards will never be used.
            let store = RedisStore::open(
                url,
                &home.namespace,
                options,
                Arc::clone(&home.scripts),
                Some(shard),
            )?;
            store
                .map_copy(&Map::default(), &[], IfNone::WriteNothing)
                .await
        };
        let mut copies = join_all(shards.iter().copied().take(1).map(read)).await;
        // A user who is limited to shard 0 searches in every command, so one refusal must be enough.
        if !matches!(&*copies, [Err(error)] if error.is_caused_by(Cause::Permission)) {
            copies.extend(join_all(shards.iter().copied().skip(1).map(read)).await);
        }
        let has_read_all = copies.iter().all(Result::is_ok);
        let all_facts = copies
            .iter()
            .flatten()
            .filter_map(|copy| copy.facts.as_ref());
        let found = all_facts.fold(Map::of(self.map().facts.clone()), |map, facts| {
            map.with(facts)
        });
        let if_none = if found.version == 0 && has_read_all {
            if_none
        } else {
            IfNone::WriteNothing
        };
        let at_home = home.map_copy(&found, &[], if_none).await?.facts;
        self.learn(&found.facts);
        if let Some(at_home) = at_home {
            self.learn(&at_home);
            if found.facts.keys().any(|fact| !at_home.contains_key(fact)) {
                self.restore_pauses(HOME).await?;
                self.copy_pauses(self.map().most_shards()).await?;
                self.share_map(HOME).await?;
                self.0.has_restored.store(true, Relaxed);
                tracing::warn!(
                    "shard 0 had lost data: the shard counts were restored from other shards"
                );
            }
        }
        self.0
            .has_searched_in_part
            .store(found.version == 0 && !has_read_all, Relaxed);
        let answers = shards.iter().zip(copies);
        Ok(answers
            .filter(|(_, copy)| copy.as_ref().is_err_and(StoreError::is_passing))
            .map(|(shard, _)| *shard)
            .collect())
    }
}

async fn search_again(shared: Weak<Shared>, mut unavailable: Vec<usize>) {
    let mut pause = AGAIN_AFTER.0;
    while !unavailable.is_empty() {
        tokio::time::sleep(pause).await;
        pause = AGAIN_AFTER.1.min(2 * pause);
        let Some(store) = shared.upgrade().map(ClusterStore) else {
            return;
        };
        unavailable = store
            .search_in(&unavailable, IfNone::WriteNothing)
            .await
            .unwrap_or(unavailable);
    }
}

impl RedisStore {
    /// Fails if this is a single server without jobs in shard 0, but with the data of another shard: the backup of one node
    /// of a cluster. Its jobs would be taken for none.
    pub(crate) async fn check_is_no_other_shard(&self) -> Result<(), StoreError> {
        let ask = async |cmd: redis::Cmd| {
            number::<u64>(self.connection.command(&cmd, Repeat::Once).await?)
        };
        let place = self.connection.place();
        if is_cluster(place) || ask(redis::Cmd::hlen(self.keys.global("jobs"))).await? > 0 {
            return Ok(());
        }
        for shard in 1..SHARDS_MAX {
            let keys = Keys::new(&self.namespace, false, Some(shard));
            match ask(redis::Cmd::hexists(keys.global("meta"), "shards")).await {
                // A user may have access to shard 0 alone.
                Ok(0) | Err(StoreError::Refused(_)) => {}
                Ok(_) => {
                    return Err(StoreError::Refused(format!(
                        "{place} holds shard {shard} of a namespace, but not shard 0: expected all shards. Open the backups of \
                         all its nodes as a cluster, and use the URL of that (redis+cluster://)"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
