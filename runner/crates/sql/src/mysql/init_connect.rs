//! The settings that the server's `init_connect` gives a new session. The reset after each job would drop them.

use std::collections::BTreeMap;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::query_strings;
use crate::SqlDriverError;

/// These differ after any reset.
const VOLATILE_VARIABLES: [&str; 7] = [
    "error_count",
    "pseudo_thread_id",
    "rand_seed1",
    "rand_seed2",
    "statement_id",
    "timestamp",
    "warning_count",
];

/// The assignments that repeat the effect of `init_connect`, each followed by a comma. `conn` must
/// have just logged in, and is reset.
pub(super) async fn assignments(conn: &mut Conn) -> Result<String, SqlDriverError> {
    // A compatible server may lack this variable.
    let init_connect = query_strings(conn, "select @@init_connect")
        .await
        .unwrap_or_default();
    if init_connect.concat().is_empty() {
        return Ok(String::new());
    }

    let after_login = session_variables(conn).await?;
    conn.reset().await?;
    let after_reset = session_variables(conn).await?;

    let mut assignments = String::new();
    for (name, value) in &after_login {
        if after_reset.get(name) == Some(value) || !should_restore(name, value) {
            continue;
        }

        let assignment = format!("{name} = {}", literal(value));
        let result = conn.query_drop(format!("set {assignment}")).await;
        match result.map_err(SqlDriverError::from) {
            Ok(()) => assignments += &format!("{assignment}, "),
            // The variable is read-only.
            Err(SqlDriverError::Failed(_)) => {}
            Err(error) => return Err(error),
        }
    }

    conn.reset().await?;
    Ok(assignments)
}

async fn session_variables(conn: &mut Conn) -> Result<BTreeMap<String, String>, SqlDriverError> {
    let values = query_strings(conn, "show session variables").await?;
    let (rows, _) = values.as_chunks();

    Ok(rows
        .iter()
        .map(|[name, value]| (name.clone(), value.clone()))
        .collect())
}

/// Whether a variable is set again after each reset. Character sets are not: jobs use utf8mb4.
fn should_restore(name: &str, value: &str) -> bool {
    match name {
        "collation_connection" => value.starts_with("utf8mb4"),
        _ => !name.starts_with("character_set_") && !VOLATILE_VARIABLES.contains(&name),
    }
}

fn literal(value: &str) -> String {
    if value.parse::<f64>().is_ok_and(f64::is_finite) {
        return value.to_owned();
    }
    format!("'{}'", value.replace(['\'', '\\'], ""))
}
