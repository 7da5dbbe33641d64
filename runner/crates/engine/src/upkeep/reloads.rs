//! Records an event whenever the handlers directory changes what this runner serves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_fleet::events::{self, Event, Sort};
use hourhand_handlers::{Registry, Snapshot};
use hourhand_store::Store;

type Modules = BTreeMap<String, ServingModule>;

struct ServingModule {
    /// `MODULE+MANIFEST` in short hashes.
    version: String,
    kinds: Vec<Name>,
}

/// Runs as long as the runner. The handlers that load at startup cause no event.
pub(crate) async fn record_reloads(registry: Registry, store: Arc<dyn Store>, runner: String) {
    let mut generations = registry.subscribe();
    registry.settled().await;
    let mut before = modules(&registry.snapshot());

    while generations.changed().await.is_ok() {
        let after = modules(&registry.snapshot());
        for event in changes(&before, &after, &runner) {
            events::note(&*store, event).await;
        }
        before = after;
    }
}

fn modules(snapshot: &Snapshot) -> Modules {
    let mut modules = Modules::new();
    for (kind, handler) in snapshot.handlers() {
        let module = modules
            .entry(handler.name.clone())
            .or_insert_with(|| ServingModule {
                version: handler.version.full_name(),
                kinds: Vec::new(),
            });
        module.kinds.push(kind.clone());
    }
    modules
}

fn changes(before: &Modules, after: &Modules, runner: &str) -> Vec<Event> {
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
        let mut event = Event::new(Sort::Reload, change, text);
        event.kinds.clone_from(&module.kinds);
        events.push(event);
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serving(versions: &[(&str, &str)]) -> Modules {
        let module = |(name, version): &(&str, &str)| {
            let module = ServingModule {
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

        let events = changes(&before, &after, "r1");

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
