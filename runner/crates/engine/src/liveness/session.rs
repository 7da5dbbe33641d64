//! The session of a runner, which its leases belong to: its id, its lease tokens, and the claims whose
//! replies were lost.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_store::SessionId;

use super::contact::StoreContactTracker;

/// The value of `claiming_from` while no claim is in progress.
const NO_CLAIM: u64 = u64::MAX;

pub(crate) struct RunnerSession {
    pub(crate) id: SessionId,
    /// This runner's name, for records.
    pub(crate) runner_name: String,
    pub(crate) contact: StoreContactTracker,
    /// The first token that no claim has used.
    next_token: AtomicU64,
    /// The first token of the claim in progress, or [`NO_CLAIM`].
    claiming_from: AtomicU64,
    /// Claims that may have taken jobs although no reply came.
    lost_claims: AtomicU64,
    /// How many of the lost claims are known to have left no lease behind.
    audited_claims: AtomicU64,
    /// Lower tokens are of claims that began before contact was last regained.
    first_trusted_token: AtomicU64,
}

impl RunnerSession {
    pub(crate) fn new(id: SessionId, runner_name: String, contact: StoreContactTracker) -> Self {
        Self {
            id,
            runner_name,
            contact,
            next_token: AtomicU64::new(1),
            claiming_from: AtomicU64::new(NO_CLAIM),
            lost_claims: AtomicU64::new(0),
            audited_claims: AtomicU64::new(0),
            first_trusted_token: AtomicU64::new(0),
        }
    }

    /// Begins a claim: reserves `tokens` tokens and returns the first.
    pub(crate) fn begin_claim(&self, tokens: u64) -> u64 {
        let first = self.next_token.load(SeqCst);
        self.claiming_from.store(first, SeqCst);
        self.next_token.store(first + tokens, SeqCst);
        first
    }

    /// Ends the claim. Call it once the claim's jobs, if any, are in flight.
    pub(crate) fn end_claim(&self) {
        self.claiming_from.store(NO_CLAIM, SeqCst);
    }

    pub(crate) fn is_claiming(&self) -> bool {
        self.claiming_from.load(SeqCst) != NO_CLAIM
    }

    /// Grows with each claim.
    pub(crate) fn next_token(&self) -> u64 {
        self.next_token.load(SeqCst)
    }

    /// Whether the claim that used this token has ended.
    pub(crate) fn has_claim_ended(&self, token: u64) -> bool {
        token < self.claiming_from.load(SeqCst) && token < self.next_token()
    }

    /// Keeps the jobs of all claims so far from starting. Call it before lost contact counts as
    /// regained: a claim's reply may still arrive, with jobs that other runners have taken over.
    pub(crate) fn distrust_claims(&self) {
        self.first_trusted_token
            .fetch_max(self.next_token(), SeqCst);
    }

    /// Whether contact has lasted since the claim that used this token.
    pub(crate) fn may_start(&self, token: u64) -> bool {
        // In this order: claims are distrusted before contact is regained.
        !self.contact.is_lost() && token >= self.first_trusted_token.load(SeqCst)
    }

    /// Records that the store may hold a lease of this session for a job that is not in flight here.
    pub(crate) fn record_lost_claim(&self) {
        self.lost_claims.fetch_add(1, SeqCst);
    }

    pub(crate) fn lost_claims(&self) -> u64 {
        self.lost_claims.load(SeqCst)
    }

    /// Records that the first `lost` lost claims have left no lease in the store.
    pub(crate) fn mark_claims_audited(&self, lost: u64) {
        self.audited_claims.store(lost, SeqCst);
    }

    /// Whether the store may still hold leases from lost claims.
    pub(crate) fn has_unaudited_claims(&self) -> bool {
        self.lost_claims() != self.audited_claims.load(SeqCst)
    }
}
