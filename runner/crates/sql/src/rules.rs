//! The refusals that real attempts share with tests on recorded answers.

pub(crate) const INCOMPLETE_ROLLBACK: &str = "its writes to a table without transactions, such as MyISAM, were not rolled back: \
    convert the table to InnoDB, and check its rows before you retry the job";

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
