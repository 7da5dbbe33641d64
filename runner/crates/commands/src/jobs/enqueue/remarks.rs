//! Notes on stderr about enqueued jobs.

use hourhand_admin::json::job_out::EnqueuedOut;
use hourhand_client::AcceptedJob;
use hourhand_core::job::{JobState, NewJob};
use hourhand_core::names::Name;
use hourhand_fleet::liveness;
use hourhand_store::checks::lasting_record;
use hourhand_store::{
    EnqueueDisposition, EnqueueReply, JobIdReservationStore, NamespaceCounts, QueueSelection, Store,
};
use hourhand_util::units::rfc3339;

use crate::print::output::{escape_line, print_note};
use crate::stores::copy::moving::warn_if_moved;

/// Explains why a finished job with the same id kept a job from being enqueued, and how to run it again.
pub(super) async fn id_taken_text(
    store: &dyn JobIdReservationStore,
    queue: &Name,
    answer: &EnqueueReply,
) -> String {
    let EnqueueReply { id, state, .. } = answer;
    // An error here only makes the note shorter.
    let reservations = store.kept_ids(Some(queue), id).await.unwrap_or_default();
    let kept = reservations.into_iter().next();

    let until = kept
        .as_ref()
        .map(|kept| format!(" until {}", rfc3339(kept.until_ms)))
        .unwrap_or_default();
    let retry_hint = match kept {
        Some(kept) if kept.has_record && *state == JobState::Dead => {
            format!(
                "; hourhand job retry {id} runs it again, and job edit --retry with another payload"
            )
        }
        Some(kept) if kept.has_record && *state == JobState::Completed => {
            format!("; hourhand job retry {id} --again repeats it")
        }
        Some(kept) if kept.has_record => format!("; hourhand job retry {id} runs it again"),
        _ => String::new(),
    };

    // `ID~NUMBER` names one job forever, and no new job can have it.
    let remedy = match lasting_record(id) {
        Some(_) => "another id",
        None => "--on-conflict replace",
    };
    format!(
        "nothing was enqueued: {id} is {state}, and its id is taken{until}\n{remedy} enqueues a new job{retry_hint}"
    )
}

/// Describes the result of enqueuing the batch's last job (`--then`).
pub(super) fn last_job_text(last: &AcceptedJob) -> String {
    let EnqueuedOut { id, result, .. } = last.into();
    match last {
        AcceptedJob::Stored(kept)
            if kept.disposition == EnqueueDisposition::Kept && kept.state.is_finished() =>
        {
            format!(
                "last job {:?}: kept. It is {} already, and does not run again",
                id, kept.state
            )
        }
        _ => format!("last job {id:?}: {result}"),
    }
}

/// The warning for a job that names another batch than `--batch`.
pub(super) fn other_batch_warning(job: &NewJob, name: &str) -> Option<String> {
    let own = job.batch().filter(|own| *own != name)?;
    Some(format!(
        "warning: a job names the batch {own:?}, but --batch puts every job into {name:?}"
    ))
}

/// Warns of kinds, and queues where they are given, that no live runner serves. Errors of the store are ignored.
pub(crate) async fn warn_unserved(
    store: &dyn Store,
    lanes: impl IntoIterator<Item = (&Name, Option<&Name>)>,
) {
    let Ok(sessions) = store.sessions().await else {
        return;
    };
    if sessions.is_empty() && warn_if_moved(store).await {
        return;
    }
    if sessions.is_empty() {
        // Often the runner works in another directory, and so on another store.
        print_note(&format!(
            "warning: no runner uses the store {}: jobs wait until one does. If your runner uses another store, name that \
             one with --store",
            escape_line(&store.address())
        ));
        return;
    }

    let Ok(NamespaceCounts { now_ms, .. }) = store.counts_of(QueueSelection::None).await else {
        return;
    };
    for (kind, queue) in lanes {
        if !liveness::is_served(kind, &sessions, now_ms) {
            print_note(&format!(
                "warning: no live runner serves kind {kind}: its jobs wait until one does"
            ));
        } else if let Some(queue) = queue
            && !liveness::is_lane_served(kind, queue, &sessions, now_ms)
        {
            print_note(&format!(
                "warning: no live runner takes jobs of queue {queue}: they wait until one does"
            ));
        }
    }
}
