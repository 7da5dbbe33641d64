//! Finds the key that caused a WRONGTYPE error. Redis does not name the key, so this reads the types of all keys of the call.

use hourhand_core::clock::Monotonic;
use hourhand_store::StoreError;
use redis::{Arg, Cmd};
use tokio::time::timeout;

use super::{SharedConnection, left};
use crate::connection::errors::FOREIGN_FIX;

/// The arguments of a command, with its keys.
pub(super) fn words(cmd: &Cmd) -> impl Iterator<Item = &[u8]> {
    cmd.args_iter().filter_map(|arg| match arg {
        Arg::Simple(word) => Some(word),
        _ => None,
    })
}

impl SharedConnection {
    /// Returns an error that names the key with the wrong type. Returns `error` itself if the key can't be found, or was
    /// repaired meanwhile.
    pub(super) async fn named<'a>(
        &self,
        words: impl Iterator<Item = &'a [u8]>,
        error: StoreError,
        deadline: Monotonic,
    ) -> StoreError {
        let ours: Vec<(&[u8], &str)> = words
            .filter_map(|word| Some((word, self.keys.read(word).expected_type()?)))
            .collect();
        let mut pipe = redis::pipe();
        for (key, _) in &ours {
            pipe.cmd("TYPE").arg(*key);
        }
        let types = timeout(left(deadline), async {
            let (_, mut connection, _) = self.connection(deadline).await.ok()?;
            pipe.query_async::<Vec<String>>(&mut connection).await.ok()
        });
        let types = types.await.ok().flatten().unwrap_or_default();
        let foreign = ours
            .iter()
            .zip(&types)
            .find(|((_, wanted), found)| *found != "none" && found != wanted);
        foreign.map_or(error, |((key, wanted), found)| {
            let key = String::from_utf8_lossy(key);
            StoreError::Refused(format!(
                "{}: key {key} is not ours: it holds a {found}, expected a {wanted}; {FOREIGN_FIX}",
                self.place
            ))
        })
    }
}
