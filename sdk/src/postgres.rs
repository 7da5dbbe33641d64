//! The URL with which sqlx, diesel-async, SeaORM and tokio-postgres reach a database.

use crate::Context;

#[cfg(all(target_family = "wasm", target_env = "p1"))]
compile_error!(
    "the feature `postgres` needs the target wasm32-wasip2: build this crate with `hourhand handler build`"
);

impl Context {
    /// The URL for a PostgreSQL driver. `database` is its name in the runner's settings, and the manifest must grant it.
    ///
    /// The connection ends inside the runner, which sends each statement on as it does for [`sql`](Self::sql). So the URL has
    /// no password, and with the grant `write`, nothing commits until the handler has succeeded.
    ///
    /// # Panics
    /// In a test whose host has no `database_url` for this name.
    #[track_caller]
    pub fn database_url(&self, database: &str) -> String {
        crate::host::database_url(database)
    }
}
