//! A `redis-server` of a test's own: on a free port of the loopback address, in a directory of its own, with nothing
//! saved unless asked for. It is ended by its process id when dropped.
//!
//! Tests never use a Redis that they did not start.
//!
//! With `HOURHAND_TEST_CLUSTER` each of them is a cluster of one node: `make cluster` runs nearly all tests so.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use hourhand_core::clock::monotonic;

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
        let mut all: Vec<String> = ["--save", ""].map(str::to_owned).to_vec();
        all.extend(args.iter().map(|arg| (*arg).to_owned()));
        Self::launch(all, Vec::new(), None)
    }

    /// The same with these variables in its environment.
    pub fn start_with_env(variables: Vec<(String, String)>) -> Self {
        Self::launch(["--save", ""].map(str::to_owned).to_vec(), variables, None)
    }

    /// A server that wants this password.
    pub fn start_with_password(password: &str) -> Self {
        let args = ["--save", "", "--requirepass", password]
            .map(str::to_owned)
            .to_vec();
        Self::launch(args, Vec::new(), Some(password.to_owned()))
    }

    /// As [`start_with`](Self::start_with), for whoever has set a password among the options.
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
        let is_alone = !args
            .iter()
            .any(|arg| ["--replicaof", "--cluster-enabled"].contains(&&**arg));
        if is_alone && std::env::var_os("HOURHAND_TEST_CLUSTER").is_some() {
            args.extend(["--cluster-enabled", "yes", "--cluster-port", ""].map(str::to_owned));
            let server = Self::launch(args, variables, password);
            // A node that starts with jobs has taken their slot by itself.
            let ours = 13_907.to_string();
            if server.count_keys(&ours) == 0 {
                server.ask(&["CLUSTER", "ADDSLOTS", &ours]);
            }
            server.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "13906", "13908", "16383"]);
            server.wait_for_slots();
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
        // Somebody else may take the port between our looking and Redis's binding: then try another.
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
                .is_none_or(|c| matches!(c.try_wait(), Ok(Some(_)) | Err(_)));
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

    /// True when a PING is answered, be it by a wish for a password.
    fn answers_ping(&self) -> bool {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port)) else {
            return false;
        };
        let _ = stream.set_read_timeout(Some(Duration::from_secs(1)));
        let mut answer = [0u8; 7];
        stream.write_all(b"PING\r\n").is_ok()
            && stream.read_exact(&mut answer).is_ok()
            && (answer.starts_with(b"+PONG") || answer.starts_with(b"-NOAUTH"))
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    fn is_in_cluster(&self) -> bool {
        self.args.iter().any(|arg| arg == "--cluster-enabled")
    }

    /// Sends a command.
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

    /// Waits until this node of a cluster takes commands.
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

    /// Waits until so many replicas have all writes so far.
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

    /// Where the jobs are: its database 0, or the cluster that it is a node of.
    pub fn url(&self) -> String {
        let url = self.own_url();
        match self.is_in_cluster() {
            true => url.replacen("redis:", "redis+cluster:", 1),
            false => url,
        }
    }

    fn own_url(&self) -> String {
        match &self.password {
            Some(password) => format!("redis://:{password}@127.0.0.1:{}/0", self.port),
            None => format!("redis://127.0.0.1:{}/0", self.port),
        }
    }

    /// A connection for looking at it, or damaging it, behind the store's back.
    pub fn client(&self) -> redis::Connection {
        let client = redis::Client::open(self.own_url()).expect("a URL");
        client.get_connection().expect("the server answers")
    }

    /// Ends it at once, as a crash would.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts it again on the same port and directory, without waiting until it answers.
    pub fn respawn(&mut self) {
        self.kill();
        self.spawn();
    }

    /// Ends it and starts it again on the same port and directory.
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

    /// Its process id.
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
