//! Imitates servers that tests can't install: a hosted service, a Redis-compatible server, or a server of another protocol.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;

/// A command and its arguments.
pub type RedisCommand = Vec<Vec<u8>>;

/// A running server on a port of the loopback address. It ends with the test's process.
pub struct FakeRedis {
    port: u16,
}

impl FakeRedis {
    /// Sends this text to each client, and closes the connection.
    pub fn closing_with(text: &'static str) -> Self {
        Self::start(move |mut client| {
            let _ = client.write_all(text.as_bytes());
        })
    }

    /// Replies to INFO with this text, and to any other command with an error.
    pub fn with_info(info: &'static str) -> Self {
        Self::start(move |client| {
            let mut requests = BufReader::new(client);
            while let Some(words) = read_command(&mut requests) {
                let command = String::from_utf8_lossy(&words[0]);
                let answer = match command.to_uppercase().as_str() {
                    "INFO" => format!("${}\r\n{info}\r\n", info.len()),
                    _ => format!("-ERR unknown command '{command}'\r\n"),
                };
                if requests.get_mut().write_all(answer.as_bytes()).is_err() {
                    return;
                }
            }
        })
    }

    /// Rewrites each command, and forwards it to the Redis on this port.
    pub fn rewriting(port: u16, rewrite: fn(RedisCommand) -> RedisCommand) -> Self {
        Self::start(move |client| {
            let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else {
                return;
            };
            let _ = client.set_nodelay(true);
            let _ = server.set_nodelay(true);

            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let _ = std::io::copy(&mut &server, &mut &client);
                    let _ = client.shutdown(Shutdown::Both);
                });

                let mut requests = BufReader::new(&client);
                while let Some(words) = read_command(&mut requests) {
                    let mut command = redis::Cmd::new();
                    for word in rewrite(words) {
                        command.arg(word);
                    }
                    if (&server).write_all(&command.get_packed_command()).is_err() {
                        break;
                    }
                }
                let _ = server.shutdown(Shutdown::Both);
            });
        })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    fn start(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let port = listener.local_addr().expect("its address").port();

        let serve = Arc::new(serve);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serve = Arc::clone(&serve);
                std::thread::spawn(move || serve(client));
            }
        });
        Self { port }
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/0", self.port)
    }
}

/// Reads the next command. Returns `None` at the end of the stream.
fn read_command(requests: &mut impl BufRead) -> Option<RedisCommand> {
    let count = read_length(requests, '*')?;

    let mut words = Vec::new();
    for _ in 0..count {
        // Each word is followed by CRLF.
        let mut word = vec![0; read_length(requests, '$')? + 2];
        requests.read_exact(&mut word).ok()?;
        word.truncate(word.len() - 2);
        words.push(word);
    }
    Some(words)
}

/// Reads a RESP length line, such as `*3` or `$5`.
fn read_length(requests: &mut impl BufRead, prefix: char) -> Option<usize> {
    let mut line = String::new();
    requests.read_line(&mut line).ok()?;
    line.trim_end().strip_prefix(prefix)?.parse().ok()
}
