//! Looks at a job through the library. That costs a small part of what a command costs, so a wait needs one command only.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::job::JobState;
use hourhand_core::names::{JobId, Name};
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::Store;

use super::waiting::poll;

/// After this time the command looks anyway: it may have settings that lead to another job.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// A store in the default namespace.
pub(super) struct JobProbe(Arc<dyn Store>);

impl JobProbe {
    /// `None` unless the URL names a plain Redis, or a file that exists.
    pub(super) fn open(url: &str) -> Option<Self> {
        let namespace = Name::new("hourhand").expect("a name");
        let file = url.strip_prefix("sqlite://").map(Path::new);
        if let Some(file) = file.filter(|file| file.is_absolute() && file.is_file()) {
            return Some(Self(Arc::new(
                SqliteStore::open(file, &namespace, SqliteOptions::default()).ok()?,
            )));
        }
        let url = Some(url).filter(|url| url.starts_with("redis://127.0.0.1:"))?;
        Some(Self(Arc::new(
            RedisStore::connect(url, &namespace, RedisOptions::default()).ok()?,
        )))
    }

    /// Returns when a command is worth its cost: the job is in this state, or the library cannot tell.
    pub(super) fn wait_for(self, id: &str, state: &str) {
        let (Ok(id), Ok(state)) = (JobId::new(id), state.parse::<JobState>()) else {
            return;
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        poll(MAX_WAIT, || {
            match runtime.block_on(self.0.find(None, &id)).as_deref() {
                Ok([job]) if job.state != state => None,
                _ => Some(()),
            }
        });
    }
}
