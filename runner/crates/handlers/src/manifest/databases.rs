//! Parses the tables `[databases.NAME]` of `hourhand.toml`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_sandbox::grants::{database_name, kind_patterns};
use hourhand_sql::outbox::OutboxSettings;
use hourhand_sql::{DatabaseSettings, SessionTimeZone, UrlSource};
use hourhand_util::document::LocatedTomlValue;
use hourhand_util::secret_source::SecretSource;

use super::CONCURRENCY_MAX;

/// How long an outbox table keeps the rows that are sent.
const OUTBOX_KEEP_DEFAULT: Duration = Duration::from_secs(3_600);
const OUTBOX_HOLD_MS_MAX: u64 = 86_400_000;
/// The allowed retention of receipts and of sent outbox rows.
const KEEP_MS_RANGE: std::ops::RangeInclusive<u64> = 1_000..=366 * 86_400_000;
/// MySQL counts this timeout in whole seconds.
const IDLE_TIMEOUT_MS_RANGE: std::ops::RangeInclusive<u64> = 1_000..=3_600_000;

/// Reads the table `[databases]`. Relative paths of SQLite files start in `dir`.
pub fn read_databases(
    item: LocatedTomlValue<'_>,
    dir: &Path,
) -> Option<BTreeMap<Name, Arc<DatabaseSettings>>> {
    let keys = item.table_reader("tables, as in [databases.shop]")?;
    let databases = keys.read_entries(|key, entry| {
        let name = database_name(&entry, key)?;
        let settings = read_database(name.clone(), entry, dir)?;
        Some((name, Arc::new(settings)))
    });
    Some(databases.into_iter().collect())
}

fn read_database(name: Name, item: LocatedTomlValue<'_>, dir: &Path) -> Option<DatabaseSettings> {
    let keys = item.table_reader("a table with url, as in [databases.shop]")?;
    let duration = |key, bounds| {
        keys.take(key, |item| item.duration_ms(bounds))
            .map(Duration::from_millis)
    };

    let url = keys.take("url", |item| read_url(item, dir));
    let keep_receipts = duration("keep_receipts", KEEP_MS_RANGE);
    let idle_timeout = duration("idle_timeout", IDLE_TIMEOUT_MS_RANGE);
    let connections = keys.take("connections", |item| item.whole_u32(1..=CONCURRENCY_MAX));
    let receipts = keys.take("receipts", |item| item.boolean());
    let time_zone = keys.take("time_zone", |item| {
        item.parsed(
            "a time zone in quotes, or \"server\"",
            SessionTimeZone::parse,
        )
    });
    let outbox = keys.take("outbox", read_outbox);
    let has_url = keys.contains("url");
    keys.report_unknown_keys();

    if !has_url {
        return item.report_error("expected url, such as url = { env = \"SHOP_URL\" }, got none");
    }

    let default = DatabaseSettings::new(name, url?);
    Some(DatabaseSettings {
        connections,
        time_zone,
        outbox,
        receipts: receipts.unwrap_or(default.receipts),
        keep_receipts: keep_receipts.unwrap_or(default.keep_receipts),
        idle_timeout: idle_timeout.unwrap_or(default.idle_timeout),
        ..default
    })
}

fn read_url(item: LocatedTomlValue<'_>, dir: &Path) -> Option<UrlSource> {
    if item.is_table() {
        return SecretSource::parse(item).map(UrlSource::Secret);
    }

    item.parsed(
        "{ env = \"VARIABLE\" }, { file = \"/path\" } or a URL in quotes",
        |text| UrlSource::parse_literal(text, dir),
    )
}

fn read_outbox(item: LocatedTomlValue<'_>) -> Option<OutboxSettings> {
    let keys = item.table_reader("a table with kinds, as in outbox = { kinds = [\"order_*\"] }")?;
    let kinds = keys.take("kinds", kind_patterns);
    let queues = keys.take("queues", kind_patterns);
    let keep = keys
        .take("keep", |item| item.duration_ms(KEEP_MS_RANGE))
        .map_or(OUTBOX_KEEP_DEFAULT, Duration::from_millis);
    let hold_ms = keys.take("hold", |item| item.duration_ms(0..=OUTBOX_HOLD_MS_MAX));
    let has_kinds = keys.contains("kinds");
    keys.report_unknown_keys();

    if !has_kinds {
        return item.report_error(
            "expected kinds, the kinds that rows may name, such as [\"order_*\"], got none",
        );
    }

    Some(OutboxSettings {
        kinds: kinds?,
        queues: queues.unwrap_or_else(|| vec!["*".to_owned()]),
        keep,
        hold_ms,
    })
}
