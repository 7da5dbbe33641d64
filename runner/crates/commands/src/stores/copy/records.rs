//! Reads and writes tokens, schedules and canaries for a copy. Stores keep them as opaque texts.

use hourhand_core::names::Name;
use hourhand_handlers::canary::{CanariesRecord, CanaryEventType};
use hourhand_handlers::schedule::ScheduleRecord;
use hourhand_store::maintain::copy::{
    CANARY, CHANGED, CopyItem, CopyItemVersion, CopyLedger, CopyPlan, CopyPlanStep, SCHEDULE,
    StoreInventory, TOKEN, VersionedCopyItem, digest,
};
use hourhand_store::{
    AuxiliaryDataStore, Page, ScheduleChange, ScheduleChangeOutcome, StoreError, StoredApiToken,
};
use serde_json::json;

/// Adds tokens, schedules, canaries and releases to an inventory. A type that the store's user may
/// not see, or that this version can't parse, is noted as unread.
pub(super) async fn read(
    store: &dyn AuxiliaryDataStore,
    inventory: &mut StoreInventory,
) -> Result<(), StoreError> {
    for record_type in [TOKEN, SCHEDULE, CANARY] {
        let result = match record_type {
            TOKEN => read_tokens(store, inventory).await,
            CANARY => read_canaries_and_releases(store, inventory).await,
            _ => read_schedules(store, inventory).await,
        };
        match result {
            Err(StoreError::Refused { .. }) => inventory.unread.push(record_type),
            other => other?,
        }
    }
    Ok(())
}

fn json_digest(content: &serde_json::Value) -> u64 {
    digest(&[content.to_string().as_bytes()])
}

async fn read_tokens(
    store: &dyn AuxiliaryDataStore,
    inventory: &mut StoreInventory,
) -> Result<(), StoreError> {
    for StoredApiToken { name, record } in store.tokens().await? {
        let version = CopyItemVersion {
            decided: json_digest(&json!(record)),
            ..CopyItemVersion::default()
        };
        inventory.add(CopyItem::Record(TOKEN, name, record), version);
    }
    Ok(())
}

async fn read_canaries_and_releases(
    store: &dyn AuxiliaryDataStore,
    inventory: &mut StoreInventory,
) -> Result<(), StoreError> {
    let all = CanariesRecord::parse(&store.canaries().await?.record)?;
    for (kind, canary) in &all.kinds {
        let mut single = CanariesRecord::default();
        single.copy_kind_from(kind, &all);

        let started = canary
            .events
            .iter()
            .rfind(|event| event.what == CanaryEventType::Started);
        let started_ms = started.map_or(0, |event| event.at_ms);
        let version = CopyItemVersion {
            decided: json_digest(&json!([canary.versions, canary.state, canary.ramp])),
            // Ordered by the start time, and then by the stage of the ramp.
            progress: started_ms << 8 | canary.step as u64,
            ..CopyItemVersion::default()
        };
        inventory.add(
            CopyItem::Record(CANARY, kind.clone(), single.to_json()),
            version,
        );
    }

    super::releases::add_to_inventory(&all.releases, inventory);
    Ok(())
}

/// Adds all readable schedules, and then returns the error of the first unreadable one.
async fn read_schedules(
    store: &dyn AuxiliaryDataStore,
    inventory: &mut StoreInventory,
) -> Result<(), StoreError> {
    let mut first_error = None;
    for stored in Page::all(|cursor| store.schedules(cursor)).await? {
        let record = match ScheduleRecord::from_stored(&stored) {
            Ok(record) => record,
            Err(error) => {
                first_error.get_or_insert(error);
                continue;
            }
        };
        // A rollback may bring a removed schedule back, and must find its pause.
        if record.is_removed() && !record.paused {
            continue;
        }

        let last_ended_ms = record.last.as_ref().map_or(0, |last| last.ended_ms);
        let version = CopyItemVersion {
            decided: json_digest(&json!([record.schedule, record.paused])),
            progress: record.looked_ms.max(last_ended_ms),
            is_over: record.is_removed(),
            ..CopyItemVersion::default()
        };
        let text = json!(record).to_string();
        inventory.add(CopyItem::Record(SCHEDULE, stored.name, text), version);
    }

    match first_error {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Writes the plan's records of one type to the target, and adds them to the ledger.
pub(super) async fn write(
    to: &dyn AuxiliaryDataStore,
    plan: &mut CopyPlan,
    ledger: &mut Option<CopyLedger<'_>>,
    record_type: &str,
) -> Result<(), StoreError> {
    for step in plan.steps.values_mut() {
        let CopyItem::Record(what, name, _) = step.thing() else {
            continue;
        };
        if *what != record_type {
            continue;
        }

        let is_done = match record_type {
            SCHEDULE if step.takes || (ledger.is_some() && is_target_behind(step)) => {
                write_schedule(to, name, step).await
            }
            TOKEN if step.takes => write_token(to, name, step).await,
            CANARY if step.takes => write_canary(to, name, step).await,
            _ => continue,
        };
        match is_done {
            Ok(true) => step.is_done = true,
            Ok(false) => step.leave_out(CHANGED),
            Err(StoreError::Refused { .. }) => {
                step.leave_out("the target refuses it: see `hourhand doctor`")
            }
            Err(error) => return Err(error),
        }

        if step.is_done
            && let Some(ledger) = ledger
        {
            ledger.add(&[step.entry()]).await?;
        }
    }
    Ok(())
}

/// Whether the target keeps its own schedule, while the source has run later times of it.
fn is_target_behind(step: &CopyPlanStep) -> bool {
    match (&step.source, &step.target) {
        (Some(source), Some(target)) => source.version.progress > target.version.progress,
        _ => false,
    }
}

pub(super) fn record_text(item: &Option<VersionedCopyItem>) -> Option<&str> {
    match &item.as_ref()?.thing {
        CopyItem::Record(.., text) => Some(text),
        _ => None,
    }
}

/// Replaces or revokes the target's token. Returns false after a concurrent change.
async fn write_token(
    to: &dyn AuxiliaryDataStore,
    name: &Name,
    step: &CopyPlanStep,
) -> Result<bool, StoreError> {
    if step.target.is_some() {
        to.revoke_token(name).await?;
    }
    let Some(record) = record_text(&step.source) else {
        return Ok(true);
    };
    to.add_token(&StoredApiToken {
        name: name.clone(),
        record: record.to_owned(),
    })
    .await
}

/// Replaces the target's canary of one kind. Returns false after a concurrent change.
async fn write_canary(
    to: &dyn AuxiliaryDataStore,
    kind: &Name,
    step: &CopyPlanStep,
) -> Result<bool, StoreError> {
    let stored = to.canaries().await?;
    let mut all = CanariesRecord::parse(&stored.record)?;
    let source = CanariesRecord::parse(record_text(&step.source).unwrap_or_default())?;
    all.copy_kind_from(kind, &source);

    let new_version = to.change_canaries(stored.version, &all.to_json()).await?;
    Ok(new_version.is_some())
}

/// Merges a schedule into the target. Returns false after a concurrent change. The schedule's jobs
/// are copied like any others.
async fn write_schedule(
    to: &dyn AuxiliaryDataStore,
    name: &Name,
    step: &CopyPlanStep,
) -> Result<bool, StoreError> {
    // Runners may have changed the record since the inventory, so it is read again.
    let stored = to.schedules_named(std::slice::from_ref(name)).await?.pop();
    let target = stored
        .as_ref()
        .map(ScheduleRecord::from_stored)
        .transpose()?;
    let version = stored.map_or(0, |stored| stored.version);
    let source: Option<ScheduleRecord> =
        record_text(&step.source).and_then(|text| serde_json::from_str(text).ok());

    let (winner, loser) = if step.takes {
        (source, target)
    } else {
        (target, source)
    };
    let change = match winner {
        Some(record) => record.into_copy_change(loser.as_ref(), name, version),
        None => ScheduleChange::new(name.clone(), version, None),
    };
    Ok(to.change_schedules(&[change]).await? == [ScheduleChangeOutcome::Done])
}
