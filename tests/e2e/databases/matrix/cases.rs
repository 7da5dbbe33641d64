//! The kinds of value, the places in a statement, and their combinations.

use hourhand_sql::SqlDialect::{self, Mysql, Postgres, Sqlite};
use serde_json::{Value, json};

use self::Class::{Boolean, Date, List, Number, Object, Text, Time};
use super::Handler::{self, JavaScript, Python, Rust, Sql};

/// The time of the cases, and of the columns `at`, `zoned` and `iso`.
pub const NOON: &str = "2026-03-01T12:00:00Z";

/// What decides the places of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Boolean,
    Number,
    Text,
    Time,
    Date,
    List,
    Object,
}

/// Two values of one type. Most places use only the first.
#[derive(Debug, Clone)]
pub struct Values {
    /// The name of the type, which the handlers know.
    pub kind: &'static str,
    pub class: Class,
    /// As JSON. Decimals and times are strings.
    pub pair: [Value; 2],
    pub handlers: &'static [Handler],
}

pub fn all_values() -> Vec<Values> {
    let all: &[Handler] = &Handler::ALL;
    let values = |kind, class, pair: Value, handlers| Values {
        kind,
        class,
        pair: serde_json::from_value(pair).unwrap(),
        handlers,
    };
    let noon = json!([NOON, NOON]);
    let later = json!(["2026-03-01T12:30:00.250Z", NOON]);
    let day = json!(["2026-03-01", "2026-03-01"]);

    let mut list = vec![
        values("null", Number, json!([null, null]), all),
        values("boolean", Boolean, json!([true, false]), all),
        values("boolean", Boolean, json!([false, true]), all),
        values("integer", Number, json!([10, 9]), all),
        values("integer", Number, json!([-7, 2]), all),
        values("integer", Number, json!([5_000_000_000_i64, 999]), all),
        values(
            "float",
            Number,
            json!([2.5, 10.25]),
            &[Rust, JavaScript, Python],
        ),
        values(
            "decimal",
            Number,
            json!(["2.5", "10.25"]),
            &[Sql, Rust, Python],
        ),
        values(
            "decimal",
            Number,
            json!(["19.99", "1.1"]),
            &[Sql, Rust, Python],
        ),
        values(
            "decimal",
            Number,
            json!(["2.50", "10.0"]),
            &[Sql, Rust, Python],
        ),
        values("text", Text, json!(["10", "9"]), all),
        values("text", Text, json!(["\u{feff}it's $1 ?", "b"]), all),
        values("time", Time, noon.clone(), all),
        values("time", Time, later.clone(), all),
        values("date", Date, day.clone(), &[Sql, Rust, Python]),
        values("time::Date", Date, day, &[Rust]),
        values("naive datetime", Time, later.clone(), &[Python]),
        values("integers", List, json!([[9, 10], [1]]), all),
        values("integers", List, json!([[8], [1]]), all),
        values("integers", List, json!([[], [1]]), all),
        values("texts", List, json!([["a1", "b'\""], ["c"]]), all),
        values("texts", List, json!([["c3"], ["c"]]), all),
        values(
            "object",
            Object,
            json!([{"a": 1, "b": [false, "é"]}, {}]),
            all,
        ),
    ];
    for kind in [
        "chrono::DateTime<Utc>",
        "chrono::DateTime<FixedOffset>",
        "chrono::NaiveDateTime",
        "jiff::Timestamp",
        "jiff::civil::DateTime",
        "time::OffsetDateTime",
        "time::PrimitiveDateTime",
        "time::UtcDateTime",
    ] {
        list.push(values(kind, Time, noon.clone(), &[Rust]));
        list.push(values(kind, Time, later.clone(), &[Rust]));
    }
    list
}

/// The table has one row for each case.
pub fn table(dialect: SqlDialect) -> String {
    // SQLite's versions differ in how they turn a float into text.
    let (doc, at, zoned, real, result) = match dialect {
        Postgres => ("jsonb", "timestamp", "timestamptz", "float8", "text"),
        Mysql => ("json", "datetime(6)", "timestamp(6) null", "double", "text"),
        Sqlite => ("json", "timestamp", "timestamp", "real", "blob"),
    };
    format!(
        "create table cells (id int primary key, whole bigint, amount decimal(20, 2), ratio {real}, code varchar(60),
            word varchar(60), flag boolean, at {at}, zoned {zoned}, iso text, day date, doc {doc}, result {result})"
    )
}

/// The values of a row, after its id.
pub const ROW: &str = r#"10, 19.99, 2.5, '10', 'a1', true, '2026-03-01 12:00:00', '2026-03-01 12:00:00',
    '2026-03-01T12:00:00.000Z', '2026-03-01', '{"on": true, "n": 10, "list": [1, 2]}', null"#;

/// Selects all rows, so that equal values have equal text.
pub fn dump(dialect: SqlDialect) -> String {
    let times_and_doc = match dialect {
        Postgres => "at, zoned, doc",
        Mysql => "at, zoned, replace(doc, ' ', '')",
        Sqlite => {
            "strftime('%Y-%m-%d %H:%M:%f', at), strftime('%Y-%m-%d %H:%M:%f', zoned), iif(json_valid(doc), json(doc), doc)"
        }
    };
    format!(
        "select id, whole, amount, ratio, code, flag, day, {times_and_doc}, result from cells order by id"
    )
}

/// What a statement does with the values `@A` and `@B`. In the client, `@J` is `@A` as JSON, and `@I` as in `iso`.
#[derive(Debug, Clone, Copy)]
pub enum Place {
    /// Marks the row if this is true.
    Condition(&'static str),
    /// Writes the value of this expression.
    Expression(&'static str),
    Assignment(&'static str),
    /// Writes `@A` into this column. A module reads it back.
    RoundTrip(&'static str),
}

const EVERY: &[SqlDialect] = &SqlDialect::ALL;
const SCALARS: &[Class] = &[Boolean, Number, Text];

#[rustfmt::skip]
pub const PLACES: &[(&[Class], &[SqlDialect], Place)] = {
    use Place::{Assignment, Condition, Expression, RoundTrip};
    &[
        // Compared.
        (SCALARS, EVERY, Condition("whole = @A")),
        (SCALARS, EVERY, Condition("amount >= @A")),
        (SCALARS, EVERY, Condition("ratio = @A")),
        (SCALARS, EVERY, Condition("code = @A")),
        (SCALARS, EVERY, Condition("flag = @A")),
        (SCALARS, EVERY, Condition("@A > @B")),
        (SCALARS, EVERY, Condition("@A > 0")),
        (SCALARS, EVERY, Condition("@A between @B and 100")),
        (SCALARS, EVERY, Condition("whole * 2 > @A")),
        (&[Boolean], EVERY, Condition("@A")),
        (&[Time], EVERY, Condition("at < @A")),
        (&[Time], EVERY, Condition("at = @A")),
        (&[Time], EVERY, Condition("@A <= zoned")),
        (&[Time], EVERY, Condition("at between @A and '2027-01-01 00:00:00'")),
        (&[Time], &[Sqlite], Condition("iso < @I")),
        (&[Time], &[Sqlite], Condition("iso >= @I")),
        (&[Date], EVERY, Condition("day = @A")),
        (&[Date], EVERY, Condition("at > @A")),
        // Stored.
        (SCALARS, EVERY, Assignment("whole = @A")),
        (SCALARS, EVERY, Assignment("amount = @A")),
        (SCALARS, EVERY, Assignment("ratio = @A")),
        (SCALARS, EVERY, Assignment("code = @A")),
        (SCALARS, EVERY, Assignment("doc = @A")),
        (&[Boolean], EVERY, RoundTrip("flag")),
        (&[Text], EVERY, RoundTrip("code")),
        (&[Time], EVERY, RoundTrip("at")),
        (&[Time], EVERY, RoundTrip("zoned")),
        (&[Date], EVERY, RoundTrip("day")),
        (&[List, Object], EVERY, RoundTrip("doc")),
        (&[Object], EVERY, Assignment("code = @A")),
        // In a function.
        (SCALARS, &[Postgres, Mysql], Expression("greatest(@A, @B)")),
        (SCALARS, &[Sqlite], Expression("max(@A, @B)")),
        (SCALARS, EVERY, Expression("round(@A)")),
        (SCALARS, EVERY, Expression("abs(@A)")),
        (SCALARS, EVERY, Expression("ceil(@A)")),
        (SCALARS, EVERY, Expression("coalesce(@A, 0)")),
        (SCALARS, EVERY, Expression("nullif(@A, whole)")),
        (SCALARS, EVERY, Expression("case when flag then @A else @B end")),
        (SCALARS, &[Postgres, Mysql], Expression("substring('AB-234567890123' from @B for @A)")),
        (SCALARS, &[Sqlite], Expression("substr('AB-234567890123', @B, @A)")),
        (SCALARS, &[Postgres, Mysql], Expression("concat('a', @A)")),
        (SCALARS, &[Postgres, Sqlite], Expression("'a' || @A")),
        (&[Time], &[Postgres], Expression("@A::timestamptz - interval '30 days'")),
        (&[Time], &[Mysql], Assignment("at = subtime(@A, '01:00:00')")),
        (&[Time], &[Mysql], Assignment("at = @A - interval 30 day")),
        (&[Time], &[Mysql], Expression("timestampdiff(second, at, @A)")),
        (&[Time], &[Mysql], Expression("floor(unix_timestamp(@A))")),
        (&[Time], &[Mysql, Sqlite], Expression("date(@A)")),
        (&[Time], &[Sqlite], Expression("datetime(@A, '-30 days')")),
        // In arithmetic.
        (SCALARS, EVERY, Expression("@A / @B")),
        (SCALARS, EVERY, Expression("@A / 4")),
        (SCALARS, EVERY, Expression("@A * 3")),
        (SCALARS, EVERY, Expression("-(@A)")),
        (SCALARS, EVERY, Expression("amount - @A")),
        (SCALARS, EVERY, Expression("whole * @A")),
        (&[Number], &[Postgres], Expression("day - @B + @A")),
        (&[Number], &[Postgres], Expression("at - @A * interval '1 second'")),
        (&[Number], &[Mysql], Assignment("at = at - interval @A second")),
        // In JSON.
        (SCALARS, &[Mysql, Sqlite], Assignment("doc = json_set(doc, '$.on', @A)")),
        (SCALARS, &[Mysql, Sqlite], Assignment("doc = json_array(@A, @B)")),
        (SCALARS, &[Mysql, Sqlite], Condition("json_extract(doc, '$.on') = @A")),
        (SCALARS, &[Mysql, Sqlite], Condition("json_extract(doc, '$.n') = @A")),
        (SCALARS, &[Mysql], Expression("(select 'yes' from dual where json_extract('[true]', '$[0]') = @A)")),
        (SCALARS, &[Postgres], Assignment("doc = jsonb_set(doc, '{on}', to_jsonb(@A))")),
        (SCALARS, &[Postgres], Assignment("doc = jsonb_build_array(@A, @B)")),
        (SCALARS, &[Postgres], Condition("doc -> 'n' = @A")),
        (&[List, Object], &[Mysql, Sqlite], Assignment("doc = json_set(doc, '$.on', @J)")),
        (&[List, Object], &[Mysql, Sqlite], Assignment("doc = json_object('a', @J)")),
        (&[List, Object], &[Postgres], Assignment("doc = jsonb_set(doc, '{on}', @A)")),
        (&[List, Object], &[Postgres], Assignment("doc = jsonb_build_object('a', @J)")),
        (&[List, Object], &[Postgres], Condition("doc @> @A")),
        (&[List, Object], &[Mysql], Condition("json_contains('[8, 9, 10]', @A)")),
        // In a list.
        (SCALARS, EVERY, Condition("whole in (@A, @B)")),
        (SCALARS, EVERY, Condition("amount not in (@A, 1)")),
        (&[Time], EVERY, Condition("at in (@A, '2020-01-01 00:00:00')")),
        (&[List], EVERY, Condition("whole in (@L)")),
        (&[List], EVERY, Condition("whole + 0 not in (@L)")),
        (&[List], EVERY, Condition("code in (@L)")),
        (&[List], EVERY, Condition("word in (@L)")),
        (&[List], EVERY, Condition("word not in (@L)")),
    ]
};
