//! Measures the room that the log and the journal of an attempt take in the store.

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::effects::JOURNAL_BYTES_MAX;
use hourhand_core::job::Due;
use hourhand_store::{
    ClaimRequest, ClaimedJob, JournalWrite, Lane, LaneClaim, LogWrite, SessionId,
};

use crate::bench::Bench;
use crate::bench::figures::Figures;

/// The number of jobs. Large sizes reduce it to `BYTES` in total.
const JOBS: usize = 4_000;
const BYTES: usize = 32 << 20;
/// Jobs of one claim.
const STEP: usize = 100;

/// A number from 0 to 100 that is unrelated to the order of jobs. Real jobs end out of order, and their sizes differ. Both
/// leave more of a page or an allocation unused than equal sizes in order do.
fn scattered(job: &ClaimedJob) -> usize {
    (job.lease.record * 37 % 101) as usize
}

/// A size within a quarter of `mean`.
fn around(mean: usize, job: &ClaimedJob) -> usize {
    mean * (150 + scattered(job)) / 200
}

/// The growth of the store for each log and each journal of the planned sizes, in bytes. No figures if both sizes are 0.
pub(super) async fn bytes(bench: &Bench) -> Result<Figures, ActionError> {
    let (log, journal) = (bench.plan.log_bytes, bench.plan.journal_bytes);
    if log + journal == 0 {
        return Ok(Vec::new());
    }
    let each = log + journal + bench.plan.payload_bytes();
    let jobs = (BYTES / each).min(JOBS);
    bench.site.check_room(jobs, each)?;
    let world = bench.site.world()?;
    bench.load().bulk(&*world.store, jobs, |_| Due::NOW).await?;
    let kind = &bench.plan.handler.kind;
    let mut claimed: Vec<ClaimedJob> = Vec::new();
    for call in 0..jobs {
        if claimed.len() == jobs {
            break;
        }
        let request = ClaimRequest {
            session: SessionId("plan".into()),
            lanes: vec![LaneClaim::new(
                Lane {
                    queue: kind.clone(),
                    kind: kind.clone(),
                },
                1,
            )],
            due_max: STEP,
            ahead_max: 0,
            look_ahead_ms: 0,
            suspect: false,
            first_token: (1 + call * STEP) as u64,
            beat: 0,
        };
        claimed.extend(world.store.claim(&request).await?.jobs);
    }
    claimed
        .chunks_mut(STEP)
        .for_each(|some| some.sort_by_key(scattered));
    world.rest().await?;
    let bare = world.used_bytes().await?;
    for some in claimed.chunks(STEP).filter(|_| log > 0) {
        let write = |job: &ClaimedJob| LogWrite {
            lease: job.lease.clone(),
            attempt: 1,
            text: "x".repeat(around(log, job)),
            progress: None,
        };
        world
            .store
            .write_logs(&some.iter().map(write).collect::<Vec<_>>())
            .await?;
    }
    let with_logs = world.used_bytes().await?;
    for some in claimed.chunks(STEP).filter(|_| journal > 0) {
        let write = |job: &ClaimedJob| JournalWrite {
            lease: job.lease.clone(),
            attempt: 1,
            journal: vec![b'x'; around(journal, job).min(JOURNAL_BYTES_MAX)].into(),
        };
        world
            .store
            .write_journals(&some.iter().map(write).collect::<Vec<_>>())
            .await?;
    }
    let with_both = world.used_bytes().await?;
    bench.site.end(world).await?;
    let growth = |size: usize, from: u64, to: u64| match size {
        0 => 0.0,
        _ => to.saturating_sub(from) as f64 / claimed.len().max(1) as f64,
    };
    Ok(vec![
        ("log_bytes", growth(log, bare, with_logs)),
        ("journal_bytes", growth(journal, with_logs, with_both)),
    ])
}
