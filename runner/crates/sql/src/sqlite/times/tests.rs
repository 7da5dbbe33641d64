use super::*;
use crate::database::internal_limits;
use crate::sqlite::values;

/// Each column has one second before noon, noon, and one second after it.
const TABLE: &str = "
    create table t (plain timestamp, iso text, shifted text, mixed text, ms integer, padded text);
    create index by_plain on t (plain);
    insert into t (plain) values ('2026-03-01 11:59:59'), ('2026-03-01 12:00:00'), ('2026-03-01 12:00:01');
    update t set
        iso = strftime('%Y-%m-%dT%H:%M:%fZ', plain),
        shifted = datetime(plain, '-5 hours') || '-05:00',
        mixed = iif(rowid = 1, plain, replace(plain, ' ', 'T')),
        padded = plain || '.000000',
        ms = unixepoch(plain) * 1000;";

fn database() -> Connection {
    let connection = Connection::open_in_memory().unwrap();
    install(&connection).unwrap();
    connection.execute_batch(TABLE).unwrap();
    connection
}

fn sent_text(
    connection: &Connection,
    text: &str,
    value: &SqlValue,
) -> Result<String, SqlDriverError> {
    let query = DriverQuery {
        text,
        parameters: std::slice::from_ref(value),
        checks: crate::driver::ValueChecks::default(),
        limits: internal_limits(),
        relayed: None,
    };
    add_time_collations(connection, query).map(Cow::into_owned)
}

fn count(
    connection: &Connection,
    condition: &str,
    value: &SqlValue,
) -> Result<i64, SqlDriverError> {
    let text = sent_text(
        connection,
        &format!("select count(*) from t where {condition}"),
        value,
    )?;
    let mut statement = connection.prepare(&text).unwrap();
    values::bind(&mut statement, std::slice::from_ref(value), |error| {
        panic!("{error}")
    })?;

    Ok(statement.raw_query().next().unwrap().unwrap().get_unwrap(0))
}

#[test]
fn each_form_of_a_time_selects_the_right_rows_of_each_form_of_column() {
    let connection = database();

    for noon in [
        "2026-03-01 12:00:00",
        "2026-03-01T12:00",
        "2026-03-01T12:00:00",
        "2026-03-01T12:00:00Z",
        "2026-03-01T12:00:00.000000Z",
        "2026-03-01T20:00:00+08:00",
    ] {
        for column in ["plain", "padded", "iso", "t.shifted", "\"mixed\""] {
            for (condition, expected) in [
                ("C < $1", 1),
                ("C <= ?", 2),
                ("?1 < C", 1),
                ("(?) > C", 1),
                ("C = $1", 1),
                ("C is not $1", 2),
                ("C between $1 and $1", 1),
                ("C not in ('x', $1)", 2),
                ("C < datetime($1, '+' || (1) || ' second')", 2),
            ] {
                let condition = condition.replace('C', column);
                let count = count(&connection, &condition, &SqlValue::Text(noon.into()));

                assert_eq!(count, Ok(expected), "{condition} with {noon}");
            }
        }
    }
}

#[test]
fn a_statement_that_needs_no_collation_keeps_its_text_and_its_index() {
    let connection = database();

    for (text, value) in [
        ("select 1 from t where plain < ?", "2026-03-01 12:00:00.5"),
        ("select 1 from t where iso < ?", "2026-03-01T12:00:00.500Z"),
        ("select 1 from t where iso < ?", "2026-03-01"),
        ("select 1 from t where rowid = ?", "2026-03-01"),
        (
            "select 1 from t where coalesce(plain, iso) < ?",
            "2026-03-01T12:00:00Z",
        ),
        ("update t set plain = $1, ms = $1", "2026-03-01T12:00:00Z"),
    ] {
        let sent = sent_text(&connection, text, &SqlValue::Text(value.into()));
        assert_eq!(sent.as_deref(), Ok(text));
    }
}

#[test]
fn a_column_that_is_mostly_null_is_sampled_at_its_end_or_by_its_index() {
    let connection = database();
    let long_table = "
        create table long (id integer primary key, late integer, middle text, unindexed text, never text);
        create index by_middle on long (middle);
        create index by_never on long (never);
        with recursive ids (id) as (select 1 union all select id + 1 from ids limit 3000)
            insert into long (id) select id from ids;
        update long set late = 4102444800 where id = 3000;
        update long set middle = '2026-03-01T12:00:00Z', unindexed = '2026-03-01T12:00:00Z' where id = 1500;";
    connection.execute_batch(long_table).unwrap();

    let is_collated = |column: &str, time: &str| {
        let text = format!("update or ignore \"long\" set id = id where long.{column} < (?)");
        let sent = sent_text(&connection, &text, &SqlValue::Text(time.into()));
        sent.map(|text| text.contains(COLLATION)).ok()
    };

    assert_eq!(is_collated("late", "2026-03-01 12:00:00"), None);
    assert_eq!(is_collated("middle", "2026-03-01 12:00:00"), Some(true));
    assert_eq!(is_collated("middle", "2026-03-01T12:00:00Z"), Some(false));
    assert_eq!(is_collated("never", "2026-03-01T12:00:00Z"), Some(false));
    assert_eq!(is_collated("unindexed", "2026-03-01T12:00:00Z"), Some(true));
}

#[test]
fn a_text_column_with_digits_takes_a_time_of_the_job() {
    let connection = database();
    connection
        .execute_batch("update t set mixed = '1800000000'")
        .unwrap();

    let text = "update t set mixed = ?";
    let sent = sent_text(
        &connection,
        text,
        &SqlValue::Time("2026-03-01 12:00:00".into()),
    );
    assert_eq!(sent.as_deref(), Ok(text));
}

#[test]
fn a_form_that_no_collation_helps_is_refused() {
    let connection = database();
    let list = SqlValue::Texts(vec![Some("2026".into()), Some("60".into())]);

    for (condition, value, expected) in [
        (
            "ms < ?",
            SqlValue::Text("2026-03-01T12:00:00Z".into()),
            "it has numbers",
        ),
        (
            "? > ms",
            SqlValue::Text("2026-03-01".into()),
            "it has numbers",
        ),
        ("iso < ?", SqlValue::Milliseconds(1), "it has text"),
        ("plain < ?", list, "is a list"),
    ] {
        let refusal = count(&connection, condition, &value)
            .unwrap_err()
            .to_string();
        assert!(refusal.contains(expected), "{condition}: {refusal}");
    }
}

#[test]
fn one_value_in_another_form_refuses_an_order_but_not_a_search() {
    let noon = SqlValue::Text("2026-03-01 12:00:00".into());
    let noon_ms = SqlValue::Milliseconds(1_772_366_400_000);

    for (change, condition, value, expected) in [
        ("ms = ''", "ms < ?", &noon, None),
        ("ms = plain", "? >= ms", &noon, None),
        ("ms = plain", "ms between $1 and $1", &noon, None),
        ("ms = plain", "ms < ?", &noon_ms, None),
        ("iso = unixepoch(plain)", "iso < ?", &noon, None),
        ("ms = ''", "ms < ?", &noon_ms, Some(1)),
        ("plain = 0", "plain > ?", &noon, Some(1)),
        ("iso = 'infinity'", "iso > ?", &noon, Some(2)),
        ("iso = '+4915112345678'", "iso > ?", &noon, Some(1)),
        ("ms = plain", "ms = ?", &noon, Some(1)),
        ("ms = plain", "ms <> ?", &noon, Some(2)),
        (
            "ms = plain",
            "typeof(ms) = 'text' and ms <= ?",
            &noon,
            Some(1),
        ),
    ] {
        let connection = database();
        connection
            .execute_batch(&format!("update t set {change} where rowid = 2"))
            .unwrap();

        let count = count(&connection, condition, value);
        assert_eq!(count.ok(), expected, "{condition} after {change}");
    }
}

#[test]
fn numbers_in_a_column_of_the_same_name_in_another_table_refuse_nothing() {
    let connection = database();
    connection
        .execute_batch("create table other as select ms as plain from t")
        .unwrap();

    let condition = "plain < ? and exists (select 1 from other)";
    let noon = SqlValue::Text("2026-03-01 12:00:00".into());
    assert_eq!(count(&connection, condition, &noon), Ok(1));
}

#[test]
fn seconds_are_not_ordered_with_times_in_text() {
    let noon = SqlValue::Integer(1_772_366_400);

    for condition in ["plain < ?", "? > iso"] {
        let refusal = count(&database(), condition, &noon)
            .unwrap_err()
            .to_string();
        assert!(
            refusal.contains("Pass the time in the column's form"),
            "{refusal}"
        );
    }

    for (condition, expected) in [
        ("plain < datetime(?, 'unixepoch')", 1),
        ("unixepoch(plain) < ?", 1),
        ("ms / 1000 < ?", 1),
        ("rowid > ?", 0),
        ("typeof(plain) = 'integer' and plain < ?", 0),
        (
            "exists (select 1 from (select unixepoch(plain) as plain from t) where plain < ?)",
            3,
        ),
        ("plain = ?", 0),
    ] {
        let count = count(&database(), condition, &noon);
        assert_eq!(count, Ok(expected), "{condition}");
    }
}
