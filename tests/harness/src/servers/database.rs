//! The application's database of one test: `shop`, owned by a user who has a password and is no superuser.
//!
//! Tests read and write it with the server's own client program, so their checks don't depend on the product's drivers.

mod directory;
mod mariadb;
mod mysql;
mod postgres;

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use hourhand_sql::SqlDialect;

use self::directory::{ServerDirectory, ServerProcess, output_of, try_output_of};
use super::redis_server::free_port;
use crate::waiting::poll;

/// The password of the user `shop`.
pub const PASSWORD: &str = "pw-4c1e9b07d2";

/// Defines a test for each scenario and database. A scenario is a function of the calling module that takes a [`DatabaseKind`].
#[macro_export]
macro_rules! on_each_database {
    ($($scenario:ident)+) => {
        $crate::on_each_database!(@ on_postgres Postgres $($scenario)+);
        $crate::on_each_database!(@ on_pgbouncer PgBouncer $($scenario)+);
        $crate::on_each_database!(@ on_mariadb MariaDb $($scenario)+);
        $crate::on_each_database!(@ on_sqlite Sqlite $($scenario)+);
    };
    (@ $module:ident $kind:ident $($scenario:ident)+) => {
        mod $module {
            $(#[test]
            fn $scenario() {
                super::$scenario($crate::servers::database::DatabaseKind::$kind);
            })+
        }
    };
}
pub use on_each_database;

/// Which database a scenario runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseKind {
    Postgres,
    /// PostgreSQL behind PgBouncer in transaction mode.
    PgBouncer,
    MariaDb,
    Sqlite,
}

impl DatabaseKind {
    /// A running database that has the table of receipts, and no other.
    pub fn start(self) -> Database {
        let mut database = self.prepare();
        database.start();
        database.create_receipts();
        database
    }

    /// A database without tables that isn't started yet.
    pub fn prepare(self) -> Database {
        let home = ServerDirectory::new();
        match self.dialect() {
            SqlDialect::Postgres => postgres::initialize(&home),
            SqlDialect::Mysql if mysql::is_chosen() => mysql::initialize(&home),
            SqlDialect::Mysql => mariadb::initialize(&home),
            SqlDialect::Sqlite => {
                output_of(sqlite_client(&home), "pragma journal_mode = wal;");
            }
        }

        Database {
            kind: self,
            pooler: None,
            server: None,
            server_port: 0,
            pooler_port: 0,
            server_settings: Vec::new(),
            pooler_settings: Vec::new(),
            home,
        }
    }

    pub fn dialect(self) -> SqlDialect {
        match self {
            Self::Postgres | Self::PgBouncer => SqlDialect::Postgres,
            Self::MariaDb => SqlDialect::Mysql,
            Self::Sqlite => SqlDialect::Sqlite,
        }
    }
}

/// The database of one test. Its servers end with it, and with the test's process.
pub struct Database {
    pub kind: DatabaseKind,
    pooler: Option<ServerProcess>,
    server: Option<ServerProcess>,
    server_port: u16,
    pooler_port: u16,
    server_settings: Vec<String>,
    pooler_settings: Vec<String>,
    /// Last, so that it is removed after the servers have ended.
    home: ServerDirectory,
}

impl Database {
    /// Gives PostgreSQL or MariaDB a setting from its next start on, such as `max_connections=5`.
    pub fn set(&mut self, setting: &str) {
        self.server_settings.push(format!("--{setting}"));
    }

    /// Gives PgBouncer a line of its section `[pgbouncer]`, before its start.
    pub fn set_pooler(&mut self, line: &str) {
        self.pooler_settings.push(line.to_owned());
    }

    /// Replaces the rules of `pg_hba.conf` for TCP, from the next start on.
    pub fn set_logins(&self, rules: &str) {
        postgres::set_logins(&self.home, rules);
    }

    /// Writes a file that belongs to the server, such as a private key.
    pub fn file(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        self.home.write(name, content)
    }

    /// Starts the server, and waits until it is ready. After [`stop`](Self::stop) it has the same port and data.
    pub fn start(&mut self) {
        let start_server = match self.kind.dialect() {
            SqlDialect::Postgres => postgres::start,
            SqlDialect::Mysql if mysql::is_chosen() => mysql::start,
            SqlDialect::Mysql => mariadb::start,
            SqlDialect::Sqlite => return,
        };

        let home = &self.home;
        let start = |port| start_server(home, port, &self.server_settings);
        self.server = Some(on_port(&mut self.server_port, start));

        if self.kind == DatabaseKind::PgBouncer && self.pooler.is_none() {
            let start =
                |port| postgres::start_pooler(home, port, self.server_port, &self.pooler_settings);
            self.pooler = Some(on_port(&mut self.pooler_port, start));
        }
    }

    /// Ends the server at once, as a crash would. PgBouncer keeps running.
    pub fn stop(&mut self) {
        assert!(
            self.server.take().is_some(),
            "{:?} has no running server",
            self.kind
        );
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        if self.kind == DatabaseKind::PgBouncer {
            self.pooler_port
        } else {
            self.server_port
        }
    }

    /// The directory that has the server's Unix socket.
    pub fn dir(&self) -> PathBuf {
        self.home.path("")
    }

    /// Its URL, with the password and without a query.
    pub fn url(&self) -> String {
        self.url_at(self.port())
    }

    /// The URL with another port, such as a proxy's.
    pub fn url_at(&self, port: u16) -> String {
        match self.kind.dialect() {
            SqlDialect::Postgres => format!("postgres://shop:{PASSWORD}@127.0.0.1:{port}/shop"),
            SqlDialect::Mysql => format!("mysql://shop:{PASSWORD}@127.0.0.1:{port}/shop"),
            SqlDialect::Sqlite => format!("sqlite:{}", self.home.path("shop.db").display()),
        }
    }

    /// The table `[databases.shop]` of `hourhand.toml`. More keys can follow.
    pub fn settings(&self) -> String {
        self.settings_with("shop", &self.url())
    }

    /// Like [`settings`](Self::settings), with another name or URL. The URL is in a file, which the next call with this name overwrites.
    pub fn settings_with(&self, name: &str, url: &str) -> String {
        let path = self.home.path(&format!("{name}.url"));
        let file = fs::File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path);
        file.and_then(|mut file| file.write_all(url.as_bytes()))
            .expect("a file for the URL");

        format!(
            "[databases.{name}]\nurl = {{ file = \"{}\" }}\n",
            path.display()
        )
    }

    pub fn create_receipts(&self) {
        self.sql(hourhand_sql::receipts::schema(self.kind.dialect()));
    }

    /// Runs statements that must succeed. Returns a line for each row, with tabs between values, and `NULL` for none.
    /// New tables belong to `shop`. The client bypasses PgBouncer, and doesn't depend on the login of `shop`.
    #[track_caller]
    pub fn sql(&self, statements: &str) -> String {
        output_of(self.client(), statements)
    }

    /// Like [`sql`](Self::sql), for statements that may fail.
    ///
    /// # Errors
    /// The client's output.
    pub fn try_sql(&self, statements: &str) -> Result<String, String> {
        try_output_of(&mut self.client(), statements)
    }

    /// Like [`sql`](Self::sql), as a superuser.
    #[track_caller]
    pub fn admin(&self, statements: &str) -> String {
        let mut client = self.client();
        client.env_remove("PGOPTIONS");
        output_of(client, statements)
    }

    /// The rows of a query.
    #[track_caller]
    pub fn rows(&self, query: &str) -> Vec<Vec<String>> {
        self.sql(query)
            .lines()
            .map(|row| row.split('\t').map(str::to_owned).collect())
            .collect()
    }

    /// The one value of a query.
    #[track_caller]
    pub fn number(&self, query: &str) -> i64 {
        let text = self.sql(query);
        let Ok(number) = text.parse() else {
            panic!("{query}: no number: {text:?}")
        };
        number
    }

    /// The client program, which reads statements from its standard input and ends at the first error.
    pub fn client(&self) -> Command {
        match self.kind.dialect() {
            SqlDialect::Postgres => postgres::client(&self.home, self.server_port),
            SqlDialect::Mysql if mysql::is_chosen() => mysql::client(&self.home),
            SqlDialect::Mysql => mariadb::client(&self.home),
            SqlDialect::Sqlite => sqlite_client(&self.home),
        }
    }

    /// Starts the client program with pipes, for a session that stays open.
    pub fn spawn_client(&self) -> Child {
        let mut client = self.client();
        client.stdin(Stdio::piped()).stdout(Stdio::piped());
        client.spawn().expect("start the client")
    }

    /// All its definitions and rows, apart from receipts. For MariaDB, those of the database `archive` too.
    pub fn dump(&self) -> String {
        let dump = match self.kind.dialect() {
            SqlDialect::Postgres => output_of(postgres::dumper(&self.home, self.server_port), ""),
            SqlDialect::Mysql => output_of(mariadb::dumper(&self.home), ""),
            SqlDialect::Sqlite => output_of(self.client(), ".dump"),
        };

        // pg_dump makes up a key for `\restrict`, and the statistics of SQLite depend on its build.
        let skipped = [
            "hourhand_receipts",
            "restrict ",
            "sqlite_stat",
            "ANALYZE sqlite_schema",
        ];
        let lines = dump
            .lines()
            .filter(|line| !skipped.iter().any(|part| line.contains(part)));
        lines
            .collect::<Vec<_>>()
            .join("\n")
            .replace("`root`@`localhost`", "`shop`@`%`")
    }

    /// The logs of the running servers.
    pub fn log(&self) -> String {
        self.server
            .iter()
            .chain(&self.pooler)
            .map(ServerProcess::log)
            .collect()
    }
}

impl Drop for Database {
    #[allow(clippy::print_stderr, reason = "a failed test's evidence")]
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "--- log of {:?} ---\n{}",
                self.kind,
                lines[lines.len().saturating_sub(20)..].join("\n")
            );
        }
    }
}

fn sqlite_client(home: &ServerDirectory) -> Command {
    let mut client = Command::new("sqlite3");
    client.args([
        "-init",
        "/dev/null",
        "-batch",
        "-bail",
        "-separator",
        "\t",
        "-nullvalue",
        "NULL",
    ]);
    client
        .args(["-cmd", ".timeout 60000"])
        .arg(home.path("shop.db"));
    client
}

/// Starts a server on `port`, or on a free one if that is 0. Retries while another process has the port.
fn on_port(port: &mut u16, start: impl Fn(u16) -> Result<ServerProcess, String>) -> ServerProcess {
    let is_new = *port == 0;
    let mut log = String::new();

    let found = poll(Duration::from_secs(60), || {
        if is_new {
            *port = free_port();
        }
        match start(*port) {
            Err(error) if error.contains("Address already in use") => {
                log = error;
                None
            }
            started => Some(started),
        }
    });

    match found.unwrap_or(Err(log)) {
        Ok(process) => process,
        Err(log) => panic!("the database did not start:\n{log}"),
    }
}
