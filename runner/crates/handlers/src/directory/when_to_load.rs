//! Decides when a new or changed module or manifest is complete and can be read (debouncing). It does no IO and reads no clock.
//!
//! | what a scan sees | when the file is read |
//! |---|---|
//! | a file with an old modification time: it was moved in | at once |
//! | a file that is being written | after [`DEBOUNCE_DELAY`] without a change |
//! | a file that keeps changing | every [`REREAD_INTERVAL`] |
//! | no file in [`MISSING_SCANS`] scans | never: it was deleted |

use std::time::Duration;

use hourhand_core::clock::Monotonic;

use crate::files::path_state::FileFingerprint;

/// A file that did not change for this long is complete.
pub(crate) const DEBOUNCE_DELAY: Duration = Duration::from_millis(250);
/// The shortest pause between two scans.
pub(crate) const SCAN_PAUSE: Duration = Duration::from_millis(50);
/// A file older than this (in milliseconds) when first seen counts as moved in, and so as complete.
const MOVED_IN_AGE_MS: u64 = 2_000;
/// The pause between two reads of a file that keeps changing.
pub(crate) const REREAD_INTERVAL: Duration = Duration::from_secs(2);
/// A file younger than this may still be being written, so its errors are not reported yet.
pub(crate) const ERROR_REPORT_DELAY: Duration = Duration::from_secs(2);
/// The start of a runner waits no longer than this for a file that keeps changing.
pub(crate) const CHANGING_FILE_TIMEOUT: Duration = Duration::from_secs(10);
/// A file counts as deleted once it has been missing for this many scans and for this long.
const MISSING_SCANS: u32 = 2;
const MISSING_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// When a file may be read, besides once after each debounced change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileRereadPolicy {
    /// The time between two reads.
    pub(crate) interval: Duration,
    pub(crate) rereads_unchanged: bool,
    pub(crate) reads_while_changing: bool,
}

/// Tracks the changes of one file across scans, and which of its states was read.
#[derive(Debug)]
pub(crate) struct FileReadDebouncer {
    /// The state that the last scan saw.
    pub(crate) last_seen: Option<FileFingerprint>,
    /// The state whose contents are known.
    pub(crate) last_read: Option<FileFingerprint>,
    pub(crate) changed_at: Monotonic,
    /// When the file first changed after its last read.
    unread_since: Monotonic,
    pub(crate) was_moved_in: bool,
    tried_at: Option<Monotonic>,
    /// The number of consecutive scans that missed the file, and the time of the first.
    missing: Option<(u32, Monotonic)>,
}

impl FileReadDebouncer {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self {
            last_seen: None,
            last_read: None,
            changed_at: now,
            unread_since: now,
            was_moved_in: false,
            tried_at: None,
            missing: None,
        }
    }

    /// Records a file state that differs from that of the previous scan.
    pub(crate) fn record_change(
        &mut self,
        fingerprint: FileFingerprint,
        now: Monotonic,
        wall_ms: u64,
    ) {
        if self.last_seen == self.last_read {
            self.unread_since = now;
        }
        if self.last_read == Some(fingerprint) {
            // An earlier file is back, but the known contents may be those of the file in between. Read it again.
            self.force_reread();
        }

        self.was_moved_in = fingerprint.age_ms(wall_ms) >= MOVED_IN_AGE_MS;
        self.last_seen = Some(fingerprint);
        self.changed_at = now;
    }

    /// Records that a scan found the file.
    pub(crate) fn record_present(&mut self) {
        self.missing = None;
    }

    /// Records that a scan missed the file. Returns true once it counts as deleted.
    pub(crate) fn record_missing(&mut self, now: Monotonic) -> bool {
        let (earlier_scans, since) = self.missing.unwrap_or((0, now));
        let scans = earlier_scans + 1;
        self.missing = Some((scans, since));

        scans >= MISSING_SCANS && now.duration_since(since) >= MISSING_GRACE_PERIOD
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.missing.is_some()
    }

    /// Forces another read, whether or not the file changes.
    pub(crate) fn force_reread(&mut self) {
        self.last_read = None;
        self.tried_at = None;
    }

    /// Records the start of a read.
    pub(crate) fn record_attempt(&mut self, now: Monotonic) {
        self.tried_at = Some(now);
    }

    /// Discards the last attempt because the file changed during the read. The next scan decides.
    pub(crate) fn discard_attempt(&mut self) {
        self.tried_at = None;
    }

    /// Whether the file was moved in, or has been unchanged for [`DEBOUNCE_DELAY`].
    pub(crate) fn is_quiet(&self, now: Monotonic) -> bool {
        self.was_moved_in || now.duration_since(self.changed_at) >= DEBOUNCE_DELAY
    }

    pub(crate) fn unread_for(&self, now: Monotonic) -> Duration {
        now.duration_since(self.unread_since)
    }

    /// Whether a change has yet to be read. A file that keeps changing counts only for [`CHANGING_FILE_TIMEOUT`].
    pub(crate) fn has_recent_unread_change(&self, now: Monotonic) -> bool {
        self.last_seen != self.last_read && self.unread_for(now) < CHANGING_FILE_TIMEOUT
    }

    /// Whether the file should be read now.
    pub(crate) fn is_due(&self, policy: FileRereadPolicy, now: Monotonic) -> bool {
        let has_interval_passed = self
            .tried_at
            .is_none_or(|tried_at| now.duration_since(tried_at) >= policy.interval);
        let may_read =
            !self.has_tried_since_change() || (has_interval_passed && policy.rereads_unchanged);
        if may_read && self.is_quiet(now) {
            return true;
        }

        has_interval_passed
            && policy.reads_while_changing
            && self.unread_for(now) >= REREAD_INTERVAL
    }

    fn has_tried_since_change(&self) -> bool {
        self.tried_at.is_some_and(|tried| tried >= self.changed_at)
    }

    /// The time until a missing file is checked again.
    pub(crate) fn next_check_if_missing(&self) -> Option<Duration> {
        self.missing.map(|_| MISSING_GRACE_PERIOD)
    }

    /// The time until the next read, if one is needed.
    pub(crate) fn next_read(&self, interval: Duration, now: Monotonic) -> Option<Duration> {
        if self.last_seen.is_none() || self.last_seen == self.last_read {
            return None;
        }

        let read_at = match self.tried_at {
            Some(tried_at) if self.has_tried_since_change() => tried_at + interval,
            _ => self.changed_at + DEBOUNCE_DELAY,
        };
        Some(read_at.saturating_duration_since(now))
    }
}
