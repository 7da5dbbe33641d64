//! A shop's order service: HTTP on a free port, backed by SQLite. It fails, delays and loses replies at random.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, params};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::random::SeededRng;

/// A running order service.
pub struct OrderService {
    port: u16,
    dir: TempDir,
    ended: Arc<AtomicBool>,
}

/// The state of one order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShopOrder {
    pub id: u64,
    pub state: String,
    pub closed_by: Option<String>,
    /// How often it was closed.
    pub closings: u64,
}

impl OrderService {
    /// Starts a service with these numbers of orders. Every fifth unpaid order is paid just before a request closes it. `seed` decides
    /// which requests fail.
    pub fn start(unpaid: u64, paid: u64, seed: u64) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the orders");
        let client = open(&dir.path().join("orders.db"));
        client
            .execute_batch(
                "PRAGMA journal_mode = WAL;
                 CREATE TABLE orders (id INTEGER PRIMARY KEY, state TEXT NOT NULL, races INTEGER NOT NULL, closed_by TEXT,
                     closings INTEGER NOT NULL DEFAULT 0);",
            )
            .expect("a table");

        for id in 0..unpaid + paid {
            let state = if id < unpaid { "unpaid" } else { "paid" };
            client
                .execute(
                    "INSERT INTO orders (id, state, races) VALUES (?, ?, ?)",
                    params![id, state, id % 5 == 4],
                )
                .expect("an order");
        }

        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        let ended = Arc::new(AtomicBool::new(false));

        let path = dir.path().join("orders.db");
        let stop = Arc::clone(&ended);
        let rng = Arc::new(Mutex::new(SeededRng::new(seed)));
        thread::spawn(move || serve(&listener, &path, &stop, &rng));

        Self { port, dir, ended }
    }

    /// The scheme, host and port of the service.
    pub fn origin(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The URL of an order.
    pub fn url(&self, id: u64) -> String {
        format!("{}/orders/{id}", self.origin())
    }

    /// All orders, as they are now.
    pub fn all(&self) -> Vec<ShopOrder> {
        let client = open(&self.path());
        let mut query = client
            .prepare("SELECT id, state, closed_by, closings FROM orders ORDER BY id")
            .expect("a query");
        let rows = query.query_map([], |row| {
            Ok(ShopOrder {
                id: row.get(0)?,
                state: row.get(1)?,
                closed_by: row.get(2)?,
                closings: row.get(3)?,
            })
        });

        rows.expect("rows")
            .map(|row| row.expect("an order"))
            .collect()
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("orders.db")
    }
}

impl Drop for OrderService {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::SeqCst);
        // Wakes the accepting thread, so that it sees the flag.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn open(path: &Path) -> Connection {
    let client = Connection::open(path).expect("open the orders");
    client
        .busy_timeout(Duration::from_secs(30))
        .expect("patience");
    client
}

fn serve(listener: &TcpListener, path: &Path, stop: &AtomicBool, rng: &Arc<Mutex<SeededRng>>) {
    for stream in listener.incoming() {
        if stop.load(Ordering::SeqCst) {
            return;
        }
        let Ok(stream) = stream else { continue };

        let path = path.to_owned();
        let rng = Arc::clone(rng);
        // Clients may disconnect at any time, so errors are ignored.
        thread::spawn(move || drop(serve_connection(stream, &path, &rng)));
    }
}

fn serve_connection(
    mut stream: TcpStream,
    path: &Path,
    rng: &Mutex<SeededRng>,
) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut request_line = String::new();
    reader.read_line(&mut request_line)?;

    let mut key = None;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("idempotency-key")
        {
            key = Some(value.trim().to_owned());
        }
    }

    let words: Vec<&str> = request_line.split(' ').collect();
    let [method, target, ..] = words[..] else {
        return Ok(());
    };

    // Of all requests, 10 % fail, 20 % are delayed, and 15 % lose their reply.
    let draw = rng.lock().expect("no panic").below(100);
    if draw < 10 {
        return write!(
            stream,
            "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        );
    }
    if draw < 30 {
        thread::sleep(Duration::from_millis(draw * 5));
    }

    let (status, body) = route(&open(path), method, target, key.as_deref());
    if (30..45).contains(&draw) {
        return Ok(());
    }

    let body = body.to_string();
    write!(
        stream,
        "HTTP/1.1 {status} Said\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

fn route(client: &Connection, method: &str, target: &str, key: Option<&str>) -> (u16, Value) {
    let parts: Vec<&str> = target.split('/').collect();
    match (method, parts.as_slice()) {
        ("GET", ["", "orders", id]) => match read(client, id) {
            Some(order) => (200, order),
            None => (404, json!({})),
        },
        ("POST", ["", "orders", id, "close"]) => close(client, id, key),
        _ => (405, json!({})),
    }
}

fn read(client: &Connection, id: &str) -> Option<Value> {
    client
        .query_row(
            "SELECT id, state, closed_by FROM orders WHERE id = ?",
            [id.parse::<u64>().ok()?],
            |row| {
                let id: u64 = row.get(0)?;
                let state: String = row.get(1)?;
                let closed_by: Option<String> = row.get(2)?;
                Ok(json!({"id": id, "state": state, "pay_by_ms": 0, "closed_by": closed_by}))
            },
        )
        .optional()
        .expect("an order")
}

fn close(client: &Connection, id: &str, key: Option<&str>) -> (u16, Value) {
    let Some(key) = key else {
        return (400, json!({"error": "expected an idempotency-key"}));
    };

    // The customer pays at the last moment.
    client
        .execute(
            "UPDATE orders SET state = 'paid' WHERE id = ? AND state = 'unpaid' AND races",
            [id],
        )
        .expect("a payment");

    client
        .execute(
            "UPDATE orders SET state = 'closed', closed_by = ?2, closings = closings + 1 WHERE id = ?1 AND state = 'unpaid'",
            params![id, key],
        )
        .expect("a closing");

    match read(client, id) {
        Some(order) if order["state"] == "closed" => (200, order),
        Some(order) => (409, order),
        None => (404, json!({})),
    }
}
