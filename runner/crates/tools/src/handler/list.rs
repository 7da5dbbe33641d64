//! `handler list`: lists the handlers in a directory, loaded as in a runner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::json::grants_out::summarize_grants;
use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::jobs::listing;
use hourhand_commands::local::load::{single_job_config, start_registry};
use hourhand_commands::print::output::{escape_line, print_note};
use hourhand_commands::print::table::TextTable;
use hourhand_config::HandlerDirs;
use hourhand_core::names::Name;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_handlers::{
    HandlerRegistryConfig, HandlerVersionCache, HandlersSnapshot, IgnoredFile, VersionPinStatus,
    patterns,
};
use hourhand_util::units::rfc3339;

use super::fleet::BestEffortFleetReader;
use crate::{SHORT_HASH_DIGITS, print_warnings};

/// Loads the handlers directory and lists its handlers.
pub(super) async fn run(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let HandlerDirs {
        handlers: dir,
        cache_dir,
    } = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
    hourhand_config::setup::check_handlers_dir(&dir)
        .map_err(|error| ActionError::usage(format!("{error:#}")))?;

    let versions = cache_dir
        .as_deref()
        .map(|cache| HandlerVersionCache::for_directory(cache, &dir).read_only());
    let settings = context.layers.operator();
    let operator = Arc::new(hourhand_config::setup::operator_with_known_secrets(
        settings,
    ));
    let config = HandlerRegistryConfig {
        operator,
        versions,
        ..HandlerRegistryConfig::new(dir)
    };
    let (registry, _sandbox) =
        start_registry(config, single_job_config(cache_dir, settings)).await?;

    let fleet = BestEffortFleetReader::connect_or_offline(context).await;
    if let Some(canaries) = &fleet.canaries {
        registry.apply_promotions(Arc::clone(canaries));
        registry.wait_for_startup().await;
    }

    Ok(print_handlers(context, &fleet, &registry.snapshot(), "directory").await)
}

/// Prints handlers, and names the runners that serve other versions. `origin_label` is the word for
/// where new versions arrive.
pub(super) async fn print_handlers(
    context: &mut CommandContext,
    fleet: &BestEffortFleetReader,
    snapshot: &HandlersSnapshot,
    origin_label: &str,
) -> ExitCode {
    let versions = snapshot
        .handlers()
        .map(|(kind, handler)| (kind.clone(), handler.version.full_name()));
    let differing = fleet
        .describe_differing_runners(&versions.collect(), Duration::ZERO)
        .await;
    print_warnings(&differing);
    for IgnoredFile { file, reason } in &snapshot.ignored {
        let file = file.display();
        print_note(&escape_line(&format!(
            "warning: {file} has no effect: {reason}"
        )));
    }

    if context.out.is_json() {
        let handlers = snapshot.files.iter().map(HandlerOut::from).collect();
        listing::print_json_list(context, handlers);
        return ExitCode::Done;
    }

    handlers_table(snapshot, origin_label).print(&mut context.out, "no handlers");
    let notes: BTreeSet<&String> = snapshot
        .files
        .iter()
        .flat_map(|handler| &handler.notes)
        .collect();
    for text in notes {
        print_note(&format!("note: {}", escape_line(text)));
    }
    ExitCode::Done
}

fn handlers_table(snapshot: &HandlersSnapshot, origin_label: &str) -> TextTable {
    let mut table = TextTable::new(&[
        "kind", "status", "file", "sha256", "timeout", "memory", "grants", "compiled", "pinned",
        "error",
    ]);

    for handler in &snapshot.files {
        let steps = if handler.has_steps { ", steps" } else { "" };
        let mut aliases = handler.grants.aliases.iter();
        let renamed = match aliases.find(|(kind, _)| kind.as_str() == handler.kind) {
            Some((_, alias)) => format!(", stored as {alias}"),
            None => String::new(),
        };
        let file_name = handler.file.file_name().unwrap_or_default().display();
        let file = match handler.source {
            Some(ServingVersionSource::Promoted) => format!("promoted over {file_name}"),
            _ => file_name.to_string(),
        };
        let sha256 = handler.sha256.as_deref().unwrap_or_default();
        let compiled = match &handler.build {
            Some(build) => match build.compile_ms {
                Some(ms) => format!("{ms} ms"),
                None => "from cache".to_owned(),
            },
            None => String::new(),
        };
        let pin = handler
            .pin
            .as_ref()
            .map(|pin| describe_pin(pin, origin_label));

        table.add_row([
            Name::new(&handler.kind).map_or(handler.kind.clone(), |kind| patterns::format(&kind)),
            format!("{}{steps}{renamed}", handler.status),
            file,
            sha256.chars().take(SHORT_HASH_DIGITS).collect(),
            format!("{} ms", handler.limits.timeout_ms),
            format!("{} MiB", handler.limits.memory_bytes >> 20),
            summarize_grants(&handler.grants),
            compiled,
            pin.unwrap_or_default(),
            handler.error.clone().unwrap_or_default(),
        ]);
    }
    table
}

/// A text such as `since 2026-12-01T09:00:00Z, directory has 0123456789ab`.
fn describe_pin(pin: &VersionPinStatus, origin_label: &str) -> String {
    let unpinned = match pin.directory_sha256.as_deref() {
        None => format!("no module in the {origin_label}"),
        Some(sha256) if sha256.starts_with(&pin.hash_or_error) => {
            format!("same module in the {origin_label}")
        }
        Some(sha256) => format!("{origin_label} has {}", &sha256[..SHORT_HASH_DIGITS]),
    };
    format!("since {}, {unpinned}", rfc3339(pin.since_ms))
}
