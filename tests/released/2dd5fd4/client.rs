//! A program that enqueues, as it could be written when the library was released: if it does not build any more, the library is to
//! change and not this file.

use std::path::Path;
use std::sync::Arc;

use hourhand::client::{ANSWER_WITHIN, Accepted, Client, EnqueueError, Spool, SpoolOptions};
use hourhand::job::{Due, JobView, NewJob, OnConflict, Priority, State};
use hourhand::names::{JobId, Name};
use hourhand::outcome::Reason;
use hourhand::queue::redis::{RedisOptions, RedisStore};
use hourhand::queue::sqlite::{Durability, SqliteOptions, SqliteStore};
use hourhand::queue::{Disposition, JobRef, ListQuery, Retention, Store, StoreError, Verdict};

/// Opens a store as the command line names it.
pub fn open(url: &str) -> Result<Arc<dyn Store>, Box<dyn std::error::Error>> {
    let namespace = Name::new("hourhand")?;
    Ok(match url.strip_prefix("sqlite://") {
        Some(path) => {
            let options = SqliteOptions {
                durability: Durability::Normal,
                ..SqliteOptions::default()
            };
            Arc::new(SqliteStore::open(Path::new(path), &namespace, options)?)
        }
        None => Arc::new(RedisStore::connect(
            url,
            &namespace,
            RedisOptions::default(),
        )?),
    })
}

/// Enqueues a job with all that one may have, by way of a spool.
pub async fn enqueue(store: Arc<dyn Store>, spool: &Path) -> Result<JobId, EnqueueError> {
    assert!(ANSWER_WITHIN.as_millis() > 0);
    let client = Client::new(store);
    client.set_spool(Some(Spool::new(spool, SpoolOptions::default())));
    let job = NewJob {
        id: Some(JobId::new("by a program").expect("an id")),
        queue: Name::new("programs").expect("a name"),
        priority: Priority::High,
        due: Due::In(3_600_000),
        max_attempts: Some(2),
        timeout_ms: Some(1_000),
        meta: vec![("from".to_owned(), "a program".to_owned())],
        source: "a program".to_owned(),
        on_conflict: OnConflict::Keep,
        payload: "{\"id\":7}".into(),
        ..NewJob::new(Name::new("echo").expect("a name"))
    };
    match &client.enqueue(&[job]).await?[0] {
        Accepted::Stored(answer) => {
            assert_eq!(
                (answer.disposition, answer.state),
                (Disposition::Created, State::Scheduled)
            );
            Ok(answer.id.clone())
        }
        Accepted::Spooled(spooled) => {
            panic!("{} waits on this machine: {}", spooled.id, spooled.why)
        }
    }
}

/// Looks at it, and takes it back.
pub async fn take_back(store: &dyn Store, id: &JobId) -> Result<JobView, StoreError> {
    let job = JobRef {
        queue: Name::new("programs").expect("a name"),
        id: id.clone(),
    };
    let listed = store
        .list(&ListQuery {
            queue: Some(job.queue.clone()),
            limit: 10,
            ..ListQuery::default()
        })
        .await?;
    assert_eq!(listed.items.len(), 1);
    assert_eq!(
        store
            .cancel(std::slice::from_ref(&job), Retention::FINISHED)
            .await?,
        [Verdict::Done]
    );
    let view = store.find(Some(&job.queue), id).await?.remove(0);
    assert_eq!(
        view.error.as_ref().map(|error| error.reason),
        Some(Reason::Cancelled)
    );
    Ok(view)
}
