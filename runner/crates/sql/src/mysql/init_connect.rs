//! The settings that the server's `init_connect` gives a new session. The reset after each job would drop them.

use std::collections::BTreeMap;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::strings;
use crate::Error;

/// These differ after any reset.
const VOLATILE: [&str; 7] = [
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
pub(super) async fn assignments(conn: &mut Conn) -> Result<String, Error> {
    // A compatible server may lack this variable.
    let init_connect = strings(conn, "select @@init_connect")
        .await
        .unwrap_or_default();
    if init_connect.concat().is_empty() {
        return Ok(String::new());
    }

    let after_login = variables(conn).await?;
    conn.reset().await?;
    let after_reset = variables(conn).await?;

    let mut assignments = String::new();
    for (name, value) in &after_login {
        if after_reset.get(name) == Some(value) || !is_repeated(name, value) {
            continue;
        }

        let assignment = format!("{name} = {}", literal(value));
        let result = conn.query_drop(format!("set {assignment}")).await;
        match result.map_err(Error::from) {
            Ok(()) => assignments += &format!("{assignment}, "),
            // The variable is read-only.
            Err(Error::Failed(_)) => {}
            Err(error) => return Err(error),
        }
    }

    conn.reset().await?;
    Ok(assignments)
}

async fn variables(conn: &mut Conn) -> Result<BTreeMap<String, String>, Error> {
    let values = strings(conn, "show session variables").await?;
    let (rows, _) = values.as_chunks();

    Ok(rows
        .iter()
        .map(|[name, value]| (name.clone(), value.clone()))
        .collect())
}

/// Whether a variable is set again after each reset. Character sets are not: jobs use utf8mb4.
fn is_repeated(name: &str, value: &str) -> bool {
    match name {
        "collation_connection" => value.starts_with("utf8mb4"),
        _ => !name.starts_with("character_set_") && !VOLATILE.contains(&name),
    }
}

fn literal(value: &str) -> String {
    if value.parse::<f64>().is_ok_and(f64::is_finite) {
        return value.to_owned();
    }
    format!("'{}'", value.replace(['\'', '\\'], ""))
}
