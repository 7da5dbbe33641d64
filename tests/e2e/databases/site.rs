//! A deployment whose handlers are `.sql` files.

use std::fs;

use hourhand_handlers::sha256_of;
use serde_json::Value;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually;

pub const MANIFEST: &str =
    "record = 'all'\nretry = { attempts = 1 }\n[allow]\nsql = { shop = 'write' }\n";

pub struct Site {
    pub here: Hourhand,
    pub db: Database,
    _store: TestStore,
}

impl Site {
    /// With the table `orders`.
    pub fn new(kind: DatabaseKind) -> Self {
        let db = kind.start();
        db.sql(
            "create table orders (id bigint primary key, state varchar(100), total decimal(37, 2), note text);
            insert into orders values (7, 'unpaid', 12.5, null), (8, 'paid', 3.25, null);",
        );
        Self::on(db, "")
    }

    /// With these further keys in the database's settings.
    pub fn on(db: Database, keys: &str) -> Self {
        let store = StoreKind::Sqlite.start();
        let here = Hourhand::patient(&store.url(), &[]);
        fs::write(here.dir.path().join("hourhand.toml"), db.settings() + keys).unwrap();
        Self {
            here,
            db,
            _store: store,
        }
    }

    /// Moves a file in. It is old, so a runner reads it at once.
    pub fn file(&self, name: &str, bytes: impl AsRef<[u8]>) {
        self.here.install_backdated(name, bytes);
    }

    /// Deploys a handler with its manifest. Returns its hash.
    pub fn put(&self, stem: &str, text: impl AsRef<[u8]>) -> String {
        self.file(&format!("{stem}.toml"), MANIFEST);
        self.file(&format!("{stem}.sql"), &text);
        sha256_of(text.as_ref())
    }

    /// The same with another grant, more time, and a last semicolon.
    pub fn put_with(&self, stem: &str, grant: &str, text: &str) {
        let manifest = format!(
            "timeout = '10m'\nretry = {{ attempts = 1 }}\nretention = {{ results = true }}\n[allow]\nsql = {{ shop = '{grant}' }}\n"
        );
        self.file(&format!("{stem}.toml"), manifest);
        self.file(&format!("{stem}.sql"), format!("{text}\n;"));
    }

    /// Runs a job to its end.
    pub fn job(&self, kind: &str, payload: &str) -> Value {
        self.ended(&self.here.ok(&["enqueue", kind, payload]))
    }

    pub fn ended(&self, id: &str) -> Value {
        eventually("the job ends", || {
            Some(self.here.job(id.trim())).filter(|job| !job["finished_at"].is_null())
        })
    }
}
