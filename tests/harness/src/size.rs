//! How large a test is: small in `make test`, and at full size in `make full`, which sets `HOURHAND_TEST_FULL`.

/// The first value, or at full size the second.
pub fn small_or_full<T>(small: T, full: T) -> T {
    if std::env::var_os("HOURHAND_TEST_FULL").is_some() {
        full
    } else {
        small
    }
}

/// The number in this environment variable, or else the default.
pub fn number_from_env(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).unwrap_or_default();
    text.parse().unwrap_or(default)
}
