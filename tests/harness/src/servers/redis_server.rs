//! A test's `redis-server`, on a free loopback port and in a temporary directory. By default it has no persistence. Dropping it
//! kills the process.
//!
//! Tests never use a Redis that they did not start.
//!
//! With `HOURHAND_TEST_CLUSTER`, each server is a cluster of one node. `make cluster` runs nearly all tests that way.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use hourhand_core::clock::monotonic;

use super::append_only_file::cut_unfinished_transaction;

/// How long a server may take to answer.
const START_PATIENCE: Duration = Duration::from_secs(120);

/// A running server.
pub struct RedisServer {
    child: Option<Child>,
    dir: tempfile::TempDir,
    port: u16,
    args: Vec<String>,
    variables: Vec<(String, String)>,
    password: Option<String>,
}

impl RedisServer {
    /// A server that saves nothing.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// As [`start`](Self::start), with more options as on redis-server's command line.
    pub fn start_with(args: &[&str]) -> Self {
        Self::start_with_secret(args, None)
    }

    /// Like [`start`](Self::start), with these environment variables.
    pub fn start_with_env(variables: Vec<(String, String)>) -> Self {
        Self::launch(["--save", ""].map(str::to_owned).to_vec(), variables, None)
    }

    /// A server that requires this password.
    pub fn start_with_password(password: &str) -> Self {
        Self::start_with_secret(&["--requirepass", password], Some(password))
    }

    /// Like [`start_with`](Self::start_with), for options that set this password.
    pub fn start_with_secret(args: &[&str], password: Option<&str>) -> Self {
        let all = ["--save", ""]
            .iter()
            .chain(args)
            .map(|arg| (*arg).to_owned())
            .collect();
        Self::launch(all, Vec::new(), password.map(str::to_owned))
    }

    /// A server that keeps an append-only file, so that it comes back with its data.
    pub fn start_with_aof() -> Self {
        Self::start_with(&["--appendonly", "yes", "--appendfsync", "always"])
    }

    fn launch(
        mut args: Vec<String>,
        variables: Vec<(String, String)>,
        password: Option<String>,
    ) -> Self {
        let is_standalone = !args
            .iter()
            .any(|arg| arg == "--replicaof" || arg == "--cluster-enabled");
        if is_standalone && std::env::var_os("HOURHAND_TEST_CLUSTER").is_some() {
            args.extend(["--cluster-enabled", "yes", "--cluster-port", ""].map(str::to_owned));
            let server = Self::launch(args, variables, password);
            server.take_all_slots();
            return server;
        }

        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut server = Self {
            child: None,
            dir,
            port: 0,
            args,
            variables,
            password,
        };

        // Another process may take the port before Redis binds it.
        for _ in 0..10 {
            server.port = free_port();
            if let Some(flag) = server.args.iter().position(|arg| arg == "--cluster-port") {
                server.args[flag + 1] = free_port().to_string();
            }

            server.spawn();
            if server.wait_until_ready() {
                return server;
            }
            server.kill();
        }

        panic!("redis-server did not start: {}", server.log());
    }

    fn take_all_slots(&self) {
        // A node that starts with jobs has already taken their slot.
        let job_slot = "13907";
        if self.count_keys(job_slot) == 0 {
            self.ask(&["CLUSTER", "ADDSLOTS", job_slot]);
        }

        self.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "13906", "13908", "16383"]);
        self.wait_for_slots();
    }

    fn spawn(&mut self) {
        let log = fs::File::create(self.dir.path().join("redis.log")).expect("a log file");

        let child = Command::new("redis-server")
            .args([
                "--port",
                &self.port.to_string(),
                "--bind",
                "127.0.0.1",
                "--dir",
            ])
            .arg(self.dir.path())
            .args(&self.args)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log file"))
            .stderr(log)
            .spawn()
            .expect("redis-server is installed");
        self.child = Some(child);
    }

    fn wait_until_ready(&mut self) -> bool {
        let until = monotonic() + START_PATIENCE;
        while monotonic() < until {
            let ended = self
                .child
                .as_mut()
                .is_none_or(|child| matches!(child.try_wait(), Ok(Some(_)) | Err(_)));
            if ended {
                return false;
            }

            // The server of another test may have taken the port, and answers too.
            if self.log().contains("Ready to accept") && self.answers_ping() {
                return true;
            }
            thread::sleep(Duration::from_millis(5));
        }
        false
    }

    /// Whether the server replies to PING. An authentication error counts as a reply.
    fn answers_ping(&self) -> bool {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port)) else {
            return false;
        };
        let _ = stream.set_read_timeout(Some(Duration::from_secs(1)));

        let mut reply = [0u8; 7];
        stream.write_all(b"PING\r\n").is_ok()
            && stream.read_exact(&mut reply).is_ok()
            && (reply.starts_with(b"+PONG") || reply.starts_with(b"-NOAUTH"))
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    fn is_in_cluster(&self) -> bool {
        self.args
            .windows(2)
            .any(|pair| pair == ["--cluster-enabled", "yes"])
    }

    /// Sends a command, which must succeed.
    pub fn ask(&self, words: &[&str]) -> redis::Value {
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]);
        command
            .query(&mut self.client())
            .unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    fn count_keys(&self, slot: &str) -> u64 {
        redis::from_redis_value(self.ask(&["CLUSTER", "COUNTKEYSINSLOT", slot])).expect("a number")
    }

    /// Waits until this cluster node accepts commands.
    pub fn wait_for_slots(&self) {
        let until = monotonic() + START_PATIENCE;
        while monotonic() < until {
            let state: String =
                redis::from_redis_value(self.ask(&["CLUSTER", "INFO"])).expect("text");
            if state.contains("cluster_state:ok") {
                return;
            }
            thread::sleep(Duration::from_millis(20));
        }
        panic!("the cluster is not complete: {}", self.log());
    }

    /// Waits until `count` replicas have all writes so far.
    pub fn wait_for_replicas(&self, count: u32) {
        // WAIT covers the writes of its own connection, and so all that came before them.
        let mut calls = redis::pipe();
        calls
            .set("{0}replicated", 1)
            .ignore()
            .del("{0}replicated")
            .ignore()
            .cmd("WAIT")
            .arg(count)
            .arg(120_000);

        assert_eq!(
            calls.query::<(u32,)>(&mut self.client()).expect("replicas"),
            (count,)
        );
    }

    /// The store URL: the server's database 0, or its cluster.
    pub fn url(&self) -> String {
        let url = self.own_url();
        if self.is_in_cluster() {
            url.replacen("redis:", "redis+cluster:", 1)
        } else {
            url
        }
    }

    fn own_url(&self) -> String {
        match &self.password {
            Some(password) => format!("redis://:{password}@127.0.0.1:{}/0", self.port),
            None => format!("redis://127.0.0.1:{}/0", self.port),
        }
    }

    /// A direct connection, to inspect or damage the data.
    pub fn client(&self) -> redis::Connection {
        let client = redis::Client::open(self.own_url()).expect("a URL");
        client.get_connection().expect("the server answers")
    }

    /// Kills the server, as a crash would.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Restarts the server on the same port and directory, without waiting for it.
    pub fn respawn(&mut self) {
        self.kill();
        cut_unfinished_transaction(self.dir.path());
        self.spawn();
    }

    /// Restarts the server on the same port and directory, and waits until it is ready.
    pub fn restart(&mut self) {
        self.respawn();
        assert!(
            self.wait_until_ready(),
            "redis-server did not come back: {}",
            self.log()
        );
        if self.is_in_cluster() {
            self.wait_for_slots();
        }
    }

    /// The process id, or 0 after a kill.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().map_or(0, Child::id)
    }

    /// Sends a signal to its process.
    pub fn signal(&self, signal: i32) {
        let pid = self.child.as_ref().expect("it runs").id();
        // SAFETY: kill() has no memory effects; the pid is our own child's, not yet waited for.
        #[allow(
            unsafe_code,
            reason = "the standard library sends no signals but SIGKILL"
        )]
        let sent = unsafe { libc::kill(pid as i32, signal) };
        assert_eq!(sent, 0, "send signal {signal}");
    }

    /// Its working directory.
    pub fn dir(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("redis.log")).unwrap_or_default()
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A port that was free a moment ago.
pub fn free_port() -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    listener.local_addr().expect("its address").port()
}
