//! Reads and writes tokens, schedules and canaries for a copy. Stores keep them as texts that they don't understand.

use hourhand_core::names::Name;
use hourhand_handlers::canary::{Canaries, What};
use hourhand_handlers::schedule::Record;
use hourhand_store::maintain::copy::{
    CANARY, CHANGED, Ledger, Plan, SCHEDULE, Seen, Step, Survey, TOKEN, Thing, Version, digest,
};
use hourhand_store::{
    Page, Records, ScheduleChange, ScheduleChanged, StoreError, StoredSchedule, StoredToken,
};
use serde_json::json;

/// Adds them to a survey. Those that the store's user may not see, or this version can't read, are noted as unread.
pub(super) async fn read(store: &dyn Records, survey: &mut Survey) -> Result<(), StoreError> {
    for what in [TOKEN, SCHEDULE, CANARY] {
        match read_all(store, what, survey).await {
            Err(StoreError::Refused(_)) => survey.unread.push(what),
            other => other?,
        }
    }
    Ok(())
}

async fn read_all(
    store: &dyn Records,
    what: &'static str,
    survey: &mut Survey,
) -> Result<(), StoreError> {
    let mut add =
        |name: Name, text: String, decided: serde_json::Value, progress: u64, is_over: bool| {
            let decided = digest(&[decided.to_string().as_bytes()]);
            let version = Version {
                decided,
                progress,
                is_over,
                ..Version::default()
            };
            survey.add(Thing::Record(what, name, text), version);
        };
    if what == TOKEN {
        for StoredToken { name, record } in store.tokens().await? {
            add(name, record.clone(), json!(record), 0, false);
        }
    } else if what == CANARY {
        let all = Canaries::read(&store.canaries().await?.record)?;
        for (kind, canary) in &all.kinds {
            let mut own = Canaries::default();
            own.take(kind, &all);
            let started = canary
                .events
                .iter()
                .rfind(|event| event.what == What::Started);
            add(
                kind.clone(),
                own.record(),
                json!([canary.versions, canary.state, canary.ramp]),
                started.map_or(0, |event| event.at_ms) << 8 | canary.step as u64,
                false,
            );
        }
        super::releases::add(&all.releases, survey);
    } else {
        let mut read = Ok(());
        for stored in Page::all(|cursor| store.schedules(cursor)).await? {
            let (name, record) = match Record::read(&stored) {
                // A rollback may bring a removed schedule back, and must find its pause.
                Ok(record) if record.paused || !record.is_removed() => (stored.name, record),
                other => {
                    read = read.and(other.map(drop));
                    continue;
                }
            };
            let progress = record
                .looked_ms
                .max(record.last.as_ref().map_or(0, |last| last.ended_ms));
            let decided = json!([record.schedule, record.paused]);
            add(
                name,
                json!(record).to_string(),
                decided,
                progress,
                record.is_removed(),
            );
        }
        return read;
    }
    Ok(())
}

/// Writes what the plan says of one sort.
pub(super) async fn write(
    to: &dyn Records,
    plan: &mut Plan,
    ledger: &mut Option<Ledger<'_>>,
    sort: &str,
) -> Result<(), StoreError> {
    for step in plan.steps.values_mut() {
        let Thing::Record(what, name, _) = step.thing() else {
            continue;
        };
        let is_done = match *what {
            _ if *what != sort => continue,
            SCHEDULE if step.takes || ledger.is_some() && is_behind(step) => {
                write_schedule(to, name, step).await
            }
            TOKEN if step.takes => write_token(to, name, step).await,
            CANARY if step.takes => write_canary(to, name, step).await,
            _ => continue,
        };
        match is_done {
            Ok(true) => step.is_done = true,
            Ok(false) => step.leave_out(CHANGED),
            Err(StoreError::Refused(_)) => {
                step.leave_out("the target refuses it: see `hourhand doctor`")
            }
            Err(error) => return Err(error),
        }
        if let Some(ledger) = ledger.as_mut().filter(|_| step.is_done) {
            ledger.add(&[step.entry()]).await?;
        }
    }
    Ok(())
}

/// Whether the target keeps its own schedule, while the source has run later times of it.
fn is_behind(step: &Step) -> bool {
    step.source
        .as_ref()
        .zip(step.target.as_ref())
        .is_some_and(|(a, b)| a.version.progress > b.version.progress)
}

pub(super) fn text_of(seen: &Option<Seen>) -> Option<&str> {
    match &seen.as_ref()?.thing {
        Thing::Record(.., text) => Some(text),
        _ => None,
    }
}

async fn write_token(to: &dyn Records, name: &Name, step: &Step) -> Result<bool, StoreError> {
    if step.target.is_some() {
        to.revoke_token(name).await?;
    }
    let Some(record) = text_of(&step.source) else {
        return Ok(true);
    };
    to.add_token(&StoredToken {
        name: name.clone(),
        record: record.to_owned(),
    })
    .await
}

async fn write_canary(to: &dyn Records, kind: &Name, step: &Step) -> Result<bool, StoreError> {
    let stored = to.canaries().await?;
    let mut all = Canaries::read(&stored.record)?;
    all.take(
        kind,
        &Canaries::read(text_of(&step.source).unwrap_or_default())?,
    );
    Ok(to
        .change_canaries(stored.version, &all.record())
        .await?
        .is_some())
}

/// Its jobs are copied like any others. Runners may have changed its record since the survey, so that is read again.
async fn write_schedule(to: &dyn Records, name: &Name, step: &Step) -> Result<bool, StoreError> {
    let stored: Option<StoredSchedule> =
        to.schedules_named(std::slice::from_ref(name)).await?.pop();
    let (own, version) = (
        stored.as_ref().map(Record::read).transpose()?,
        stored.map_or(0, |stored| stored.version),
    );
    let source: Option<Record> =
        text_of(&step.source).and_then(|text| serde_json::from_str(text).ok());
    let (winner, other) = if step.takes {
        (source, own)
    } else {
        (own, source)
    };
    let change = match winner {
        Some(record) => record.copied(other.as_ref(), name, version),
        None => ScheduleChange::new(name.clone(), version, None),
    };
    Ok(to.change_schedules(&[change]).await? == [ScheduleChanged::Done])
}
