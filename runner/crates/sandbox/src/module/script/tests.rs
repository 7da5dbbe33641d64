use super::*;

use SqlDialect::{Mysql, Postgres, Sqlite};

fn parsed_as(dialect: SqlDialect, bytes: &[u8]) -> Vec<SqlScriptStatement> {
    let SqlScript(candidates) =
        SqlScript::parse(bytes).unwrap_or_else(|error| panic!("{}: {error}", bytes.escape_ascii()));
    let candidate = candidates
        .into_iter()
        .find(|candidate| candidate.dialect == dialect);
    candidate.unwrap().parsed.unwrap()
}

fn parsed(text: &str) -> Vec<SqlScriptStatement> {
    parsed_as(Postgres, text.as_bytes())
}

#[test]
fn statements_end_where_the_client_of_each_database_ends_them() {
    for (dialect, statements, text) in [
        (
            Postgres,
            &["select 'a\\' # 1", "select E'\\';'"][..],
            "/* /* ; */ */ {};{}",
        ),
        (
            Postgres,
            &[
                "create function f() begin atomic select case when a then 1 end; end",
                "select 1",
            ],
            "{}; {}",
        ),
        (
            Postgres,
            &["create rule r as on insert to t do (select 1; select 2)"],
            "{};",
        ),
        (
            Mysql,
            &["select 'it\\'s;', `;` # it's\n, 1", "/*!40101 set a = 1 */"],
            "--a\n{}; {};",
        ),
        (
            Mysql,
            &["create procedure p() a:begin do 1; END", "do 2"],
            "DELIMITER $$\n{}$$\ndelimiter ;\n{};",
        ),
        (
            Sqlite,
            &[
                "create trigger t after insert on [a;] begin select case when 1 then 2 end; end",
                "select 1",
            ],
            "{};{}",
        ),
    ] {
        let text = statements.iter().fold(text.to_owned(), |text, statement| {
            text.replacen("{}", statement, 1)
        });
        let parsed_statements = parsed_as(dialect, text.as_bytes());
        assert_eq!(
            Vec::from_iter(
                parsed_statements
                    .iter()
                    .map(|statement| statement.text.as_str())
            ),
            statements
        );
    }
}

#[test]
fn names_are_found_only_outside_quotes_comments_casts_and_slices() {
    for (text, expected) in [
        (
            "update t set a=:a, b = (:b), c=-:c where id=:order.id.",
            ":a :b :c :order.id",
        ),
        (
            "select :id::int, a::text, :größe, :_x1, :id",
            ":id :größe :_x1 :id",
        ),
        (
            r#"select ':a', 'it''s :b', "c:d "" :e", 'h\\', '\d :i', :k"#,
            ":k",
        ),
        (
            "select 1 -- it's :a;\n, /* \" :b; */ :c /**/, /*+ hint */ :d --:e",
            ":c :d",
        ),
        ("select $$ :a; ' $$, $x$ $$ :b $1 $x$, a$b$, a$1, :c", ":c"),
        (
            "select a[1:n], a[i:n], a[f(1):n], a[b[1]:n], a[1 : n], a[:i], array[:x,:y]",
            ":i :x :y",
        ),
        ("select @a := 1, f(a:=:b), 12:30", ":b"),
        (
            "select j ? :a, j ?| :b, j @? :c, j #> :d, j #>> :e, j #- :f",
            ":a :b :c :d :e :f",
        ),
        ("(select 'é’', case when a then 1 end)", ""),
    ] {
        let [statement] = &parsed(text)[..] else {
            panic!("{text}: several statements")
        };
        let names: Vec<&str> = statement
            .name_ranges
            .iter()
            .map(|name| &statement.text[name.clone()])
            .collect();
        assert_eq!(
            (statement.text.as_str(), names.join(" ").as_str()),
            (text, expected)
        );
    }
}

#[test]
fn only_names_with_the_prefix_are_fields_of_the_job() {
    let sources = [
        SqlParameterSource::Payload("job.id".to_owned()),
        SqlParameterSource::Job(SqlJobFieldParameter::JobId),
    ];
    assert_eq!(
        parsed("select :job.id, :hourhand.job_id")[0].sources,
        sources
    );
}

#[test]
fn statements_keep_their_text_and_line_however_the_file_is_saved() {
    let text =
        "-- Closes it.\n\nupdate t\n  set a = 'x;\ny' ;;\n/* b\n*/ delete from t where a = a--b\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));

    for bytes in [
        text.as_bytes().to_vec(),
        format!("{text}; -- the end").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into_bytes(),
    ] {
        let parsed_statements = parsed_as(Postgres, &bytes);
        let found: Vec<_> = parsed_statements
            .iter()
            .map(|statement| (statement.line, statement.text.as_str()))
            .collect();
        assert_eq!(
            found,
            [
                (3, "update t\n  set a = 'x;\ny'"),
                (7, "delete from t where a = a--b")
            ]
        );
    }
}

#[test]
fn a_refusal_has_the_line_and_the_remedy() {
    let names = |count| format!("select {} 1", ":a,".repeat(count));
    assert_eq!(parsed(&names(NAMES_MAX))[0].name_ranges.len(), NAMES_MAX);
    assert_eq!(
        parsed(&"select 1;".repeat(STATEMENTS_MAX)).len(),
        STATEMENTS_MAX
    );

    for (text, expected) in [
        (
            "select\n\n$2",
            "line 3: expected a key of the payload, such as :id",
        ),
        (
            "delete from t where id = ?",
            "such as :id, got a placeholder like ?",
        ),
        ("/**/ Begin; select 1; commit", "line 1: remove BEGIN"),
        ("select 1;\ncommit", "line 2: remove COMMIT"),
        ("\\set a 1", "remove the commands of psql"),
        (
            "```sql\nselect 1\n```",
            "expected a statement such as UPDATE",
        ),
        ("select ‘a’", "plain quotation marks"),
        ("select\u{a0}1", "U+00A0: replace this invisible character"),
        ("select :hourhand.id", "expected one of :hourhand.job_id,"),
        ("select :a.b.c.d.e.f.g.h.i", "at most 8 keys"),
        ("\0asm\x01\0\0\0", "give the file the extension .wasm"),
        (&names(NAMES_MAX + 1), "at most 1000 :names"),
        (
            &"select 1;\n".repeat(STATEMENTS_MAX + 1),
            "line 101: expected at most 100 statements",
        ),
        (
            &" ".repeat(SCRIPT_BYTES_MAX as usize + 1),
            "at most 262144 bytes",
        ),
    ] {
        let error = check_script(text.as_bytes());
        assert!(
            matches!(&error, Err(ModuleLoadError::Refused(message)) if message.contains(expected)),
            "{error:?}"
        );
    }

    let latin = check_script(b"select 1;\n-- f\xfcr")
        .unwrap_err()
        .to_string();
    assert!(latin.starts_with("line 2: expected UTF-8"), "{latin}");
}

#[test]
fn a_file_that_is_visibly_cut_off_is_incomplete() {
    let cut = [
        "",
        " \n",
        "-- a\n;",
        "select 'a",
        "select $x$ a $y$",
        "/* a",
        "-- a\nselect \"a",
        "select 1\0\0",
    ];
    for text in cut.into_iter().chain([
        "delete from t WHERE\n",
        "select f(a, (b)",
        "select 1; select a =",
    ]) {
        let error = check_script(text.as_bytes());
        assert!(
            matches!(error, Err(ModuleLoadError::Incomplete(_))),
            "{text:?}: {error:?}"
        );
    }
}
