//! Finds the key that caused a WRONGTYPE error. Redis does not name the key, so this reads the
//! types of all keys of the call.

use hourhand_core::clock::Monotonic;
use hourhand_store::StoreError;
use redis::{Arg, Cmd};
use tokio::time::timeout;

use super::{SharedConnection, time_until};
use crate::connection::errors::FOREIGN_DATA_ADVICE;

/// The arguments of a command, with its keys.
pub(super) fn command_words(cmd: &Cmd) -> impl Iterator<Item = &[u8]> {
    cmd.args_iter().filter_map(|arg| match arg {
        Arg::Simple(word) => Some(word),
        _ => None,
    })
}

impl SharedConnection {
    /// Returns an error that names the key with the wrong type. Returns `error` itself if the key
    /// can't be found, or was repaired meanwhile.
    pub(super) async fn explain_wrong_type<'a>(
        &self,
        words: impl Iterator<Item = &'a [u8]>,
        error: StoreError,
        deadline: Monotonic,
    ) -> StoreError {
        let expected_types: Vec<(&[u8], &str)> = words
            .filter_map(|word| Some((word, self.keys.classify(word).expected_type()?)))
            .collect();

        let mut pipe = redis::pipe();
        for (key, _) in &expected_types {
            pipe.cmd("TYPE").arg(*key);
        }
        let types = timeout(time_until(deadline), async {
            let mut connection = self.get_or_connect(deadline).await.ok()?.connection;
            pipe.query_async::<Vec<String>>(&mut connection).await.ok()
        });
        let Ok(Some(actual_types)) = types.await else {
            return error;
        };

        for ((key, expected), actual) in expected_types.iter().zip(&actual_types) {
            if actual != "none" && actual != expected {
                let key = String::from_utf8_lossy(key);
                return StoreError::refused(format!(
                    "{}: key {key} is not ours: it holds a {actual}, expected a {expected}; {FOREIGN_DATA_ADVICE}",
                    self.label
                ));
            }
        }
        error
    }
}
