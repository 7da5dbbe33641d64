//! Behind the store's back: looking at a Redis of the test's own, and troubling it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::redis_server::RedisServer;

/// Sends one command; fails when it is refused.
pub fn command(redis: &RedisServer, words: &[&str]) -> redis::Value {
    let mut command = redis::cmd(words[0]);
    for word in &words[1..] {
        command.arg(*word);
    }
    command
        .query(&mut redis.client())
        .unwrap_or_else(|error| panic!("{words:?}: {error}"))
}

/// How many commands clients sent while nothing of the test's own ran.
pub fn commands_during(redis: &RedisServer, span: Duration) -> u64 {
    let mut monitor = TcpStream::connect(("127.0.0.1", redis.port())).expect("a connection");
    monitor.write_all(b"MONITOR\r\n").expect("sent");
    monitor
        .set_read_timeout(Some(Duration::from_millis(100)))
        .expect("a time limit");
    let (mut seen, mut part) = (Vec::new(), [0u8; 65_536]);
    #[allow(clippy::disallowed_methods, reason = "a test's own clock")]
    let began = Instant::now();
    while began.elapsed() < span {
        let read = monitor.read(&mut part).unwrap_or(0);
        seen.extend_from_slice(&part[..read]);
    }
    // A line each. Those from inside scripts are not round trips.
    let seen = String::from_utf8_lossy(&seen);
    seen.lines()
        .filter(|line| line.contains("] \"") && !line.contains(" lua] "))
        .count() as u64
}

/// Waits until the server has answered a command that contains this text.
pub fn await_command(redis: &RedisServer, text: &str, within: Duration) {
    let mut monitor = TcpStream::connect(("127.0.0.1", redis.port())).expect("a connection");
    monitor.write_all(b"MONITOR\r\n").expect("sent");
    monitor
        .set_read_timeout(Some(within))
        .expect("a time limit");
    #[allow(clippy::disallowed_methods, reason = "a test's own clock")]
    let began = Instant::now();
    let mut lines = BufReader::new(monitor)
        .lines()
        .map_while(Result::ok)
        .take_while(|_| began.elapsed() < within);
    assert!(
        lines.any(|line| line.contains(text)),
        "no command with {text} within {within:?}"
    );
    // The monitor may get its line before the client gets its reply.
    command(redis, &["PING"]);
}

/// Lets a script keep the server busy for so long, and ends it. The script uses a whole core, so the server is stopped in the
/// middle of a long span.
pub fn block(redis: &RedisServer, span: Duration) {
    let busy = span.min(Duration::from_secs(8));
    std::thread::scope(|scope| {
        scope.spawn(|| block_until_killed(redis));
        std::thread::sleep(busy / 2);
        if span > busy {
            redis.signal(libc::SIGSTOP);
            std::thread::sleep(span - busy);
            redis.signal(libc::SIGCONT);
        }
        std::thread::sleep(busy / 2);
        command(redis, &["SCRIPT", "KILL"]);
    });
}

/// Keeps the server busy with a script, until somebody kills that (`SCRIPT KILL`).
pub fn block_until_killed(redis: &RedisServer) {
    let script = redis::Script::new("while true do end");
    // An error is what it ends in.
    let _: Result<(), _> = script.invoke(&mut redis.client());
}
