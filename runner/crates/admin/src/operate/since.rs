//! The `since` filter of job lists.

use hourhand_store::{CountJobs, QueueSelection, StoreError};
use hourhand_util::units;

/// A text is neither a timestamp nor a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an instant such as 2026-12-01T09:00:00Z or a duration such as 1h, got {0:?}")]
pub struct InvalidSinceError(String);

/// The earliest time that a list covers.
pub enum SinceFilter {
    /// No limit.
    Unbounded,
    /// So long before now by the store's clock, in milliseconds.
    Ago(u64),
    /// In milliseconds since 1970.
    At(u64),
}

impl SinceFilter {
    /// Parses a timestamp, or a duration back from now.
    ///
    /// # Errors
    /// When the text has another form.
    pub fn parse(text: Option<&str>) -> Result<Self, InvalidSinceError> {
        let Some(text) = text else {
            return Ok(Self::Unbounded);
        };
        if let Ok(ms) = units::parse_duration_ms_rounded(text) {
            return Ok(Self::Ago(ms));
        }
        units::parse_timestamp_ms(text)
            .map(Self::At)
            .map_err(|_| InvalidSinceError(text.to_owned()))
    }

    /// The time in milliseconds since 1970.
    pub async fn resolve_ms(self, store: &dyn CountJobs) -> Result<Option<u64>, StoreError> {
        Ok(match self {
            Self::Unbounded => None,
            Self::Ago(duration_ms) => {
                let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
                Some(now_ms.saturating_sub(duration_ms))
            }
            Self::At(ms) => Some(ms),
        })
    }
}
