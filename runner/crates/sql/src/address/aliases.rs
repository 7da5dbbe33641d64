//! The parameters of other clients' URLs.

/// Parameters that tune another client's pool, cache or sockets, or label its URL. None changes what a statement does.
const IGNORED_PARAMETERS: &str = "connection_limit pool_timeout socket_timeout statement_cache_size max_connection_lifetime \
    max_idle_connection_lifetime serverVersion pool min_connections max_connections checkout_timeout idle_timeout \
    reaping_frequency prepared_statements advisory_locks reconnect read_timeout write_timeout supa \
    prepared_statement_cache_size keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout \
    fallback_application_name sslcompression prepareThreshold timeout min_messages \
    check_same_thread binary_prefix allowPublicKeyRetrieval useUnicode connectTimeout socketTimeout reWriteBatchedInserts \
    rewriteBatchedStatements";

/// The name and value that a parameter has here. `None` if it changes nothing, or asks for what the drivers always do.
pub(super) fn canonical_parameter<'a>(name: &'a str, value: &'a str) -> Option<(&'a str, &'a str)> {
    if IGNORED_PARAMETERS.split(' ').any(|ignored| ignored == name) {
        return None;
    }

    let normalized_value = value.to_ascii_lowercase().replace([' ', '"'], "");
    Some(match (name, normalized_value.as_str()) {
        (
            "encoding" | "charset" | "client_encoding" | "characterEncoding",
            "utf8" | "utf-8" | "utf8mb3" | "utf8mb4" | "unicode",
        )
        | ("gssencmode", "disable" | "prefer")
        | ("load_balance_hosts", "disable")
        | ("ssl_disabled", "false")
        | ("stringtype", "unspecified")
        | ("sslsni", "1") => return None,
        ("ssl", "true" | "{rejectunauthorized:true}")
        | ("sslaccept", "strict")
        | ("ssl_verify_identity" | "ssl_check_hostname" | "ssl_verify_cert" | "useSSL", "true") => {
            ("sslmode", "verify-full")
        }
        ("ssl", "{rejectunauthorized:false}") | ("sslaccept", "accept_invalid_certs") => {
            ("sslmode", "require")
        }
        ("ssl" | "useSSL", "false") | ("ssl_disabled", "true") => ("sslmode", "disable"),
        ("ssl" | "ssl-mode" | "ssl_mode" | "sslMode", _) => ("sslmode", value),
        ("ssl-ca" | "ssl_ca" | "sslca", _) => ("sslrootcert", value),
        ("ssl-cert" | "ssl_cert", _) => ("sslcert", value),
        ("ssl-key" | "ssl_key", _) => ("sslkey", value),
        ("unix_socket", _) => ("socket", value),
        ("schema_search_path" | "currentSchema", _) => ("search_path", value),
        ("ApplicationName", _) => ("application_name", value),
        _ => (name, value),
    })
}

/// Whether a parameter turns TLS or its checks on or off, beside `sslmode`.
pub(super) fn is_tls_switch(name: &str) -> bool {
    [
        "useSSL",
        "ssl_disabled",
        "ssl_verify_identity",
        "ssl_check_hostname",
        "ssl_verify_cert",
    ]
    .contains(&name)
}
