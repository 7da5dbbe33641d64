//! The aliases of renamed kinds, in a manifest and in a module.

use super::*;

fn renamed_module() -> [HandlerMetadata; 1] {
    [HandlerMetadata {
        alias: Some(name("old")),
        cron: Some(("@daily".to_owned(), None)),
        ..module_metadata(RequestedGrants::default())
    }]
}

fn served(declared: &[HandlerMetadata], manifest: &str) -> Result<Vec<Name>, ValidationErrors> {
    served_kinds("k", declared, Some(&parse("k.toml", manifest)?))
}

#[test]
fn a_handler_serves_both_names_of_a_renamed_kind() {
    let module = renamed_module();
    for (declared, manifest) in [
        (&[][..], "alias = 'old'"),
        (&[], "alias = { k = 'old' }"),
        (&[], "kinds = ['old', 'k']\nalias = 'old'"),
        (&module, ""),
        (&module, "kinds = ['k', 'old']"),
    ] {
        let mut kinds = served(declared, manifest).unwrap();
        kinds.sort();
        assert_eq!(kinds, [name("k"), name("old")], "{manifest}");
    }
}

#[test]
fn a_renamed_kind_keeps_its_one_schedule() {
    let kinds = [name("k"), name("old")];
    let operator = RuntimeOperatorSettings::default();
    let by_kind = effective_settings_by_kind(&kinds, &renamed_module(), None, &operator).unwrap();

    let schedules = by_kind
        .iter()
        .map(|(_, settings)| settings.schedule.as_ref());
    let queues = Vec::from_iter(schedules.map(|schedule| Some(schedule?.queue.as_str())));
    assert_eq!(queues, [None, Some("old")]);
}

#[test]
fn an_alias_that_does_not_fit_is_refused() {
    for (manifest, reason) in [
        ("alias = 'k'", "got its present one"),
        ("alias = ['a']", "old name in quotes"),
        ("alias = 'a.*'", "got the pattern"),
        ("kinds = ['a', 'b']\nalias = 'old'", "several kinds"),
        ("alias = { old = 'k' }", "a kind that the handler serves"),
        ("alias = { k = 'a', a = 'b' }", "a is there more than once"),
        ("alias = { app.k = 'app.old' }", "both names in quotes"),
    ] {
        let message = served(&[], manifest).unwrap_err().to_string();
        assert!(message.contains(reason), "{manifest}: {message}");
    }

    for (manifest, reason) in [
        ("alias = 'old'", "in its code"),
        ("kinds = ['k']", "add old"),
        ("kinds = ['old']", "add k"),
    ] {
        let message = served(&renamed_module(), manifest).unwrap_err().to_string();
        assert!(message.contains(reason), "{manifest}: {message}");
    }
}
