//! The runner's internal records: the bucket, the key and the limit of each.
//!
//! All but one are entries of [reserved](hourhand_core::effects::is_reserved) buckets, and only
//! this module names those. Their writers repeat or repair each other's work, so they need no
//! compare-and-set.
//!
//! The list of releases is a field of the record that [`CanaryStore`](crate::CanaryStore) replaces by
//! compare-and-set. So a promotion and its release are one write, which a full store accepts and
//! each heartbeat announces.

use bytes::Bytes;
use hourhand_core::effects::STATE_VALUE_BYTES_MAX;
use hourhand_core::names::Name;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::canaries::CANARIES_BYTES_MAX;
use crate::{HandlerStateStore, StoreError};

/// Longest list of releases, in bytes of JSON.
pub const RELEASES_BYTES_MAX: usize = 1 << 20;
/// The size of a [chunk](ReleaseChunkKey) of a release's file. Only the last one is smaller.
pub const PIECE_BYTES: usize = STATE_VALUE_BYTES_MAX;
/// The length of a [chart interval](ChartIntervalKey).
pub const STEP_MINUTES: u64 = 10;
/// The number of chart intervals that are kept: those of a week.
pub const STEPS_KEPT: u64 = 7 * 24 * 60 / STEP_MINUTES;
/// Bytes of the kinds that have their own line in a chart interval. The interval's other lines take
/// at most 1,100 more.
pub const STEP_KINDS_BYTES_MAX: usize = 7_000;
/// Once the [list of open alerts](OpenAlertsKey) is this long, it takes no more about dead letters.
/// Alerts of other sorts are few, and always fit.
pub const ALERTS_MAX: usize = 100;

/// A reserved bucket that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalStateBucket {
    /// See [`ReleaseChunkKey`].
    ReleasePieces,
    /// See [`ReleaseFileKey`].
    ReleaseCatalog,
    /// See [`ChartIntervalKey`].
    Charts,
    /// See [`OpenAlertsKey`].
    Alerts,
    /// See [`OutboxMarkerKey`] and [`OutboxWaitSettingsKey`].
    OutboxMarks,
    /// See [`OutboxResultsKey`].
    OutboxResults,
    /// See [`FleetEventKey`].
    Events,
    /// See [`StoredWorkflowRun`](crate::run::StoredWorkflowRun).
    Steps,
    /// See [`SignInLinkKey`].
    Links,
    /// See [`KindAliasesKey`].
    Aliases,
    /// See [`SignOutKey`].
    SignOuts,
    /// See [`SentFormKey`].
    Forms,
}

impl InternalStateBucket {
    const ALL: [Self; 12] = [
        Self::ReleasePieces,
        Self::ReleaseCatalog,
        Self::Charts,
        Self::Alerts,
        Self::OutboxMarks,
        Self::OutboxResults,
        Self::Events,
        Self::Steps,
        Self::Links,
        Self::Aliases,
        Self::SignOuts,
        Self::Forms,
    ];

    fn name_and_purpose(self) -> (&'static str, &'static str) {
        match self {
            Self::ReleasePieces => ("hourhand.releases", "releases"),
            Self::ReleaseCatalog => ("hourhand.releases.catalog", "releases"),
            Self::Charts => ("hourhand.charts", "charts"),
            Self::Alerts => ("hourhand.alerts", "open alerts"),
            Self::OutboxMarks => ("hourhand.outbox", "the markers of outbox tables"),
            Self::OutboxResults => ("hourhand.outbox.results", "the results of outbox rows"),
            Self::Events => ("hourhand.events", "events"),
            Self::Steps => (
                hourhand_core::steps::stored::BUCKET,
                "the steps of workflows",
            ),
            Self::Links => ("hourhand.links", "sign-in links"),
            Self::Aliases => ("hourhand.aliases", "the aliases of renamed kinds"),
            Self::SignOuts => ("hourhand.signouts", "ended sessions of the dashboard"),
            Self::Forms => ("hourhand.forms", "sent forms of the dashboard"),
        }
    }

    /// The bucket with this name.
    pub fn named(name: &Name) -> Option<Self> {
        Self::ALL.into_iter().find(|bucket| {
            let (bucket_name, _) = bucket.name_and_purpose();
            bucket_name == name.as_str()
        })
    }

    /// Its name in a store.
    pub fn name(self) -> Name {
        let (name, _) = self.name_and_purpose();
        Name::new(name).expect("it is a name")
    }

    /// What it holds, for people.
    pub fn purpose(self) -> &'static str {
        let (_, purpose) = self.name_and_purpose();
        purpose
    }

    /// Whether a store copy includes the bucket, like the state of handlers.
    ///
    /// Outbox markers and results must follow the jobs, or all rows would be sent again, and so must
    /// the aliases under which jobs are stored. Sign-outs follow the tokens. Release files are copied separately, as the releases need them. All other buckets stay behind.
    pub fn is_copied(self) -> bool {
        matches!(
            self,
            Self::OutboxMarks | Self::OutboxResults | Self::Steps | Self::Aliases | Self::SignOuts
        )
    }
}

/// The key of one sort of record.
pub trait InternalRecordKey {
    /// The bucket of all records of this sort.
    const BUCKET: InternalStateBucket;
    /// The prefix of all keys of this sort.
    const PREFIX: &'static str = "";

    /// The key, without the prefix.
    fn text(&self) -> String;
}

/// A chunk of a file of a release, by the file's hash and the chunk's number.
#[derive(Debug)]
pub struct ReleaseChunkKey<'a>(pub &'a str, pub usize);

/// The entry of a file in the catalog of releases, by the file's hash.
#[derive(Debug)]
pub struct ReleaseFileKey<'a>(pub &'a str);

/// The run counts of the chart interval (*step*) that contains this minute since 1970. An interval
/// overwrites the one of a week before.
#[derive(Debug)]
pub struct ChartIntervalKey(pub u64);

/// The alerts that a receiver has as open, by a hash of the receiver.
#[derive(Debug)]
pub struct OpenAlertsKey<'a>(pub &'a str);

/// One of the two entries, 0 or 1, that mark the last sent row of a database's outbox table.
#[derive(Debug)]
pub struct OutboxMarkerKey<'a>(pub &'a Name, pub usize);

/// The kinds that wait for a database's outbox table, and for how long.
#[derive(Debug)]
pub struct OutboxWaitSettingsKey<'a>(pub &'a Name);

/// A numbered page with the results of rows of a database's outbox table.
#[derive(Debug)]
pub struct OutboxResultsKey<'a>(pub &'a Name, pub i64);

/// An entry of the fleet's list of events.
#[derive(Debug)]
pub struct FleetEventKey<'a>(pub &'a str);

/// An unused link to the dashboard, by the hash of its code.
#[derive(Debug)]
pub struct SignInLinkKey<'a>(pub &'a str);

/// A session of the dashboard that was ended before its cookie expires, by a hash of the session.
#[derive(Debug, Clone, Copy)]
pub struct SignOutKey<'a>(pub &'a str);

/// A form that a browser has sent lately, by a hash of the request.
#[derive(Debug, Clone, Copy)]
pub struct SentFormKey<'a>(pub &'a str);

/// The [aliases](super::aliases) of all renamed kinds.
#[derive(Debug)]
pub struct KindAliasesKey;

impl InternalRecordKey for ReleaseChunkKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::ReleasePieces;

    fn text(&self) -> String {
        let Self(file_hash, number) = self;
        format!("{file_hash}/{number}")
    }
}

impl InternalRecordKey for ReleaseFileKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::ReleaseCatalog;

    fn text(&self) -> String {
        self.0.to_owned()
    }
}

impl InternalRecordKey for ChartIntervalKey {
    const BUCKET: InternalStateBucket = InternalStateBucket::Charts;

    fn text(&self) -> String {
        let Self(minute) = self;
        (minute / STEP_MINUTES % STEPS_KEPT).to_string()
    }
}

impl InternalRecordKey for OpenAlertsKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::Alerts;

    fn text(&self) -> String {
        self.0.to_owned()
    }
}

impl InternalRecordKey for OutboxMarkerKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::OutboxMarks;

    fn text(&self) -> String {
        let Self(database, index) = *self;
        format!("{database}/{}", ["a", "b"][index])
    }
}

impl InternalRecordKey for OutboxWaitSettingsKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::OutboxMarks;
    const PREFIX: &'static str = "terms:";

    fn text(&self) -> String {
        self.0.to_string()
    }
}

impl InternalRecordKey for OutboxResultsKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::OutboxResults;

    fn text(&self) -> String {
        let Self(database, page) = self;
        format!("{database}/{page}")
    }
}

/// The database in the text of an [`OutboxResultsKey`].
pub fn database_in_results_key(key: &str) -> Option<&str> {
    let (database, _page) = key.split_once('/')?;
    Some(database)
}

impl InternalRecordKey for FleetEventKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::Events;

    fn text(&self) -> String {
        self.0.to_owned()
    }
}

impl InternalRecordKey for SignInLinkKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::Links;

    fn text(&self) -> String {
        self.0.to_owned()
    }
}

impl InternalRecordKey for SignOutKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::SignOuts;

    fn text(&self) -> String {
        self.0.to_owned()
    }
}

impl InternalRecordKey for SentFormKey<'_> {
    const BUCKET: InternalStateBucket = InternalStateBucket::Forms;

    fn text(&self) -> String {
        self.0.to_owned()
    }
}

impl InternalRecordKey for KindAliasesKey {
    const BUCKET: InternalStateBucket = InternalStateBucket::Aliases;

    fn text(&self) -> String {
        "kinds".to_owned()
    }
}

pub(super) fn full_key<K: InternalRecordKey>(key: &K) -> String {
    K::PREFIX.to_owned() + &key.text()
}

/// Reads some records at one moment, in the order of their keys.
pub async fn read<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
    keys: &[K],
) -> Result<Vec<Option<Bytes>>, StoreError> {
    let keys: Vec<String> = keys.iter().map(full_key).collect();
    let snapshot = store.read_state(&K::BUCKET.name(), &keys).await?;

    let entries = snapshot.values.into_iter();
    Ok(entries.map(|entry| Some(entry?.value)).collect())
}

/// Reads one record.
pub async fn read_one<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
    key: K,
) -> Result<Option<Bytes>, StoreError> {
    Ok(read(store, &[key]).await?.pop().flatten())
}

/// Reads all records of a sort, each with the [text](InternalRecordKey::text) of its key. A record
/// may come twice.
pub async fn read_all<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
) -> Result<Vec<(String, Bytes)>, StoreError> {
    let mut records = Vec::new();
    let mut cursor = None;

    loop {
        let page = store.state_page(&K::BUCKET.name(), cursor).await?;
        for entry in page.items {
            if let Some(key) = entry.key.strip_prefix(K::PREFIX) {
                records.push((key.to_owned(), entry.found.value));
            }
        }

        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(records);
        }
    }
}

/// Writes a record. Safe to repeat.
pub async fn write<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
    key: K,
    value: &[u8],
) -> Result<(), StoreError> {
    store
        .set_state(&K::BUCKET.name(), &full_key(&key), value)
        .await
        .map(drop)
}

/// Deletes a record, if there is one. This also works in a full store.
pub async fn delete<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
    key: K,
) -> Result<(), StoreError> {
    store
        .delete_state(&K::BUCKET.name(), &full_key(&key))
        .await
        .map(drop)
}

/// Reads and deletes a record that is written only once. Of several callers, at most one gets it.
pub async fn take<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
    key: K,
) -> Result<Option<Bytes>, StoreError> {
    let state_key = full_key(&key);
    let Some(value) = read_one(store, key).await? else {
        return Ok(None);
    };

    let was_deleted = store.delete_state(&K::BUCKET.name(), &state_key).await?;
    Ok(was_deleted.then_some(value))
}

/// Checks a new record of canaries and releases. Each part has its own limit, so neither takes the
/// room of the other.
pub fn check_canaries(record: &str) -> Result<(), StoreError> {
    #[derive(Deserialize)]
    struct ReleasesField<'a> {
        #[serde(borrow)]
        releases: &'a RawValue,
    }

    let release_bytes = serde_json::from_str::<ReleasesField<'_>>(record)
        .map_or(0, |field| field.releases.get().len());
    let canary_bytes = record.len() - release_bytes;

    for (part, bytes, max) in [
        ("canaries", canary_bytes, CANARIES_BYTES_MAX),
        ("releases", release_bytes, RELEASES_BYTES_MAX),
    ] {
        if bytes > max {
            return Err(StoreError::Invalid(format!(
                "record of {bytes} bytes for {part}: expected at most {max}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hourhand_core::effects::is_reserved;

    use super::*;

    #[test]
    fn each_record_has_its_stored_place_in_a_reserved_bucket() {
        fn place<K: InternalRecordKey>(key: &K) -> String {
            let name = K::BUCKET.name();
            assert!(
                is_reserved(&name) && InternalStateBucket::named(&name) == Some(K::BUCKET),
                "{name}"
            );
            format!("{name} {}", full_key(key))
        }

        let shop = Name::new("shop").expect("a name");
        assert_eq!(place(&ReleaseChunkKey("ab", 3)), "hourhand.releases ab/3");
        assert_eq!(place(&KindAliasesKey), "hourhand.aliases kinds");
        assert_eq!(place(&ReleaseFileKey("ab")), "hourhand.releases.catalog ab");
        assert_eq!(place(&ChartIntervalKey(10_080 + 29)), "hourhand.charts 2");
        assert_eq!(place(&OpenAlertsKey("ab")), "hourhand.alerts ab");
        assert_eq!(place(&OutboxMarkerKey(&shop, 0)), "hourhand.outbox shop/a");
        assert_eq!(place(&OutboxMarkerKey(&shop, 1)), "hourhand.outbox shop/b");
        assert_eq!(
            place(&OutboxWaitSettingsKey(&shop)),
            "hourhand.outbox terms:shop"
        );
        assert_eq!(
            place(&OutboxResultsKey(&shop, 3)),
            "hourhand.outbox.results shop/3"
        );
        assert_eq!(place(&FleetEventKey("ab")), "hourhand.events ab");
        assert_eq!(place(&SignInLinkKey("ab")), "hourhand.links ab");
    }

    #[test]
    fn canaries_and_releases_each_have_their_own_limit() {
        let check = |canaries: usize, releases: usize| {
            let record = serde_json::json!({
                "kinds": "x".repeat(canaries),
                "releases": "x".repeat(releases),
            });
            check_canaries(&record.to_string()).map_err(|error| error.to_string())
        };

        assert_eq!(check(1_000_000, 1_000_000), Ok(()));
        assert!(
            check(1 << 20, 0)
                .expect_err("too long")
                .contains("for canaries")
        );
        assert!(
            check(0, 1 << 20)
                .expect_err("too long")
                .contains("1048578 bytes for releases")
        );
    }
}
