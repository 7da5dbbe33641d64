//! The tutorial that follows the quick start, with PostgreSQL, Redis and two runners. readme.rs has its test.
//! Where the page tells its reader to wait, the test waits for the event.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::newcomer::{Newcomer, WITHIN, shape};
use super::pages::{Block, blocks};
use super::terminals::{Dev, Terminal};
use super::tutorials::{edits, finds_in_the_dashboard, passes_one_case, saves};
use hourhand_harness::output::text;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually_within;

pub(super) const PAGE: &str = "docs/guide/tutorial.md";
pub(super) const REDIS_URL: &str = "redis://127.0.0.1:6379";
const SHOP_URL: &str = "postgres://shop:secret@127.0.0.1:5432/shop";
const SECOND_PORT: u16 = 7678;

/// The parts of the late job's report that the page replaces with `…`, in order.
const ELIDED_PARTS: [&str; 2] = [
    "kind pay_timeout waits for database shop, which is unavailable on r2: \
     cannot use the table hourhand_receipts:",
    "(SQLSTATE 42P01): create it as `hourhand database schema NAME` prints it; \
     the runner must be allowed to select, insert, update and delete",
];

/// The reader has followed the quick start, whose runner is still up.
pub(super) fn follows_the_tutorial(mut reader: Newcomer) {
    let redis = RedisServer::start();
    let database = DatabaseKind::Postgres.start();
    let mut dev: Option<Dev> = None;
    let mut runners = Vec::new();

    reader.stops();
    reader.ports.push((SECOND_PORT, 0));

    for block in blocks(PAGE, None) {
        if block.heading.ends_with("Test it") && dev.is_some() {
            // The retry for order 8 prints the same lines as the job for order 9.
            let query = "sqlite3 shop.db 'select state from orders where id in (7, 9)'";
            waits_for_output(&reader, query, "closed\nclosed");
            dev = None;
        }

        let code = block.text();
        match block.language.as_str() {
            // The harness provides the servers.
            "sh" if code.starts_with("sudo ") => {}
            "sh" if code == "hourhand dev" => dev = Some(Dev::start(&reader, &code)),
            "sh" => {
                for line in block.commands() {
                    let line = line.replace(SHOP_URL, &database.url());
                    types(&mut reader, &mut runners, &line);
                }
            }
            "text" => dev.as_mut().expect("dev runs").follows(&code),
            "diff" => edits(&mut reader, "src/lib.rs", &code),
            "console" => follows_transcript(&reader, &block),
            _ => saves(&mut reader, &code.replace(REDIS_URL, &redis.url())),
        }

        let changes_version = code == "hourhand handler build"
            || ["handler rollback", "handler unpin"]
                .iter()
                .any(|command| code.contains(command));
        if changes_version {
            for runner in &mut runners {
                runner.waits_for_reload();
            }
        }
    }

    assert_eq!(runners.len(), 2);
    assert_eq!(
        database.rows("select id from orders where state = 'closed' order by id"),
        [["21"], ["23"], ["24"]]
    );
}

fn types(reader: &mut Newcomer, runners: &mut Vec<BackgroundRunner>, line: &str) {
    if let Some(command) = line.strip_suffix(" &") {
        let mut runner = BackgroundRunner::start(reader, command);
        reader.ports[runners.len()].1 = runner.port();
        runners.push(runner);
    } else if line == "hourhand dashboard" {
        finds_in_the_dashboard(reader, "order-21");
    } else if line == "hourhand handler test" {
        passes_one_case(reader, line);
    } else {
        reader.types(line);
    }
}

/// Runs a command that changes something once, and repeats a query until it prints what the page shows.
fn follows_transcript(reader: &Newcomer, block: &Block) {
    for (command, shown) in block.transcript() {
        if command.contains(" enqueue ") || command.contains(" rollback ") {
            let output = reader.runs(&command);
            assert_eq!(
                shape(&text(&output.stdout)),
                shape(&shown),
                "{command}: {output:?}"
            );
        } else {
            waits_for_output(reader, &command, &with_elided_parts(shown));
        }
    }
}

fn with_elided_parts(mut shown: String) -> String {
    for part in ELIDED_PARTS {
        shown = shown.replacen('…', part, 1);
    }
    shown
}

fn waits_for_output(reader: &Newcomer, query: &str, shown: &str) {
    eventually_within(&format!("{query} prints {shown}"), WITHIN, || {
        let output = reader.runs(query);
        (shape(&text(&output.stdout)) == shape(shown)).then_some(())
    });
}

struct BackgroundRunner {
    terminal: Terminal,
    log: PathBuf,
    reloads_seen: usize,
}

impl BackgroundRunner {
    /// The command ends with the name of its log. With port 0, no other test can take the runner's port first.
    fn start(reader: &Newcomer, command: &str) -> Self {
        let (_, log_name) = command.split_once("2> ").expect("a log");
        let command = command.replace(&format!(":{SECOND_PORT}"), ":0");
        let script = format!("export HOURHAND_HTTP=127.0.0.1:0\nexec {command}");

        let mut runner = Self {
            terminal: Terminal(reader.shell(&script).spawn().expect("a shell")),
            log: reader.home.path().join("pay_timeout").join(log_name),
            reloads_seen: 0,
        };
        runner.waits_for_line("the runner serves", 0);
        runner
    }

    fn port(&mut self) -> u16 {
        let line = self.waits_for_line("the HTTP API is open", 0);
        let field = line
            .split_whitespace()
            .find_map(|word| word.strip_prefix("address="));
        let address = field.expect("an address").trim_matches('"');

        address.parse::<SocketAddr>().expect("an address").port()
    }

    fn waits_for_reload(&mut self) {
        self.waits_for_line("another version serves", self.reloads_seen);
        self.reloads_seen += 1;
    }

    /// Returns the log's line with this message, after `skipped` earlier ones.
    fn waits_for_line(&mut self, message: &str, skipped: usize) -> String {
        eventually_within(message, WITHIN, || {
            let log = fs::read_to_string(&self.log).ok()?;
            let status = self.terminal.0.try_wait().expect("its status");
            assert_eq!(status, None, "the runner has ended:\n{log}");

            log.split_inclusive('\n')
                .filter(|line| line.contains(message) && line.ends_with('\n'))
                .nth(skipped)
                .map(str::to_owned)
        })
    }
}
