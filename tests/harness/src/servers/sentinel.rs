//! A Redis primary with replicas and a sentinel, on free ports.

use std::fs;
use std::process::{Child, Command, Stdio};

use super::redis_admin;
use super::redis_server::{RedisServer, free_port};
use crate::waiting::eventually;

/// The sentinel's name for the primary.
pub const MASTER: &str = "orders";
/// How long a primary may be silent before it counts as down. The short time applies only while a test waits for a failover.
const SHORT_MS: &str = "1000";
const LONG_MS: &str = "600000";

/// A primary, its replicas, and one sentinel with a quorum of one.
pub struct SentinelGroup {
    /// The primary at the start; then the replicas.
    pub servers: Vec<RedisServer>,
    sentinel: SentinelProcess,
    password: Option<String>,
}

/// Passwords of servers and sentinel.
pub struct SentinelPasswords<'a> {
    pub servers: &'a str,
    pub sentinel: &'a str,
}

impl SentinelGroup {
    /// Starts a primary with this many replicas, and waits until they are in sync.
    pub fn start(replicas: usize) -> Self {
        Self::start_with(replicas, None)
    }

    /// As [`start`](Self::start), with these passwords.
    pub fn start_with(replicas: usize, passwords: Option<SentinelPasswords<'_>>) -> Self {
        let password = passwords
            .as_ref()
            .map(|passwords| passwords.servers.to_owned());
        let mut args = vec!["--repl-diskless-sync-delay", "0"];
        if let Some(password) = &password {
            args.extend(["--requirepass", password, "--masterauth", password]);
        }
        let start = |more: &[&str]| {
            RedisServer::start_with_secret(&[&args[..], more].concat(), password.as_deref())
        };

        let primary = start(&[]);
        let port = primary.port().to_string();
        let mut servers = vec![primary];
        for _ in 0..replicas {
            servers.push(start(&["--replicaof", "127.0.0.1", &port]));
        }

        for replica in &servers[1..] {
            eventually("a replica is in step", || {
                info(replica, "replication")
                    .contains("master_link_status:up")
                    .then_some(())
            });
        }

        let sentinel = match passwords {
            Some(passwords) => {
                let lines = format!(
                    "requirepass {}\nsentinel auth-pass {MASTER} {}\n",
                    passwords.sentinel, passwords.servers
                );
                SentinelProcess::start(
                    servers[0].port(),
                    &lines,
                    Some(passwords.sentinel.to_owned()),
                )
            }
            None => SentinelProcess::start(servers[0].port(), "", None),
        };
        let group = Self {
            servers,
            sentinel,
            password,
        };

        eventually("the sentinel knows the replicas", || {
            let text = format!(
                "{:?}",
                group.sentinel.ask(&["SENTINEL", "REPLICAS", MASTER])
            );
            let healthy = text.matches("\"ok\"").count();
            (healthy == replicas).then_some(())
        });
        group
    }

    /// The store URL. `dead` is the port of an unreachable sentinel, which the URL lists first.
    pub fn url(&self, dead: Option<u16>) -> String {
        let user = url_credentials(self.password.as_deref());
        let dead = match dead {
            Some(port) => format!("127.0.0.1:{port},"),
            None => String::new(),
        };
        let query = match &self.sentinel.password {
            Some(password) => format!("?sentinel_password={password}"),
            None => String::new(),
        };

        format!(
            "redis+sentinel://{user}{dead}127.0.0.1:{}/{MASTER}{query}",
            self.sentinel.port
        )
    }

    /// The sentinel's port.
    pub fn sentinel_port(&self) -> u16 {
        self.sentinel.port
    }

    /// The server that the sentinel reports as the primary.
    pub fn primary(&self) -> Option<&RedisServer> {
        let address = self
            .sentinel
            .ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER]);
        let (_, port): (String, u16) = redis::from_redis_value(address).ok()?;
        self.servers.iter().find(|server| server.port() == port)
    }

    /// Cuts the first replica off from the primary's writes.
    pub fn detach_replica(&self) {
        let replica = &self.servers[1];
        // After ten seconds, the sentinel points it to the primary again.
        replica.ask(&["CONFIG", "SET", "masterauth", "wrong"]);

        // This clears the time at which its link broke. The sentinel promotes no replica whose link has been down for long.
        replica.ask(&["REPLICAOF", "NO", "ONE"]);
        replica.ask(&["REPLICAOF", "127.0.0.1", &free_port().to_string()]);
    }

    /// Waits until the sentinel reports a primary on another port than `old_port`, and that server accepts writes.
    pub fn wait_for_new_primary(&self, old_port: u16) -> &RedisServer {
        let down_after = |ms| {
            self.sentinel
                .ask(&["SENTINEL", "SET", MASTER, "down-after-milliseconds", ms])
        };
        down_after(SHORT_MS);
        let primary = eventually("the sentinel promotes a replica", || {
            let primary = self
                .primary()
                .filter(|primary| primary.port() != old_port)?;
            info(primary, "replication")
                .contains("role:master")
                .then_some(primary)
        });

        down_after(LONG_MS);
        primary
    }

    /// Requests a failover while the primary is alive. The primary becomes a replica.
    pub fn fail_over(&self) {
        // A busy sentinel rejects the request.
        eventually("the sentinel takes the order", || {
            let answer = self.sentinel.ask(&["SENTINEL", "FAILOVER", MASTER]);
            matches!(answer, redis::Value::Okay).then_some(())
        });
    }
}

fn url_credentials(password: Option<&str>) -> String {
    match password {
        Some(password) => format!(":{password}@"),
        None => String::new(),
    }
}

/// A section of the server's `INFO`.
pub fn info(server: &RedisServer, section: &str) -> String {
    redis::from_redis_value(redis_admin::command(server, &["INFO", section])).expect("text")
}

/// A running sentinel.
pub struct SentinelProcess {
    child: Child,
    port: u16,
    password: Option<String>,
    dir: tempfile::TempDir,
}

impl SentinelProcess {
    /// Starts a sentinel for the primary on this port. `lines` extend its configuration, and `password` is the one that they set.
    pub fn start(primary: u16, lines: &str, password: Option<String>) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the sentinel");
        let port = free_port();
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor {MASTER} 127.0.0.1 {primary} 1\n\
             sentinel down-after-milliseconds {MASTER} {LONG_MS}\n\
             sentinel failover-timeout {MASTER} 10000\n{lines}",
            dir.path().display()
        );

        // A sentinel needs a file, because it stores its state there.
        let file = dir.path().join("sentinel.conf");
        fs::write(&file, text).expect("a file");

        let log = fs::File::create(dir.path().join("sentinel.log")).expect("a log file");
        let child = Command::new("redis-server")
            .arg(&file)
            .arg("--sentinel")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log file"))
            .stderr(log)
            .spawn()
            .expect("redis-server is installed");

        let sentinel = Self {
            child,
            port,
            password,
            dir,
        };
        eventually("the sentinel answers", || sentinel.client().map(drop));
        sentinel
    }

    fn client(&self) -> Option<redis::Connection> {
        let user = url_credentials(self.password.as_deref());
        let client =
            redis::Client::open(format!("redis://{user}127.0.0.1:{}", self.port)).expect("a URL");
        client.get_connection().ok()
    }

    /// Sends a command. Returns nil if the sentinel rejects it.
    fn ask(&self, words: &[&str]) -> redis::Value {
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]);
        let mut client = self
            .client()
            .unwrap_or_else(|| panic!("no answer: {}", self.log()));
        command.query(&mut client).unwrap_or(redis::Value::Nil)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("sentinel.log")).unwrap_or_default()
    }
}

impl Drop for SentinelProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
