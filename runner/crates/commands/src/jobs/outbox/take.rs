//! `outbox take`: makes the store of the settings the owner of an outbox table.

use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::StoreSettings;
use hourhand_core::names::Name;
use hourhand_engine::{OutboxDrainError, outbox_ownership};
use hourhand_sql::outbox::OutboxTable;
use serde::Serialize;

use super::explain_error;
use crate::context::CommandContext;
use crate::print::output::{escape_line, print_note};

/// A runner's turn takes milliseconds, unless the runner is frozen.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize)]
struct OutboxTakenOut<'a> {
    database: &'a Name,
    owner: &'a str,
    previous_owner: Option<&'a str>,
    resends_rows: bool,
}

pub(super) async fn run(
    context: &mut CommandContext,
    table: &OutboxTable,
) -> Result<(), ActionError> {
    let database = &table.settings().name;
    let store = context.open_store()?;
    let settings = StoreSettings::resolve(&context.layers)?;
    let owner = outbox_ownership::owner_address(&*store, &settings, &context.machine.host);

    let taking = outbox_ownership::take_over(table, &*store, &owner);
    let takeover = match tokio::time::timeout(TIMEOUT, taking).await {
        Ok(Ok(takeover)) => takeover,
        Ok(Err(OutboxDrainError::Database(error))) => {
            return explain_error(table, Err(error)).await;
        }
        Ok(Err(OutboxDrainError::Store(error))) => return Err(error.into()),
        Ok(Err(error)) => return Err(ActionError::failed(error.to_string())),
        Err(_) => {
            return Err(ActionError {
                code: ExitCode::Unavailable,
                message: format!(
                    "database {database}: a runner keeps the outbox table locked: stop it, and try again"
                ),
            });
        }
    };

    let answer = OutboxTakenOut {
        database,
        owner: &owner,
        previous_owner: takeover.previous_owner.as_deref(),
        resends_rows: takeover.resends_rows,
    };
    let text = format!(
        "the outbox table of {database} belongs to {}",
        escape_line(&owner)
    );
    context.out.json_or_text(&answer, &text);

    if takeover.resends_rows {
        print_note(
            "its runners will make jobs of the sent rows that the table still has, and this store doesn't",
        );
    }
    Ok(())
}
