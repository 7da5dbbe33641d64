//! Parses the tables `[databases.NAME]` of `hourhand.toml`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_sandbox::grants::{database_name, kind_patterns};
use hourhand_sql::outbox::Outbox;
use hourhand_sql::{Settings, TimeZone, UrlSource};
use hourhand_util::document::Item;
use hourhand_util::secret_source::SecretSource;

use super::CONCURRENCY_MAX;

/// How long an outbox table keeps the rows that are sent.
const KEEP_SENT_ROWS: Duration = Duration::from_secs(3_600);
const HOLD_JOBS_MS: u64 = 30_000;
const OUTBOX_HOLD_MS_MAX: u64 = 86_400_000;
/// The allowed retention of receipts and of sent outbox rows.
const KEEP_MS: std::ops::RangeInclusive<u64> = 1_000..=366 * 86_400_000;
/// MySQL counts this timeout in whole seconds.
const IDLE_TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1_000..=3_600_000;

/// Reads the table `[databases]`. Relative paths of SQLite files start in `dir`.
pub fn read_databases(item: Item<'_>, dir: &Path) -> Option<BTreeMap<Name, Arc<Settings>>> {
    let keys = item.keys("tables, as in [databases.shop]")?;
    let databases = keys.each(|key, entry| {
        let name = database_name(&entry, key)?;
        let settings = database(name.clone(), entry, dir)?;
        Some((name, Arc::new(settings)))
    });
    Some(databases.into_iter().collect())
}

fn database(name: Name, item: Item<'_>, dir: &Path) -> Option<Settings> {
    let keys = item.keys("a table with url, as in [databases.shop]")?;
    let duration = |key, bounds| {
        keys.take(key, |item| item.duration_ms(bounds))
            .map(Duration::from_millis)
    };

    let url = keys.take("url", |item| read_url(item, dir));
    let keep_receipts = duration("keep_receipts", KEEP_MS);
    let idle_timeout = duration("idle_timeout", IDLE_TIMEOUT_MS);
    let connections = keys.take("connections", |item| item.whole_u32(1..=CONCURRENCY_MAX));
    let receipts = keys.take("receipts", |item| item.boolean());
    let time_zone = keys.take("time_zone", |item| {
        item.parsed("a time zone in quotes, or \"server\"", TimeZone::parse)
    });
    let outbox = keys.take("outbox", outbox);
    let has_url = keys.item("url").is_some();
    keys.end();

    if !has_url {
        return item.wrong("expected url, such as url = { env = \"SHOP_URL\" }, got none");
    }

    let default = Settings::new(name, url?);
    Some(Settings {
        connections,
        time_zone,
        outbox,
        receipts: receipts.unwrap_or(default.receipts),
        keep_receipts: keep_receipts.unwrap_or(default.keep_receipts),
        idle_timeout: idle_timeout.unwrap_or(default.idle_timeout),
        ..default
    })
}

fn read_url(item: Item<'_>, dir: &Path) -> Option<UrlSource> {
    if item.is_table() {
        return SecretSource::parse(item).map(UrlSource::Secret);
    }

    item.parsed(
        "{ env = \"VARIABLE\" }, { file = \"/path\" } or a URL in quotes",
        |text| UrlSource::written(text, dir),
    )
}

fn outbox(item: Item<'_>) -> Option<Outbox> {
    let keys = item.keys("a table with kinds, as in outbox = { kinds = [\"order_*\"] }")?;
    let kinds = keys.take("kinds", kind_patterns);
    let queues = keys.take("queues", kind_patterns);
    let keep = keys
        .take("keep", |item| item.duration_ms(KEEP_MS))
        .map_or(KEEP_SENT_ROWS, Duration::from_millis);
    let hold_ms = keys
        .take("hold", |item| item.duration_ms(0..=OUTBOX_HOLD_MS_MAX))
        .unwrap_or(HOLD_JOBS_MS);
    let has_kinds = keys.item("kinds").is_some();
    keys.end();

    if !has_kinds {
        return item.wrong(
            "expected kinds, the kinds that rows may name, such as [\"order_*\"], got none",
        );
    }

    Some(Outbox {
        kinds: kinds?,
        queues: queues.unwrap_or_else(|| vec!["*".to_owned()]),
        keep,
        hold_ms,
    })
}
