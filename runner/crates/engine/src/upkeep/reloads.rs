//! Records an event whenever the handlers directory changes what this runner serves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use hourhand_handlers::{HandlerRegistry, HandlersSnapshot};
use hourhand_store::Store;

type ServingModulesByName = BTreeMap<String, ModuleVersionAndKinds>;

struct ModuleVersionAndKinds {
    /// `MODULE+MANIFEST` in short hashes.
    version: String,
    kinds: Vec<Name>,
}

/// Runs as long as the runner. The handlers that load at startup cause no event.
pub(crate) async fn record_reloads(
    registry: HandlerRegistry,
    store: Arc<dyn Store>,
    runner: String,
) {
    let mut generations = registry.subscribe();
    registry.wait_for_startup().await;
    let mut before = serving_modules(&registry.snapshot());

    while generations.changed().await.is_ok() {
        let after = serving_modules(&registry.snapshot());
        for event in reload_events(&before, &after, &runner) {
            events::record_or_warn(&*store, event).await;
        }
        before = after;
    }
}

fn serving_modules(snapshot: &HandlersSnapshot) -> ServingModulesByName {
    let mut modules = ServingModulesByName::new();
    for (kind, handler) in snapshot.handlers() {
        let module = modules
            .entry(handler.name.clone())
            .or_insert_with(|| ModuleVersionAndKinds {
                version: handler.version.full_name(),
                kinds: Vec::new(),
            });
        module.kinds.push(kind.clone());
    }
    modules
}

fn reload_events(
    before: &ServingModulesByName,
    after: &ServingModulesByName,
    runner: &str,
) -> Vec<FleetEventRecord> {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let mut events = Vec::new();

    for name in names {
        let (change, module) = match (before.get(name), after.get(name)) {
            (None, Some(new)) => (format!("{name} added: {} serves", new.version), new),
            (Some(old), None) => (format!("{name} removed: {} served", old.version), old),
            (Some(old), Some(new)) if old.version != new.version => {
                let change = format!("{name} reloaded: {} replaces {}", new.version, old.version);
                (change, new)
            }
            _ => continue,
        };

        // The subject names no runner, so that all runners count the same change in one event.
        let text = format!("handler {change} on {runner}");
        let mut event = FleetEventRecord::new(FleetEventType::Reload, change, text);
        event.kinds.clone_from(&module.kinds);
        events.push(event);
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serving(versions: &[(&str, &str)]) -> ServingModulesByName {
        let module = |(name, version): &(&str, &str)| {
            let module = ModuleVersionAndKinds {
                version: (*version).to_owned(),
                kinds: vec![Name::new(name).unwrap()],
            };
            ((*name).to_owned(), module)
        };
        versions.iter().map(module).collect()
    }

    #[test]
    fn each_added_replaced_or_removed_module_is_an_event() {
        let before = serving(&[("gone", "1+none"), ("mail", "2+none"), ("same", "3+none")]);
        let after = serving(&[("mail", "2+a"), ("new", "4+none"), ("same", "3+none")]);

        let events = reload_events(&before, &after, "r1");

        assert_eq!(
            Vec::from_iter(events.iter().map(|event| event.text.as_str())),
            [
                "handler gone removed: 1+none served on r1",
                "handler mail reloaded: 2+a replaces 2+none on r1",
                "handler new added: 4+none serves on r1",
            ]
        );
        assert_eq!(events[1].kinds, [Name::new("mail").unwrap()]);
    }
}
