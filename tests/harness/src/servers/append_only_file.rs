//! The append-only file of a test's Redis.

use std::fs;
use std::path::Path;

/// Where a Redis keeps its append-only file, in its directory.
pub(crate) const AOF_DIR: &str = "appendonlydir";

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// Removes a partly written transaction from the file of a stopped server. Killing the server, or copying or truncating the file,
/// can leave one.
///
/// Redis itself removes only the incomplete command, and applies the transaction's earlier commands at the following restart.
pub(super) fn cut_unfinished_transaction(server_dir: &Path) {
    let Ok(entries) = fs::read_dir(server_dir.join(AOF_DIR)) else {
        return;
    };

    for entry in entries {
        let path = entry.expect("a directory's entry").path();
        if !path.to_string_lossy().ends_with(".incr.aof") {
            continue;
        }

        let commands = fs::read(&path).expect("the append-only file");
        if let Some(start) = start_of_unfinished_transaction(&commands) {
            fs::write(&path, &commands[..start]).expect("cut the append-only file");
        }
    }
}

fn start_of_unfinished_transaction(commands: &[u8]) -> Option<usize> {
    let start = commands
        .windows(MULTI.len())
        .rposition(|window| window == MULTI)?;
    let is_finished = commands[start..]
        .windows(EXEC.len())
        .any(|window| window == EXEC);

    (!is_finished).then_some(start)
}

#[cfg(test)]
mod tests {
    use redis::Commands;

    use super::*;
    use crate::servers::redis_server::RedisServer;

    fn write_two_keys(server: &RedisServer, prefix: &str) {
        let script = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 2)";
        let first = format!("{{0}}{prefix}-1");
        let second = format!("{{0}}{prefix}-2");
        server.ask(&["EVAL", script, "2", &first, &second]);
    }

    #[test]
    fn no_part_of_a_torn_script_returns_after_a_second_restart() {
        let mut server = RedisServer::start_with_aof();
        write_two_keys(&server, "before");
        write_two_keys(&server, "torn");
        server.kill();

        let path = server.dir().join(AOF_DIR).join("appendonly.aof.1.incr.aof");
        let commands = fs::read(&path).unwrap();
        let inside_last_set = commands.len() - EXEC.len() - 3;
        fs::write(&path, &commands[..inside_last_set]).unwrap();

        server.restart();
        write_two_keys(&server, "later");
        server.restart();

        let mut keys: Vec<String> = server.client().keys("*").unwrap();
        keys.sort();
        assert_eq!(
            keys,
            ["{0}before-1", "{0}before-2", "{0}later-1", "{0}later-2"]
        );
    }
}
