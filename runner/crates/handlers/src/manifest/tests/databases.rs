//! `[databases]`, `[allow] sql` and `[ceiling.allow] sql`.

use std::time::Duration;

use hourhand_sql::{DatabaseAccess, DatabaseSettings, DatabaseUrl, UrlSource};
use hourhand_util::secret_source::SecretSource;

use super::*;

const TWO_DATABASES: &str =
    "[databases.shop]\nurl = { env = 'SHOP_URL' }\n[databases.reports]\nurl = 'sqlite:data/r.db'\n";

fn describe_sql_grants(effective: &EffectiveHandlerSettings) -> String {
    let grants = effective
        .grants
        .sql
        .iter()
        .map(|grant| format!("{}={}", grant.name, grant.access));
    grants.collect::<Vec<_>>().join(" ")
}

#[test]
fn databases_have_their_settings_and_defaults() {
    let all = "[databases.all]\nurl = { file = '/run/url' }\nconnections = 3\nreceipts = false\n\
               keep_receipts = '1h'\nidle_timeout = '2s'\ntime_zone = 'server'\n[databases.server]\nurl = 'postgres://shop@db/shop'\n";
    let databases = operator(&format!("{TWO_DATABASES}{all}")).databases;

    let shop = DatabaseSettings::new(
        name("shop"),
        UrlSource::Secret(SecretSource::Variable("SHOP_URL".into())),
    );
    assert_eq!(*databases[&name("shop")], shop);
    assert_eq!(
        databases[&name("reports")].read_url(),
        Ok(DatabaseUrl::Sqlite("/etc/h/data/r.db".into()))
    );
    assert_eq!(
        databases[&name("server")].read_url(),
        DatabaseUrl::parse("postgres://shop@db/shop")
    );

    let all = DatabaseSettings {
        name: name("all"),
        url: UrlSource::Secret(SecretSource::File("/run/url".into())),
        connections: Some(3),
        receipts: false,
        keep_receipts: Duration::from_secs(3_600),
        idle_timeout: Duration::from_secs(2),
        time_zone: Some(hourhand_sql::SessionTimeZone::Server),
        outbox: None,
    };
    assert_eq!(*databases[&name("all")], all);
}

#[test]
fn wrong_databases_are_explained_without_their_password() {
    for (keys, expected) in [
        ("", "h.toml:1: databases.shop: expected url"),
        (
            "url = 'postgres://shop:s3cret@db/shop'",
            "h.toml:2: databases.shop.url: expected a URL without a password",
        ),
        (
            "url = 'postgres://shop@db/shop?password=s3cret'",
            "expected a URL without a password",
        ),
        (
            "url = 'oracle://shop:s3cret@db'",
            "expected a URL that starts with",
        ),
        (
            "url = { env = 'mysql://shop:s3cret@db' }",
            "expected the name of a variable",
        ),
        (
            "url = { file = 'mysql://shop:s3cret@db' }",
            "expected an absolute path",
        ),
        ("url = { env = 'A', file = '/a' }", "got both"),
        ("url = 7", "or a URL in quotes, got a number"),
        (
            "url = 'sqlite:a'\npassword = 's3cret'",
            "unknown key: expected one of connections, idle_timeout,",
        ),
        (
            "url = 'sqlite:a'\nconnections = 0",
            "expected a whole number from 1 to 4096",
        ),
        ("url = 'sqlite:a'\nidle_timeout = '0s'", "expected 1s to 1h"),
    ] {
        let problems = operator_settings(&format!("[databases.shop]\n{keys}"))
            .unwrap_err()
            .0;
        let [problem] = &problems[..] else {
            panic!("{keys}: {problems:?}")
        };
        assert!(
            problem.contains(expected) && !problem.contains("s3cret"),
            "{keys}: {problem}"
        );
    }
}

#[test]
fn invalid_sql_grants_are_rejected_with_a_reason() {
    for (keys, expected) in [
        (
            "sql = ['shop']",
            "m.toml:2: allow.sql: expected a table such as",
        ),
        (
            "sql = { shop = true }",
            "allow.sql.shop: expected \"read\", \"write\" or \"autocommit\", got true",
        ),
        ("sql = { shop = 'all' }", "got another text"),
        (
            "sql = { 'a b' = 'read' }",
            "expected the name of a database",
        ),
        (
            "sql = { a = 'write', b = 'write' }",
            "at most one database, got it for a and b",
        ),
        (
            "sql = { a = 'write' }\nstate = true",
            "expected \"write\" or allow.state, got both: a conflict",
        ),
    ] {
        let problems = parse_errors(&format!("[allow]\n{keys}"));
        assert!(
            problems.len() == 1 && problems[0].contains(expected),
            "{keys}: {problems:?}"
        );
    }

    parse_valid("[allow]\nsql = { a = 'autocommit', b = 'read' }\nstate = true");
    parse_valid("[allow]\nsql = { a = 'write', b = 'autocommit' }\nstate = false");
}

#[test]
fn operator_limits_keep_downgrade_or_remove_sql_access() {
    for (asked, ceiling, expected) in [
        ("write", "", "shop=write"),
        ("write", "sql = { shop = 'write' }", "shop=write"),
        ("write", "sql = { shop = 'autocommit' }", "shop=read"),
        ("write", "sql = { shop = 'read' }", "shop=read"),
        ("autocommit", "sql = { shop = 'write' }", "shop=autocommit"),
        ("autocommit", "sql = { shop = 'read' }", "shop=read"),
        ("read", "sql = { shop = 'write' }", "shop=read"),
        ("read", "sql = { reports = 'write' }", ""),
        ("read", "sql = {}", ""),
    ] {
        let operator = operator(&format!("{TWO_DATABASES}[ceiling.allow]\n{ceiling}"));
        let effective = effective_for(&format!("allow.sql.shop = '{asked}'"), &operator);
        assert_eq!(
            describe_sql_grants(&effective),
            expected,
            "{asked} under {ceiling}"
        );
        assert_eq!(
            effective.notes.len(),
            usize::from(!expected.ends_with(asked)),
            "{:?}",
            effective.notes
        );
    }
}

#[test]
fn only_a_runner_needs_the_database_and_gets_its_settings() {
    let operator = operator(TWO_DATABASES);
    let manifest = "allow.sql = { shop = 'write', reports = 'read' }";
    let runner = effective_for(manifest, &operator);
    assert_eq!(describe_sql_grants(&runner), "reports=read shop=write");
    assert!(
        runner
            .grants
            .sql
            .iter()
            .all(|grant| grant.settings.as_ref() == operator.databases.get(&grant.name))
    );

    let manifest = "allow.sql = { shop = 'write', typo = 'read' }";
    let problem = effective_settings(&name("k"), None, Some(&parse_valid(manifest)), &operator)
        .unwrap_err()
        .to_string();
    assert!(
        problem.starts_with("m.toml:1: allow.sql: ")
            && problem.ends_with("(reports, shop), got typo"),
        "{problem}"
    );

    let replay = effective_for(
        manifest,
        &RuntimeOperatorSettings {
            uses_placeholders: true,
            ..operator.clone()
        },
    );
    let test = effective_for(
        manifest,
        &RuntimeOperatorSettings {
            is_offline: true,
            ..operator
        },
    );

    assert_eq!(
        test.notes,
        ["m.toml: allow.sql: a runner needs [databases.typo] in hourhand.toml"]
    );
    for effective in [replay, test] {
        assert_eq!(describe_sql_grants(&effective), "shop=write typo=read");
        assert!(
            effective
                .grants
                .sql
                .iter()
                .all(|grant| grant.settings.is_none())
        );
    }
}

#[test]
fn code_lowers_its_access_and_never_raises_it() {
    use DatabaseAccess::{Autocommit, Read, Write};

    let manifest = parse_valid("allow.sql = { shop = 'write', reports = 'read' }");
    for (wanted, granted) in [
        (Write, "reports=read shop=write"),
        (Autocommit, "reports=read shop=autocommit"),
        (Read, "reports=read shop=read"),
    ] {
        let module = module_metadata(RequestedGrants {
            sql: Some(wanted),
            ..RequestedGrants::default()
        });
        let effective = effective_settings(
            &name("k"),
            Some(&module),
            Some(&manifest),
            &operator(TWO_DATABASES),
        );

        assert_eq!(describe_sql_grants(&effective.unwrap()), granted);
    }
}

#[test]
fn code_that_wants_a_transaction_never_gets_autocommit() {
    let manifest = parse_valid("allow.sql = { shop = 'autocommit' }");
    let module = module_metadata(RequestedGrants {
        sql: Some(DatabaseAccess::Write),
        ..RequestedGrants::default()
    });

    let effective = effective_settings(
        &name("k"),
        Some(&module),
        Some(&manifest),
        &operator(TWO_DATABASES),
    );

    assert_eq!(describe_sql_grants(&effective.unwrap()), "shop=read");
}
