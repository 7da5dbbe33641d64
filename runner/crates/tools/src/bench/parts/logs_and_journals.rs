//! Measures the room that the log and the journal of an attempt take in the store.

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::effects::JOURNAL_BYTES_MAX;
use hourhand_core::job::{DueTime, Priority};
use hourhand_core::names::Name;
use hourhand_store::{
    ClaimRequest, ClaimedJob, JournalWrite, Lane, LaneClaimRequest, LogWrite, SessionId,
};

use crate::bench::BenchmarkRun;
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::workspace::ScratchStore;

/// The number of jobs. Large sizes reduce it to [`TOTAL_BYTES_MAX`] in total.
const JOBS_MAX: usize = 4_000;
const TOTAL_BYTES_MAX: usize = 32 << 20;
const JOBS_PER_CALL: usize = 100;

/// A number from 0 to 100 that is unrelated to the order of jobs. Real jobs end out of order, and their sizes differ. Both
/// leave more of a page or an allocation unused than equal sizes in order do.
fn scrambled_number(job: &ClaimedJob) -> usize {
    (job.lease.record * 37 % 101) as usize
}

/// A size within a quarter of `mean`.
fn size_near(mean: usize, job: &ClaimedJob) -> usize {
    mean * (150 + scrambled_number(job)) / 200
}

/// The growth of the store for each log and each journal of the planned sizes, in bytes. No figures if both sizes are 0.
pub(super) async fn measure_stored_bytes(
    bench: &BenchmarkRun,
) -> Result<BenchmarkRoundFigures, ActionError> {
    let log_bytes = bench.plan.log_bytes;
    let journal_bytes = bench.plan.journal_bytes;
    if log_bytes + journal_bytes == 0 {
        return Ok(Vec::new());
    }

    let bytes_per_job = log_bytes + journal_bytes + bench.plan.payload_bytes();
    let jobs = (TOTAL_BYTES_MAX / bytes_per_job).min(JOBS_MAX);
    bench.workspace.check_free_space(jobs, bytes_per_job)?;

    let scratch = bench.workspace.create_store()?;
    bench
        .load_generator()
        .enqueue_in_bulk(&*scratch.store, jobs, |_| DueTime::NOW)
        .await?;
    let mut claimed = claim_jobs(&scratch, &bench.plan.handler.kind, jobs).await?;
    for chunk in claimed.chunks_mut(JOBS_PER_CALL) {
        chunk.sort_by_key(scrambled_number);
    }
    scratch.wait_until_idle().await?;
    let with_jobs_only = scratch.used_bytes().await?;

    if log_bytes > 0 {
        write_filler_logs(&scratch, &claimed, log_bytes).await?;
    }
    let with_logs = scratch.used_bytes().await?;

    if journal_bytes > 0 {
        write_filler_journals(&scratch, &claimed, journal_bytes).await?;
    }
    let with_both = scratch.used_bytes().await?;
    bench.workspace.delete_store(scratch).await?;

    let growth = |size: usize, before: u64, after: u64| match size {
        0 => 0.0,
        _ => after.saturating_sub(before) as f64 / claimed.len().max(1) as f64,
    };
    Ok(vec![
        ("log_bytes", growth(log_bytes, with_jobs_only, with_logs)),
        ("journal_bytes", growth(journal_bytes, with_logs, with_both)),
    ])
}

/// Claims `count` due jobs of a kind, without a runner.
async fn claim_jobs(
    scratch: &ScratchStore,
    kind: &Name,
    count: usize,
) -> Result<Vec<ClaimedJob>, ActionError> {
    let mut claimed = Vec::new();
    for call in 0..count {
        if claimed.len() == count {
            break;
        }

        let lane = Lane {
            queue: kind.clone(),
            kind: kind.clone(),
        };
        let request = ClaimRequest {
            session: SessionId("plan".into()),
            lanes: vec![LaneClaimRequest::new(lane, 1)],
            lowest_priority: Priority::Low,
            due_max: JOBS_PER_CALL,
            ahead_max: 0,
            look_ahead_ms: 0,
            suspect: false,
            first_token: (1 + call * JOBS_PER_CALL) as u64,
            beat: 0,
        };
        claimed.extend(scratch.store.claim(&request).await?.jobs);
    }
    Ok(claimed)
}

async fn write_filler_logs(
    scratch: &ScratchStore,
    jobs: &[ClaimedJob],
    mean_bytes: usize,
) -> Result<(), ActionError> {
    let filler_log = |job: &ClaimedJob| LogWrite {
        lease: job.lease.clone(),
        attempt: 1,
        text: "x".repeat(size_near(mean_bytes, job)),
        progress: None,
    };

    for chunk in jobs.chunks(JOBS_PER_CALL) {
        let writes: Vec<_> = chunk.iter().map(filler_log).collect();
        scratch.store.write_logs(&writes).await?;
    }
    Ok(())
}

async fn write_filler_journals(
    scratch: &ScratchStore,
    jobs: &[ClaimedJob],
    mean_bytes: usize,
) -> Result<(), ActionError> {
    let filler_journal = |job: &ClaimedJob| JournalWrite {
        lease: job.lease.clone(),
        attempt: 1,
        journal: vec![b'x'; size_near(mean_bytes, job).min(JOURNAL_BYTES_MAX)].into(),
    };

    for chunk in jobs.chunks(JOBS_PER_CALL) {
        let writes: Vec<_> = chunk.iter().map(filler_journal).collect();
        scratch.store.write_journals(&writes).await?;
    }
    Ok(())
}
