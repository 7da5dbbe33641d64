//! The new name of a renamed kind in a command or a request, where it stands for the alias.
//!
//! Jobs that were enqueued without knowledge of the alias have the new name in the store. They can be reached by their
//! ids. But while there are any, the name is ambiguous for an action on many jobs.

use hourhand_core::aliases::KindAliases;
use hourhand_core::names::{JobId, Name};
use hourhand_store::records::aliases;
use hourhand_store::{QueueSelection, Store};

use super::exit::ActionError;
use super::find::prefer_unfinished;

/// The stored kind or queue that a name stands for: for the job with this id, or else for many jobs.
///
/// # Errors
/// When the name is ambiguous, or the store fails.
pub async fn stored_name(
    store: &dyn Store,
    aliases: &KindAliases,
    name: &Name,
    id: Option<&JobId>,
) -> Result<Name, ActionError> {
    let Some(alias) = aliases.alias_of(name) else {
        return Ok(name.clone());
    };

    if let Some(id) = id {
        let mut views = store.find(Some(alias), id).await?;
        views.extend(store.find(Some(name), id).await?);
        prefer_unfinished(&mut views);
        return Ok(views.first().map_or(alias, |view| &view.job.queue).clone());
    }

    let counts = store.counts_of(QueueSelection::One(name)).await?;
    let own_jobs = counts.queues.first().map_or(0, |queue| {
        queue.scheduled + queue.ready + queue.blocked + queue.running + queue.dead
    });
    if own_jobs > 0 {
        return Err(ActionError::conflict(format!(
            "{name} is the new name of {alias}, but its own queue has unfinished or dead jobs too ({own_jobs}): name \
             {alias} instead, and reach those jobs by their ids or in the dashboard"
        )));
    }
    Ok(alias.clone())
}

/// Like [`stored_name`], for a flag of a command that has not read the aliases.
pub async fn stored_name_of_flag(
    store: &dyn Store,
    name: Option<&Name>,
    id: Option<&JobId>,
) -> Result<Option<Name>, ActionError> {
    let Some(name) = name else {
        return Ok(None);
    };

    let aliases = aliases::read(store).await?;
    stored_name(store, &aliases, name, id).await.map(Some)
}
