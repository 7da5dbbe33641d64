//! Inspects and disturbs a test's Redis directly, bypassing the store's API.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use hourhand_core::clock::monotonic;

use super::redis_server::RedisServer;

/// Sends one command, which must succeed.
pub fn command(redis: &RedisServer, words: &[&str]) -> redis::Value {
    redis.ask(words)
}

/// Opens a connection on which the server reports each command in one line.
fn start_monitor(redis: &RedisServer, read_timeout: Duration) -> TcpStream {
    let mut monitor = TcpStream::connect(("127.0.0.1", redis.port())).expect("a connection");
    monitor.write_all(b"MONITOR\r\n").expect("sent");
    monitor
        .set_read_timeout(Some(read_timeout))
        .expect("a time limit");
    monitor
}

/// Counts the commands that clients send during this time.
pub fn commands_during(redis: &RedisServer, duration: Duration) -> u64 {
    let mut monitor = start_monitor(redis, Duration::from_millis(100));
    let mut received = Vec::new();
    let mut buffer = [0u8; 65_536];

    let began = monotonic();
    while began.elapsed() < duration {
        let read = monitor.read(&mut buffer).unwrap_or(0);
        received.extend_from_slice(&buffer[..read]);
    }

    // Commands inside scripts aren't round trips.
    let received = String::from_utf8_lossy(&received);
    received
        .lines()
        .filter(|line| line.contains("] \"") && !line.contains(" lua] "))
        .count() as u64
}

/// Waits until the server has answered a command that contains this text.
pub fn await_command(redis: &RedisServer, text: &str, within: Duration) {
    let monitor = start_monitor(redis, within);
    let began = monotonic();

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

/// Blocks the server with a script for this duration. The script uses a whole core, so the server is paused in the middle of a
/// long block.
pub fn block(redis: &RedisServer, duration: Duration) {
    let busy = duration.min(Duration::from_secs(8));
    std::thread::scope(|scope| {
        scope.spawn(|| block_until_killed(redis));
        std::thread::sleep(busy / 2);
        if duration > busy {
            redis.signal(libc::SIGSTOP);
            std::thread::sleep(duration - busy);
            redis.signal(libc::SIGCONT);
        }
        std::thread::sleep(busy / 2);
        command(redis, &["SCRIPT", "KILL"]);
    });
}

/// Blocks the server with a script until `SCRIPT KILL`.
pub fn block_until_killed(redis: &RedisServer) {
    let script = redis::Script::new("while true do end");
    // A killed script returns an error.
    let _: Result<(), _> = script.invoke(&mut redis.client());
}
