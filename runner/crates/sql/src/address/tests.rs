use super::*;

fn server(url: &str) -> ServerConnectOptions {
    match DatabaseUrl::parse(url).unwrap() {
        DatabaseUrl::Postgres(server) | DatabaseUrl::Mysql(server) => server,
        DatabaseUrl::Sqlite(_) => panic!("{url} is a file"),
    }
}

#[test]
fn urls_of_providers_and_frameworks_are_read() {
    for (url, shown) in [
        (
            "postgres://u:secret@db.example:6543/shop\n",
            "postgres://u@db.example:6543/shop",
        ),
        (
            "postgresql://u.x:secret@h/d?sslmode=require&channel_binding=require",
            "postgres://u.x@h:5432/d",
        ),
        (
            "postgresql://u:secret@[::1]:7/d?schema=public&pgbouncer=true",
            "postgres://u@[::1]:7/d",
        ),
        (
            "postgres://u:secret@/d?host=/run/pg&port=7",
            "postgres://u@/d?socket=/run/pg/.s.PGSQL.7",
        ),
        (
            "postgres://u:secret@%2Frun%2Fpg/d",
            "postgres://u@/d?socket=/run/pg/.s.PGSQL.5432",
        ),
        (
            "postgres://h?user=u&password=secret&dbname=d",
            "postgres://u@h:5432/d",
        ),
        (
            "mysql2://u:secret@h/d?reconnect=true&encoding=utf8mb4",
            "mysql://u@h:3306/d",
        ),
        (
            "mariadb://u:secret@localhost/d?socket=/run/my.sock",
            "mysql://u@/d?socket=/run/my.sock",
        ),
        (
            "postgresql://u:secret@h/d?serverVersion=16&charset=utf8&connection_limit=5",
            "postgres://u@h:5432/d",
        ),
        (
            "postgresql+psycopg2://u@/d?host=a:1&host=b",
            "postgres://u@a:1,b:5432/d",
        ),
        ("postgresql://u@/d?host=a&host=b", "postgres://u@b:5432/d"),
        (
            "postgresql://u@/d?host=a,b&port=7",
            "postgres://u@a:7,b:7/d",
        ),
        (
            "postgres://u@a:1,[::1]/d?target_session_attrs=primary",
            "postgres://u@a:1,[::1]:5432/d",
        ),
        (
            "jdbc:postgresql://h/d?user=u&password=secret&currentSchema=a,b",
            "postgres://u@h:5432/d",
        ),
        (
            r#"mysql+pymysql://u@h/d?ssl={"rejectUnauthorized":true}"#,
            "mysql://u@h:3306/d",
        ),
        ("file:./dev.db?connection_limit=1", "sqlite:./dev.db"),
        ("sqlite+aiosqlite:///app.db", "sqlite:app.db"),
        ("sqlite:shop.db", "sqlite:shop.db"),
        ("sqlite:///var/shop.db", "sqlite:/var/shop.db"),
    ] {
        let address = DatabaseUrl::parse(url).unwrap();
        assert_eq!(address.to_string(), shown);
        assert_eq!(address.has_password(), url.contains("secret"), "{url}");
        assert!(!format!("{address:?}").contains("secret"), "{url}");
    }
}

#[test]
fn a_password_is_percent_decoded_and_an_empty_one_is_absent() {
    assert_eq!(
        server("mysql://u:a%2F%c3%a9+:@#b@h").password.unwrap().0,
        "a/é+:@#b"
    );
    assert!(!DatabaseUrl::parse("mysql://u:@h").unwrap().has_password());
}

#[test]
fn sslmode_has_the_meanings_of_libpq_and_a_safe_default() {
    for (rest, mode) in [
        ("db.example", SslMode::VerifyFull),
        ("10.0.0.1", SslMode::VerifyFull),
        ("localhost?host=db.example", SslMode::VerifyFull),
        ("localhost", SslMode::Prefer),
        ("127.0.0.2", SslMode::Prefer),
        ("[::1]", SslMode::Prefer),
        ("localhost?sslrootcert=system", SslMode::VerifyFull),
        ("h?sslmode=require", SslMode::Require),
        ("h?sslmode=require&sslrootcert=ca.pem", SslMode::VerifyCa),
        ("h?ssl-mode=VERIFY_IDENTITY", SslMode::VerifyFull),
        ("h?ssl-mode=DISABLED", SslMode::Disable),
        ("h?socket=/run/s&sslmode=require", SslMode::Disable),
    ] {
        assert_eq!(
            server(&format!("mysql://u@{rest}")).tls.mode,
            mode,
            "{rest}"
        );
    }
}

#[test]
fn errors_name_the_remedy_and_never_the_password() {
    for (url, expected) in [
        ("secret", "starts with postgres://"),
        ("host=h password=secret:", "starts with postgres://"),
        ("postgres://u:secret", "a port from"),
        ("postgres://u:1/secret@h/d", "/ as %2F"),
        ("postgres://u:1?secret@h/d", "? as %3F"),
        ("postgres://u:secret%@h/d", "% as %25"),
        ("postgres://u:secret%00@h/d", "zero bytes"),
        ("postgres://u:secret%aé@h/d", "hexadecimal"),
        (
            "postgres://u@h?password=a&secret",
            "after the password is not supported",
        ),
        (
            "postgres://u:secret@h?service=a",
            "parameter service is not supported",
        ),
        (
            "mysql://u:secret@h?schema=s",
            "parameter schema is not supported",
        ),
        ("mysql://u@a,b/d", "one host"),
        ("postgres://u@/d?host=a,b,c&port=1,2", "one for each host"),
        (
            "mysql://u@h?sslMode=VERIFY_IDENTITY&useSSL=false",
            "one mode of TLS",
        ),
        ("mysql://u@h?timezone=Z", "set time_zone"),
        (
            "mysql://u@h?charset=latin1",
            "parameter charset is not supported",
        ),
        ("file:a.db?mode=ro", "parameter mode is not supported"),
        ("postgres://u@h?sslmode=secret", "verify-full"),
        ("postgres://u@h?sslmode=verify-ca", "add sslrootcert"),
        (
            "postgres://u@h?sslmode=require&sslrootcert=system",
            "needs sslmode=verify-full",
        ),
        ("postgres://u@h?sslkey=a.key", "belongs in sslrootcert"),
        ("sqlite::memory:", "path of a file"),
    ] {
        let error = DatabaseUrl::parse(url).unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{url}: {error}"
        );
    }
}
