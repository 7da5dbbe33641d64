//! Closes the source of a copy to runners, and opens it again.

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_store::maintain::copy::moved;
use hourhand_store::{Store, StoreError};
use serde::Serialize;

use crate::context::CommandContext;
use crate::print::output::{escape_line, print_note};

#[derive(Serialize)]
struct StoreReopenedOut {
    /// False if the store was open already.
    reopened: bool,
}

pub(super) async fn close_source(from: &dyn Store, to: &dyn Store) -> Result<(), StoreError> {
    match moved::mark(from, &to.address()).await {
        Ok(()) => print_note(
            "runners refuse the source from now on. If this copy is only a rehearsal or a backup, run `hourhand store \
             reopen` on the source afterwards",
        ),
        // A copy is often the only way to save the jobs of such a store.
        Err(
            error
            @ (StoreError::Refused { .. } | StoreError::Full(_) | StoreError::NotReady { .. }),
        ) => {
            print_note(&format!(
                "warning: the source rejects writes, so nothing keeps runners off it. Don't start any there: {}",
                escape_line(&error.to_string())
            ));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Opens the target if its jobs had moved to the source, and have now come back.
pub(super) async fn reopen_if_moved_back(
    from: &dyn Store,
    to: &dyn Store,
) -> Result<(), StoreError> {
    if moved::moved_to(to).await? == Some(from.address()) {
        moved::unmark(to).await?;
    }
    warn_if_moved(to).await;
    Ok(())
}

/// Warns that a command works on a store whose jobs have moved. Returns whether it is such a store.
pub(crate) async fn warn_if_moved(store: &dyn Store) -> bool {
    // The command's own calls report a store that fails.
    let Ok(Some(target)) = moved::moved_to(store).await else {
        return false;
    };

    let explanation = moved::explanation(&store.address(), &target);
    print_note(&format!("warning: {}", escape_line(&explanation)));
    true
}

/// Runs `store reopen`.
pub(super) async fn reopen(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let target = moved::moved_to(&*store).await?;

    let address = store.address();
    let text = match &target {
        None => format!("{address} is open already"),
        Some(target) => {
            moved::unmark(&*store).await?;
            format!(
                "{address} is open again. Start no runner on {}, which has the same jobs",
                escape_line(target)
            )
        }
    };

    let answer = StoreReopenedOut {
        reopened: target.is_some(),
    };
    context.out.json_or_text(&answer, &text);
    Ok(ExitCode::Done)
}
