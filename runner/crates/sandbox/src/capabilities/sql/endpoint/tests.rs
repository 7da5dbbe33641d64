use bytes::{Buf, BufMut};
use futures_util::FutureExt;
use hourhand_sql::relay::{RelayedAction, RelayedAnswer, RelayedCall, RelayedPosition};
use hourhand_sql::{IsolationLevel, ResultSet};

use super::connection::Connection;
use super::session::{EndpointError, StatementRunner};
use crate::journal::SeededRng;

/// Fails each statement with the word `fail`, and answers all others with three rows.
#[derive(Default)]
struct MockDatabase {
    calls: Vec<(String, RelayedPosition, Vec<String>)>,
}

impl StatementRunner for MockDatabase {
    fn check_grant(&mut self, database: &str) -> Result<(), EndpointError> {
        match database {
            "shop" => Ok(()),
            _ => Err(EndpointError::new("42501", "denied")),
        }
    }

    fn admit(&mut self) -> Result<(), EndpointError> {
        Ok(())
    }

    async fn checkpoint(&mut self) -> Result<(), EndpointError> {
        Ok(())
    }

    async fn run(
        &mut self,
        _: &str,
        text: &str,
        call: &RelayedCall<'_>,
    ) -> Result<ResultSet, EndpointError> {
        self.calls.push((
            text.to_owned(),
            call.position,
            call.settings.statements.clone(),
        ));
        if text.contains("fail") {
            return Err(EndpointError::new("22012", "failed"));
        }

        let mut answer = RelayedAnswer::default();
        if let RelayedAction::Execute(binding) = call.action {
            drop(binding.values());
            answer.head.command = "SELECT 3".to_owned();
            answer.rows = vec![vec![0, 0].into(); 3];
        }
        Ok(ResultSet {
            relayed: Some(Box::new(answer)),
            ..ResultSet::default()
        })
    }
}

#[derive(Default)]
struct Client {
    connection: Connection,
    database: MockDatabase,
}

fn message(tag: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = tag.as_bytes().to_vec();
    bytes.put_u32(body.as_ref().len() as u32 + 4);
    bytes.put_slice(body.as_ref());
    bytes
}

fn startup(parameters: &str) -> Vec<u8> {
    message("", format!("\0\x03\0\0{parameters}\0"))
}

fn query(text: &str) -> Vec<u8> {
    message("Q", format!("{text}\0"))
}

/// `Parse`, `Bind` with one parameter, and `Execute` with the row limit `rows_max`. 0 means no limit.
fn execution(text: &str, rows_max: u8) -> Vec<u8> {
    [
        message("P", format!("\0{text}\0\0\x01\0\0\x03\x7f")),
        message("B", b"\0\0\0\x01\0\x01\0\x01\0\0\0\x02ab\0\0"),
        message("E", [0, 0, 0, 0, rows_max]),
    ]
    .concat()
}

fn sync() -> Vec<u8> {
    message("S", "")
}

impl Client {
    fn logged_in() -> Self {
        let mut client = Self::default();
        assert_eq!(client.send(&startup("database\0shop\0")), "RSSSSKZ(I)");
        client
    }

    fn exchange(&mut self, bytes: &[u8], is_last: bool) -> Vec<u8> {
        self.connection.receive(bytes, is_last);

        let mut replies = Vec::new();
        while self.connection.has_message() {
            let answered = self
                .connection
                .answer_next(&mut self.database, false)
                .now_or_never();
            replies.extend(answered.expect("the mock never waits").expect("no trap"));
        }
        replies
    }

    /// The tags of the replies, with the SQLSTATE of each error, and the status of each `ReadyForQuery`.
    fn send(&mut self, bytes: &[u8]) -> String {
        let replies = self.exchange(bytes, false);
        let mut rest = &replies[..];
        let mut tags = String::new();

        while rest.has_remaining() {
            let tag = char::from(rest.get_u8());
            let length = rest.get_u32() as usize - 4;
            let body = String::from_utf8_lossy(rest.split_off(..length).unwrap());

            tags.push(tag);
            match tag {
                'Z' => tags += &format!("({body})"),
                'E' => tags += &format!("({})", &body.split('\0').nth(2).unwrap()[1..]),
                _ => {}
            }
        }
        tags
    }

    fn texts(&self) -> Vec<&str> {
        self.database
            .calls
            .iter()
            .map(|(text, ..)| text.as_str())
            .collect()
    }
}

#[test]
fn a_login_needs_a_grant_and_known_parameters() {
    for (bytes, expected) in [
        (startup("database\0other\0"), "E(42501)"),
        (
            startup("database\0shop\0options\0-c search_path=a\0"),
            "E(0A000)",
        ),
        (message("", "\0\x02\0\0"), "E(08P01)"),
        (b"GET / HTTP/1.1".to_vec(), "E(08P01)"),
    ] {
        let mut client = Client::default();
        assert_eq!(client.send(&[bytes, query("select")].concat()), expected);
        assert!(client.connection.has_ended() && client.texts().is_empty());
    }
}

#[test]
fn an_error_skips_the_messages_before_the_next_sync() {
    let batch = [
        execution("fail", 0),
        execution("skipped", 0),
        sync(),
        execution("next", 0),
        sync(),
    ];
    let mut client = Client::logged_in();

    assert_eq!(client.send(&batch.concat()), "12E(22012)Z(I)12DDDCZ(I)");
    assert_eq!(client.texts(), ["fail", "next"]);
}

#[test]
fn a_portal_runs_once_and_gives_its_rows_in_parts() {
    let rest = message("E", [0, 0, 0, 0, 2]);
    let mut client = Client::logged_in();

    assert_eq!(
        client.send(&[execution("a", 2), rest.clone(), sync()].concat()),
        "12DDsDCZ(I)"
    );
    assert_eq!(client.send(&[rest, sync()].concat()), "E(34000)Z(I)");
    assert_eq!(client.texts(), ["a"]);
}

#[test]
fn a_transaction_reaches_the_server_with_its_first_statement() {
    let mut client = Client::logged_in();
    assert_eq!(client.send(&query("begin; commit")), "CCZ(I)");
    client.send(&query(
        "START TRANSACTION READ ONLY; set transaction isolation level serializable; a; end",
    ));

    assert_eq!(client.texts(), ["a", "COMMIT"]);
    let RelayedPosition::Inside(modes) = client.database.calls[0].1 else {
        panic!("outside of the transaction");
    };
    assert!(modes.is_read_only && modes.isolation == IsolationLevel::Serializable);
}

#[test]
fn a_failed_transaction_takes_only_a_rollback() {
    let mut client = Client::logged_in();
    for (text, expected) in [
        ("begin; fail", "CE(22012)Z(E)"),
        ("refused", "E(25P02)Z(E)"),
        ("rollback to a", "TDDDCZ(T)"),
        ("fail again", "E(22012)Z(E)"),
        ("commit", "CZ(I)"),
        ("savepoint a", "E(25P01)Z(I)"),
    ] {
        assert_eq!(client.send(&query(text)), expected, "{text}");
    }
    assert_eq!(
        client.texts(),
        ["fail", "rollback to a", "fail again", "ROLLBACK"]
    );
}

#[test]
fn the_statements_of_one_simple_query_are_one_transaction() {
    let mut client = Client::logged_in();
    client.send(&query("a ';'; b;"));
    client.send(&query("c; fail; d"));
    assert_eq!(client.send(&query("e; fail; commit")), "E(0A000)Z(I)");

    assert_eq!(
        client.texts(),
        ["a ';'", "b", "COMMIT", "c", "fail", "ROLLBACK"]
    );
}

#[test]
fn the_end_of_a_connection_rolls_its_transaction_back() {
    for end in [Vec::new(), message("X", ""), message("d", "")] {
        let mut client = Client::logged_in();
        client.exchange(&[query("begin; a"), end].concat(), true);
        assert_eq!(client.texts(), ["a", "ROLLBACK"]);
    }
}

#[test]
fn a_setting_lasts_for_its_connection_unless_it_is_rolled_back() {
    let mut client = Client::logged_in();
    for text in [
        "set a = 1",
        "set fail = 1",
        "begin; set b = 1; rollback",
        "set local c = 1",
        "last",
    ] {
        client.send(&query(text));
    }

    assert_eq!(client.database.calls.last().unwrap().2, ["set a = 1"]);
    assert!(
        client
            .send(&query("begin; savepoint s; set d = 1"))
            .ends_with("E(0A000)Z(E)")
    );
}

#[test]
fn a_connection_keeps_at_most_100_settings() {
    let mut client = Client::logged_in();
    for number in 0..100 {
        assert!(
            !client
                .send(&query(&format!("set a = {number}")))
                .contains("E(")
        );
    }

    assert_eq!(client.send(&query("set b = 1")), "E(54000)Z(I)");
}

#[test]
fn a_message_over_the_limit_is_refused_by_its_length() {
    assert_eq!(Client::logged_in().send(b"Q\x01\0\0\x01"), "E(54000)");
}

#[test]
fn prepared_statements_are_bounded_and_counted() {
    let mut client = Client::logged_in();
    let parse = |number| message("P", format!("{number}\0{}\0\0\0", "x".repeat(1_000)));
    let all: Vec<Vec<u8>> = (0..=1_000).map(parse).collect();

    assert!(client.send(&all.concat()).ends_with("11E(54000)"));
    assert!(client.connection.memory_bytes() > 1_000_000);
}

/// `FUZZ_ROUNDS` sets the number of rounds.
#[test]
fn damaged_messages_cause_no_panic_and_leave_no_transaction() {
    let rounds = std::env::var("FUZZ_ROUNDS").map_or(5_000, |rounds| rounds.parse().unwrap());
    let mut rng = SeededRng::new([7; 32], "fuzz");
    let mut below = |end: usize| {
        let mut bytes = [0; 2];
        rng.fill(&mut bytes);
        usize::from(u16::from_be_bytes(bytes)) % end
    };
    let samples = [
        query("begin isolation level repeatable read, read only"),
        query("set a = 'é;'; select $x$;$x$ /* ; */; fail"),
        query("rollback to a; commit"),
        execution("select $1", 1),
        message("D", "S\0"),
        message("D", "P\0"),
        message("C", "S\0"),
        sync(),
    ];

    for _ in 0..rounds {
        let mut bytes = startup("database\0shop\0");
        for _ in 0..below(12) {
            bytes.extend(&samples[below(samples.len())]);
        }
        for _ in 0..below(4) {
            let index = below(bytes.len());
            bytes[index] = [0, 1, 0xff, below(256) as u8][below(4)];
        }

        let mut client = Client::default();
        for piece in bytes.chunks(1 + below(64)) {
            client.exchange(piece, false);
        }
        client.exchange(&[], true);
        assert!(
            client.connection.has_ended() && !client.connection.session.is_in_transaction(),
            "{bytes:?}"
        );
    }
}
