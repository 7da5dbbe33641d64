//! An index of the waiting rows that enqueue a member or a last job of a job batch. No IO.
//!
//! Members and last jobs must reach the store in the order of their rows. A last job that comes too early can start without its
//! members, or be dropped as a duplicate of an earlier last job.

use std::collections::BTreeMap;

use super::LaterOutboxRow;

type JobBatchNameHash = u64;
type RowsByJobBatch = BTreeMap<(JobBatchNameHash, i64), LaterOutboxRow>;

/// The last job of one batch can be a member of another.
#[derive(Clone, Copy)]
pub(super) struct JobBatchRoles {
    pub(super) member_of: Option<JobBatchNameHash>,
    pub(super) last_job_of: Option<JobBatchNameHash>,
}

#[derive(Default)]
pub(super) struct JobBatchRowIndex {
    roles_by_seq: BTreeMap<i64, JobBatchRoles>,
    members: RowsByJobBatch,
    last_jobs: RowsByJobBatch,
}

impl JobBatchRowIndex {
    pub(super) fn insert(&mut self, row: LaterOutboxRow, roles: JobBatchRoles) {
        self.roles_by_seq.insert(row.seq, roles);
        if let Some(batch) = roles.member_of {
            self.members.insert((batch, row.seq), row);
        }
        if let Some(batch) = roles.last_job_of {
            self.last_jobs.insert((batch, row.seq), row);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.roles_by_seq.len()
    }

    pub(super) fn forget_before(&mut self, first_seq: i64) {
        self.roles_by_seq.retain(|seq, _| *seq >= first_seq);
        self.members.retain(|_, row| row.seq >= first_seq);
        self.last_jobs.retain(|_, row| row.seq >= first_seq);
    }

    pub(super) fn is_last_job(&self, seq: i64) -> bool {
        let roles = self.roles_by_seq.get(&seq);
        roles.is_some_and(|roles| roles.last_job_of.is_some())
    }

    /// The rows between `after` and `seq` that row `seq` must not overtake: the members of a last job, or the reverse.
    pub(super) fn predecessors(
        &self,
        after: i64,
        seq: i64,
    ) -> impl Iterator<Item = LaterOutboxRow> {
        let roles = self.roles_by_seq.get(&seq);
        let awaited_batch = roles.and_then(|roles| roles.last_job_of);
        let joined_batch = roles.and_then(|roles| roles.member_of);

        let members = rows_between(&self.members, awaited_batch, after, seq);
        let last_jobs = rows_between(&self.last_jobs, joined_batch, after, seq);
        members.chain(last_jobs)
    }
}

fn rows_between(
    rows: &RowsByJobBatch,
    batch: Option<JobBatchNameHash>,
    after: i64,
    before: i64,
) -> impl Iterator<Item = LaterOutboxRow> {
    let range = batch.map(|batch| rows.range((batch, after + 1)..(batch, before)));
    range.into_iter().flatten().map(|(_, row)| *row)
}
