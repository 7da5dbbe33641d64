//! Deletes the steps and events of runs whose job is gone, replaced or completed.
//!
//! A copy in progress may have such an entry before its job. So a pass only writes the mark `!KEY`, with the entry's version
//! and the time. A pass an hour later deletes both, also on another runner. A pass that finds the job removes the mark.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::effects::StateEntry;
use hourhand_core::job::{Job, JobView, State};
use hourhand_core::steps::stored::{Head, RunKey, bucket};
use hourhand_store::checks::is_lasting_name_of;
use hourhand_store::run::find_job;
use hourhand_store::{ListQuery, Store, StoreError};

use crate::liveness::store_link::StoreLink;
use crate::shared::served::Served;

/// The pause between two passes, and the age from which a mark counts, in milliseconds.
const APART_MS: u64 = 3_600_000;
/// The pause after a run that stays. Without it, a pass over many parked runs takes a fifth of a core from the jobs.
const AFTER_OPEN_RUN: Duration = Duration::from_millis(20);

/// The runs without a job, each with the keys and versions of its first page and its events.
type Orphans = HashMap<RunKey, (Head, Vec<(String, u64)>)>;

/// Makes a pass when this runner becomes the one that sweeps, and then hourly. Without runs, a pass is one read.
pub(crate) async fn sweep(link: Arc<StoreLink>, served: Arc<Served>) {
    while served
        .steps
        .sweeps
        .subscribe()
        .wait_for(|sweeps| *sweeps)
        .await
        .is_ok()
    {
        let passed = pass(&link).await;
        if let Err(error) = passed.as_ref()
            && !error.is_passing()
        {
            hourhand_core::troubles::Trouble::StoreCalls
                .recur("deleting the steps of ended runs", error);
        }
        tokio::time::sleep(Duration::from_millis(if passed.is_ok() {
            APART_MS
        } else {
            60_000
        }))
        .await;
    }
}

async fn pass(link: &StoreLink) -> Result<(), StoreError> {
    let (store, bucket) = (&*link.store, bucket());
    let (mut orphans, mut marks, mut next) = (Orphans::new(), HashMap::new(), Some(None));
    while let Some(cursor) = next {
        let page = paced(store.state_page(&bucket, cursor)).await?;
        for StateEntry { key, found } in page.items {
            let run = RunKey(key.split(['/', '@']).next().unwrap_or_default().to_owned());
            if key.starts_with('!') {
                marks.insert(
                    key,
                    serde_json::from_slice::<(u64, u64)>(&found.value).unwrap_or_default(),
                );
            } else if let Some((head, _)) = Head::split(&found.value)
                && !has_job(store, &run, &head).await?
            {
                orphans
                    .entry(run)
                    .or_insert((head, Vec::new()))
                    .1
                    .push((key, found.version));
            }
        }
        next = page.cursor.map(Some);
    }
    spare_renamed(store, &mut orphans).await?;
    for (run, (head, entries)) in &orphans {
        for (key, version) in BTreeSet::from_iter(entries) {
            let (mark, Some(now_ms)) = (format!("!{key}"), link.now_ms()) else {
                continue;
            };
            let since_ms = marks
                .remove(&mark)
                .filter(|(seen, _)| seen == version)
                .map(|(_, ms)| ms);
            // The walk may have taken minutes.
            let is_back = has_job(store, run, head).await?;
            let keys = if key.contains('@') {
                vec![key.clone()]
            } else {
                run.pages()
            };
            let values = store.read_state(&bucket, &keys).await?.values;
            if is_back
                || values[0]
                    .as_ref()
                    .is_none_or(|entry| entry.version != *version)
            {
                store.delete_state(&bucket, &mark).await?;
            } else if since_ms.is_none() {
                // A full store refuses marks, and must still get the deletions.
                drop(
                    store
                        .set_state(&bucket, &mark, format!("[{version},{now_ms}]").as_bytes())
                        .await,
                );
            } else if since_ms.is_some_and(|ms| now_ms.saturating_sub(ms) >= APART_MS) {
                // The first page goes last, because only it names the job.
                for key in keys[..values.iter().flatten().count()]
                    .iter()
                    .rev()
                    .chain([&mark])
                {
                    store.delete_state(&bucket, key).await?;
                }
            }
        }
    }
    for mark in marks.keys() {
        store.delete_state(&bucket, mark).await?;
    }
    Ok(())
}

async fn has_job(store: &dyn Store, run: &RunKey, head: &Head) -> Result<bool, StoreError> {
    let has_job = paced(find_job(store, run, head))
        .await?
        .is_some_and(|view| view.state != State::Completed);
    if has_job {
        tokio::time::sleep(AFTER_OPEN_RUN).await;
    }
    Ok(has_job)
}

/// Only a list finds a job that has lost its id to a newer one, and has got another record in a copy.
async fn spare_renamed(store: &dyn Store, orphans: &mut Orphans) -> Result<(), StoreError> {
    let heads = || orphans.values().map(|(head, _)| head.clone());
    let ids =
        std::collections::BTreeMap::from_iter(heads().map(|head| (head.id.to_string(), head.id)));
    let states = Vec::from_iter(
        State::ALL
            .into_iter()
            .filter(|state| *state != State::Completed),
    );
    for (queue, kind) in
        BTreeSet::from_iter(heads().map(|head| (Some(head.queue), Some(head.kind))))
    {
        let query = ListQuery {
            queue,
            kind,
            states: states.clone(),
            limit: 100,
            ..ListQuery::default()
        };
        let mut next = Some(None);
        while let Some(cursor) = next {
            let page = paced(store.list(&ListQuery {
                cursor,
                ..query.clone()
            }))
            .await?;
            for JobView { job, .. } in page.items {
                // A lasting name may have only the start of a long id.
                let Some((start, _)) = job.id.as_str().rsplit_once('~') else {
                    continue;
                };
                let ids = ids
                    .range(start.to_owned()..)
                    .take_while(|(id, _)| id.starts_with(start));
                for (_, id) in ids.filter(|(_, id)| is_lasting_name_of(&job.id, id)) {
                    let original = Job {
                        id: id.clone(),
                        ..job.clone()
                    };
                    orphans.remove(&RunKey::of(&original));
                    orphans.remove(&RunKey::of_inbox(&original));
                }
            }
            next = page.cursor.map(Some);
        }
    }
    Ok(())
}

/// Pauses for as long as the call took. The timer rounds that up to a millisecond.
async fn paced<T>(call: impl Future<Output = T>) -> T {
    let (began, answer) = (monotonic(), call.await);
    tokio::time::sleep(began.elapsed()).await;
    answer
}
