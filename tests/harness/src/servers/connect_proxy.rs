//! An HTTP proxy that records each `CONNECT` request. It ignores the target, and connects only to one port on loopback.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// A running proxy. Its threads end with the process.
pub struct ConnectProxy {
    port: u16,
    heads: Arc<Mutex<Vec<String>>>,
}

impl ConnectProxy {
    /// A proxy whose tunnels lead to this port.
    pub fn to(port: u16) -> Self {
        Self::launch(
            "HTTP/1.1 200 Connection established\r\nVia: 1.1 test\r\n\r\n".to_owned(),
            Some(port),
        )
    }

    /// A proxy that sends this answer, and closes the connection.
    pub fn answering(answer: &str) -> Self {
        Self::launch(answer.to_owned(), None)
    }

    fn launch(answer: String, to: Option<u16>) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let proxy = Self {
            port: listener.local_addr().expect("its address").port(),
            heads: Arc::default(),
        };

        let heads = Arc::clone(&proxy.heads);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let answer = answer.clone();
                let heads = Arc::clone(&heads);
                thread::spawn(move || serve(client, &answer, to, &heads));
            }
        });
        proxy
    }

    /// Its host and port.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The heads of the requests so far.
    pub fn heads(&self) -> Vec<String> {
        self.heads.lock().expect("no thread has panicked").clone()
    }

    /// The targets of the requests so far.
    pub fn targets(&self) -> Vec<String> {
        let mut targets = Vec::new();
        for head in self.heads() {
            let rest = head.strip_prefix("CONNECT ").expect("a CONNECT request");
            let target = rest.split(' ').next().expect("a target");
            targets.push(target.to_owned());
        }
        targets
    }
}

fn serve(
    mut client: TcpStream,
    answer: &str,
    to: Option<u16>,
    heads: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    heads.lock().expect("no thread has panicked").push(head);

    client.write_all(answer.as_bytes())?;
    let Some(port) = to else { return Ok(()) };

    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let mut upstream = server.try_clone()?;
    thread::spawn(move || {
        let _ = io::copy(&mut reader, &mut upstream);
        let _ = upstream.shutdown(Shutdown::Write);
    });

    let _ = io::copy(&mut server, &mut client);
    client.shutdown(Shutdown::Write)
}
