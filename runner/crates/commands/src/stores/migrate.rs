//! `hourhand store migrate`.

use std::path::Path;
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::StoreSettings;
use hourhand_config::setup::{self, MigrationStart, RecentRunner, RedisMigration};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::context::CommandContext;
use crate::print::output::{escape_line, print_note};

/// How often the heartbeats of recent runners are read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
struct StoreMigratedOut {
    /// False if the store needed no migration.
    migrated: bool,
}

pub(super) async fn run(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let settings = context.settings_of_existing_store()?;
    let migrated = match settings.url.file() {
        Some(file) => migrate_file(&settings, file).await?,
        None => migrate_redis(&setup::open_redis_migration(&settings)?).await?,
    };

    let address = setup::open_store_even_if_empty(&settings)?.address();
    let text = if migrated {
        format!("{address} is migrated: start the runners")
    } else {
        format!(
            "{address} needs no migration: the namespace {} is up to date or empty",
            settings.namespace
        )
    };
    context
        .out
        .json_or_text(&StoreMigratedOut { migrated }, &text);
    Ok(ExitCode::Done)
}

/// Opening the file migrates it.
async fn migrate_file(settings: &StoreSettings, file: &Path) -> Result<bool, ActionError> {
    let is_older = setup::is_older(file)?;
    setup::open_store(settings)?.identity().await?;
    Ok(is_older)
}

async fn migrate_redis(migration: &RedisMigration) -> Result<bool, ActionError> {
    let Some(entries) = begin_without_runners(migration).await? else {
        return Ok(false);
    };

    // It is visible on a terminal only.
    let bar = ProgressBar::new(entries);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {percent}%, {eta} to go") {
        bar.set_style(style.progress_chars("=> "));
    }

    let result = migration.finish(|entries| bar.inc(entries)).await;
    bar.finish_and_clear();
    result.map_err(|error| {
        ActionError::from(error)
            .with_appended_line("Run the command again: it continues the migration")
    })?;
    Ok(true)
}

/// Waits out the leases of runners that were killed, and begins. Returns the number of entries to read, or `None` if there
/// is nothing to migrate.
async fn begin_without_runners(migration: &RedisMigration) -> Result<Option<u64>, ActionError> {
    let mut first_seen: Option<Vec<RecentRunner>> = None;

    loop {
        let runners = match migration.begin().await? {
            MigrationStart::NotNeeded => return Ok(None),
            MigrationStart::Begun(entries) => return Ok(Some(entries)),
            MigrationStart::Blocked(runners) => runners,
        };

        let earlier = first_seen.get_or_insert_with(|| {
            print_wait(&runners);
            runners.clone()
        });
        let has_beaten = |runner: &&RecentRunner| {
            !earlier
                .iter()
                .any(|it| it.name == runner.name && it.beat == runner.beat)
        };
        if let Some(runner) = runners.iter().find(has_beaten) {
            return Err(ActionError::conflict(format!(
                "the runner {} still works on the store: stop all runners first. Nothing was changed",
                escape_line(&runner.name)
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_wait(runners: &[RecentRunner]) {
    if let Some(runner) = runners.iter().max_by_key(|runner| runner.lease_left) {
        print_note(&format!(
            "waiting up to {} s for the lease of the runner {} to end",
            runner.lease_left.as_secs() + 1,
            escape_line(&runner.name)
        ));
    }
}
