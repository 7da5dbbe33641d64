//! The sizes of long tests: small in `make test`, full in `make scale`.

/// `full` if `HOURHAND_TEST_FULL` is set, else `small`.
pub(crate) fn sized<T>(small: T, full: T) -> T {
    if std::env::var_os("HOURHAND_TEST_FULL").is_some() { full } else { small }
}
