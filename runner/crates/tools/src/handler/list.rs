//! `handler list`: lists the handlers in a directory, loaded as in a runner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::json::grants_out::in_short;
use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::jobs::listing;
use hourhand_commands::local::load::load;
use hourhand_commands::print::output::{note, plain};
use hourhand_commands::print::table::Table;
use hourhand_handlers::which_serves::Source;
use hourhand_handlers::{IgnoredFile, PinStatus, RegistryConfig, Snapshot, Versions};
use hourhand_util::units::rfc3339;

use super::fleet::Fleet;

/// Loads the handlers directory and lists its handlers.
pub(super) async fn run(context: &mut Context) -> Result<ExitCode, ActionError> {
    let (dir, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
    hourhand_config::setup::check_handlers_dir(&dir)
        .map_err(|e| ActionError::usage(format!("{e:#}")))?;
    let versions = cache_dir
        .as_deref()
        .map(|cache| Versions::of_folder(cache, &dir).read_only());
    let settings = context.layers.operator();
    let operator = Arc::new(hourhand_config::setup::operator_with_known_secrets(
        settings,
    ));
    let config = RegistryConfig {
        operator,
        versions,
        ..RegistryConfig::new(dir)
    };
    let (registry, _sandbox) = load(config, cache_dir, settings, None).await?;
    let fleet = Fleet::ask(context).await;
    if let Some(canaries) = &fleet.canaries {
        registry.follow(Arc::clone(canaries));
        registry.settled().await;
    }
    Ok(show(context, &fleet, &registry.snapshot(), "directory").await)
}

/// Prints handlers, and names the runners that serve other versions. `place` is the word for where new versions arrive.
pub(super) async fn show(
    context: &mut Context,
    fleet: &Fleet,
    snapshot: &Snapshot,
    place: &str,
) -> ExitCode {
    let versions = snapshot
        .handlers()
        .map(|(kind, handler)| (kind.clone(), handler.version.full_name()));
    for line in fleet.differing(&versions.collect(), Duration::ZERO).await {
        note(&plain(&format!("warning: {line}")));
    }
    for IgnoredFile { file, reason } in &snapshot.ignored {
        let file = file.display();
        note(&plain(&format!("warning: {file} has no effect: {reason}")));
    }
    if context.out.json() {
        listing::whole(
            context,
            snapshot.files.iter().map(HandlerOut::from).collect(),
        );
        return ExitCode::Done;
    }
    let mut table = Table::new(&[
        "kind", "status", "file", "sha256", "timeout", "memory", "grants", "compiled", "pinned",
        "error",
    ]);
    for handler in &snapshot.files {
        table.row([
            handler.kind.clone(),
            format!(
                "{}{}",
                handler.status,
                if handler.steps { ", steps" } else { "" }
            ),
            match handler.file.file_name().unwrap_or_default().display() {
                file if handler.source == Some(Source::Promoted) => format!("promoted over {file}"),
                file => file.to_string(),
            },
            handler
                .sha256
                .as_deref()
                .map(|s| s.chars().take(12).collect())
                .unwrap_or_default(),
            format!("{} ms", handler.limits.timeout_ms),
            format!("{} MiB", handler.limits.memory_bytes >> 20),
            in_short(&handler.grants),
            handler.build.as_ref().map_or_else(String::new, |build| {
                build
                    .compile_ms
                    .map_or_else(|| "from cache".to_owned(), |ms| format!("{ms} ms"))
            }),
            handler
                .pin
                .as_ref()
                .map(|pin| pinned(pin, place))
                .unwrap_or_default(),
            handler.error.clone().unwrap_or_default(),
        ]);
    }
    table.print(&mut context.out, "no handlers");
    let notes: BTreeSet<&String> = snapshot
        .files
        .iter()
        .flat_map(|handler| &handler.notes)
        .collect();
    for text in notes {
        note(&format!("note: {}", plain(text)));
    }
    ExitCode::Done
}

/// `since 2026-12-01T09:00:00Z, directory has 0123456789ab`
fn pinned(pin: &PinStatus, place: &str) -> String {
    let folder = pin.folder_sha256.as_deref().map_or_else(
        || format!("no module in the {place}"),
        |sha256| match sha256.starts_with(&pin.wanted) {
            true => format!("same module in the {place}"),
            false => format!("{place} has {}", &sha256[..12]),
        },
    );
    format!("since {}, {folder}", rfc3339(pin.since_ms))
}
