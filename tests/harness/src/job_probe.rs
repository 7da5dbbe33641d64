//! Polls a job through the library, which is much cheaper than a command. A wait then needs only one command.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::job::JobState;
use hourhand_core::names::{JobId, Name};
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::Store;

use super::waiting::poll;

/// After this time the caller runs its command anyway, because the command's settings may select another job.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// A store in the default namespace.
pub(super) struct JobProbe(Arc<dyn Store>);

impl JobProbe {
    /// `None` unless the URL names a plain Redis, or a file that exists.
    pub(super) fn open(url: &str) -> Option<Self> {
        let namespace = Name::new("hourhand").expect("a name");

        if let Some(file) = url.strip_prefix("sqlite://").map(Path::new)
            && file.is_absolute()
            && file.is_file()
        {
            let store = SqliteStore::open(file, &namespace, SqliteOptions::default()).ok()?;
            return Some(Self(Arc::new(store)));
        }

        if url.starts_with("redis://127.0.0.1:") {
            let store = RedisStore::connect(url, &namespace, RedisOptions::default()).ok()?;
            return Some(Self(Arc::new(store)));
        }

        None
    }

    /// Waits until the job is in this state. Returns early if the lookup fails or doesn't find exactly one job.
    pub(super) fn wait_for(self, id: &str, state: &str) {
        let Ok(id) = JobId::new(id) else {
            return;
        };
        let Ok(state) = state.parse::<JobState>() else {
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
