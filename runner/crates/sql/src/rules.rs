//! The limit and the refusals that real attempts share with tests on recorded answers.

/// The most statements of one attempt.
pub const STATEMENTS_MAX: u32 = 1_000;

/// The message for a statement beyond [`STATEMENTS_MAX`].
pub fn too_many_statements() -> String {
    format!(
        "an attempt may send at most {STATEMENTS_MAX} statements: let one statement change many rows, or enqueue a \
         job for the rest"
    )
}

/// The message for a statement in a transaction in which an earlier one has failed with `error`.
pub fn statement_after_failure(error: &str) -> String {
    format!(
        "an earlier statement has failed: {error}: return that error, or roll back to a savepoint"
    )
}

/// The message for the commit of a transaction in which a statement has failed with `error`.
pub fn commit_after_failure(error: &str) -> String {
    format!(
        "nothing was written, because a statement failed and the handler went on: {error}: return the error, or roll \
         back to a savepoint"
    )
}
