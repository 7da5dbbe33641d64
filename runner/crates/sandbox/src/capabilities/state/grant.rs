//! The key `state` in `[allow]` and `[ceiling.allow]`, and the grant that follows from both.

use hourhand_core::effects::{RESERVED_PREFIX, is_reserved};
use hourhand_core::names::Name;
use hourhand_util::document::{LocatedTomlValue, TomlTableReader, format_size_bytes};
use schemars::JsonSchema;
use serde::Serialize;

use crate::grants::narrowing::GrantNarrower;

/// The bytes of a bucket, unless the manifest sets others. They also bound its entries, which default to their maximum.
const BYTES_DEFAULT: u64 = 16 << 20;
/// The largest values that a manifest or the operator may set.
const ENTRIES_MAX: u64 = 10_000_000;
const BYTES_MAX: u64 = 16 << 30;

/// State that outlives a handler's jobs.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct StateGrant {
    /// The bucket: named like the kind, unless the manifest names another one, which handlers may share.
    #[schemars(with = "String")]
    pub bucket: Name,
    /// The maximum number of entries in the bucket.
    pub entries_max: u64,
    /// The maximum size of the bucket's keys and values, in bytes.
    pub bytes_max: u64,
}

/// The key `state`, as a manifest or the operator wrote it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StateAllowSettings {
    /// Whether state is allowed; `None` if the key is missing.
    pub allowed: Option<bool>,
    /// The bucket; `None` for the one that is named like the kind. Only manifests name one.
    pub bucket: Option<Name>,
    /// Entries that the bucket may have.
    pub entries: Option<u64>,
    /// Bytes of keys and values that it may have.
    pub bytes: Option<u64>,
}

impl StateAllowSettings {
    /// Reads it from `[allow]`.
    pub fn from_manifest(allow: &TomlTableReader<'_>) -> Self {
        const WHAT: &str = "true, the name of a bucket, or a table with bucket, entries and bytes";
        let read = |item: LocatedTomlValue<'_>| {
            if item.is_text() {
                return Some(Self {
                    allowed: Some(true),
                    bucket: Some(read_bucket_name(item)?),
                    ..Self::default()
                });
            }
            Self::read(item, WHAT, |keys| keys.take("bucket", read_bucket_name))
        };
        allow.take("state", read).unwrap_or_default()
    }

    /// Reads it from `[ceiling.allow]`.
    pub fn from_ceiling(allow: &TomlTableReader<'_>) -> Self {
        const WHAT: &str = "true, false, or a table with entries and bytes";
        allow
            .take("state", |item| Self::read(item, WHAT, |_| None))
            .unwrap_or_default()
    }

    fn read(
        item: LocatedTomlValue<'_>,
        expected: &str,
        bucket: fn(&TomlTableReader<'_>) -> Option<Name>,
    ) -> Option<Self> {
        if !item.is_table() {
            return Some(Self {
                allowed: Some(item.boolean_or(expected)?),
                ..Self::default()
            });
        }

        let keys = item.table_reader(expected)?;
        let rule = Self {
            allowed: Some(true),
            bucket: bucket(&keys),
            entries: keys.take("entries", |item| item.whole_number(1..=ENTRIES_MAX)),
            bytes: keys.take("bytes", |item| item.size_bytes(1..=BYTES_MAX)),
        };
        keys.report_unknown_keys();
        Some(rule)
    }

    /// What this rule of a manifest grants under the operator's `ceiling`. `requested` is the module's own setting.
    pub fn grant(
        &self,
        ceiling: &Self,
        requested: Option<bool>,
        narrower: &mut GrantNarrower<'_>,
    ) -> Option<StateGrant> {
        if self.allowed != Some(true) {
            if requested == Some(true) {
                narrower.note_ungranted("allow.state", "state");
            }
            return None;
        }
        if ceiling.allowed == Some(false) {
            narrower.note("allow.state: [ceiling.allow] state forbids it");
            return None;
        }
        if requested == Some(false) {
            return None;
        }

        let bucket = self.bucket.clone().unwrap_or_else(|| narrower.kind.clone());
        if is_reserved(&bucket) {
            narrower.note(&format!(
                "allow.state: the bucket {bucket} is reserved, like all that begin with `{RESERVED_PREFIX}`: name another one"
            ));
            return None;
        }

        let number = |n: u64| n.to_string();
        Some(StateGrant {
            bucket,
            entries_max: narrower.limit(
                "allow.state.entries",
                self.entries,
                ENTRIES_MAX,
                ceiling.entries,
                number,
            ),
            bytes_max: narrower.limit(
                "allow.state.bytes",
                self.bytes,
                BYTES_DEFAULT,
                ceiling.bytes,
                format_size_bytes,
            ),
        })
    }
}

fn read_bucket_name(item: LocatedTomlValue<'_>) -> Option<Name> {
    item.parsed("the name of a bucket", |text| {
        Name::new(text).map_err(|error| error.to_string())
    })
}
