//! A program for the runner's library. It uses only the names that the manual of 0.6 shows.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use hourhand::client::{AcceptedJob, Client, Spool, SpoolOptions};
use hourhand::job::NewJob;
use hourhand::names::Name;
use hourhand::queue::redis::{RedisOptions, RedisStore};

/// Enqueues a job of the kind `echo`. Returns its id, and a sentence about where the job is.
pub(super) async fn enqueue(url: &str, spool: &Path) -> Result<(String, String), Box<dyn Error>> {
    let namespace = Name::new("hourhand")?;
    let store = RedisStore::connect(url, &namespace, RedisOptions::default())?;
    let client = Client::new(Arc::new(store));
    client.set_spool(Some(Spool::new(spool, SpoolOptions::default())));

    let job = NewJob {
        payload: r#"{"from":"outside"}"#.into(),
        ..NewJob::new(Name::new("echo")?)
    };
    Ok(match &client.enqueue(&[job]).await?[0] {
        AcceptedJob::Stored(job) => (job.id.to_string(), format!("stored as {}", job.state)),
        AcceptedJob::Spooled(job) => (job.id.to_string(), format!("spooled: {}", job.why)),
    })
}
