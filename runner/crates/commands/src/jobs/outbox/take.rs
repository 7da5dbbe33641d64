//! `outbox take`: makes the store of the settings the owner of an outbox table.

use std::time::Duration;

use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::StoreSettings;
use hourhand_core::names::Name;
use hourhand_engine::OutboxDrainError;
use hourhand_engine::outbox_ownership::{self, OutboxTakeover};
use hourhand_sql::outbox::OutboxTable;
use serde::Serialize;

use super::explain_error;
use crate::context::CommandContext;
use crate::print::output::escape_line;

/// A runner's turn takes milliseconds, unless the runner is frozen.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize)]
struct OutboxTakenOut<'a> {
    database: &'a Name,
    owner: Option<String>,
    previous_owner: Option<String>,
    resent: u64,
}

pub(super) async fn run(
    context: &mut CommandContext,
    table: &OutboxTable,
    may_resend: bool,
) -> Result<(), ActionError> {
    let database = &table.settings().name;
    let store = context.open_store()?;
    let settings = StoreSettings::resolve(&context.layers)?;
    let place = outbox_ownership::EmbeddedStorePlace::of(&settings, &context.machine.host);

    let taking = outbox_ownership::take_over(table, &*store, place.as_ref(), may_resend);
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

    let OutboxTakeover::Done {
        owner,
        previous_owner,
        resent,
    } = takeover
    else {
        return Err(ActionError {
            code: ExitCode::Conflict,
            message: format!(
                "the outbox table of {database} has sent rows that this store doesn't have, so their jobs would run again. \
                 Bring them here with `hourhand store copy`, or wait until the old runners have deleted the rows. If the old \
                 store is lost, add --resend"
            ),
        });
    };

    if owner.is_some() {
        actions::report(format!("outbox table of database {database} taken"));
    }

    let text = match &owner {
        Some(owner) => format!(
            "the outbox table of {database} belongs to {}; rows to send again: {resent}",
            escape_line(&owner.to_string())
        ),
        None => format!(
            "the outbox table of {database} has no owner, because it is empty: the first store that gets a row will own it"
        ),
    };
    let answer = OutboxTakenOut {
        database,
        owner: owner.map(|owner| owner.to_string()),
        previous_owner: previous_owner.map(|owner| owner.to_string()),
        resent,
    };
    context.out.json_or_text(&answer, &text);
    Ok(())
}
