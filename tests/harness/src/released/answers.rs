//! Compares a recorded answer with today's, which may have more keys.

use std::collections::BTreeSet;

use serde_json::Value;

/// In a recorded answer, this stands for text for people, or for a value that changes by itself. Only its key must stay.
const ANY: &str = "(any)";

/// Fails unless `now` has the recorded `answer`, or the recorded `keys`.
pub fn assert_answer(ask: &str, recorded: &Value, now: &str) {
    let json = || {
        serde_json::from_str::<Value>(now).unwrap_or_else(|error| panic!("{ask}: {error}: {now}"))
    };

    if !recorded["answer"].is_null() {
        assert_holds(ask, &recorded["answer"], &json());
    }

    if let Some(before) = recorded["keys"].as_array().filter(|keys| !keys.is_empty()) {
        let keys = keys_of("", &json());
        for key in before {
            assert!(
                keys.contains(key.as_str().expect("a key")),
                "{ask}: {key} is missing: {now}"
            );
        }
    }
}

/// The paths of all keys, such as `.items[].id`.
fn keys_of(at: &str, value: &Value) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for (key, inner) in value.as_object().into_iter().flatten() {
        let path = format!("{at}.{key}");
        keys.extend(keys_of(&path, inner));
        keys.insert(path);
    }
    for item in value.as_array().into_iter().flatten() {
        keys.extend(keys_of(&format!("{at}[]"), item));
    }
    keys
}

/// Fails unless `now` has each value of `before`. It may have more keys, and queues in another order: those that need attention come
/// first.
pub fn assert_holds(at: &str, before: &Value, now: &Value) {
    match (before, now) {
        (Value::String(before), _) if before == ANY => {}
        (Value::Object(before), Value::Object(now)) => {
            for (key, value) in before {
                let Some(now) = now.get(key) else {
                    panic!("{at}: {key} is missing")
                };
                assert_holds(&format!("{at}.{key}"), value, now);
            }
        }
        (Value::Array(before), Value::Array(now)) => {
            assert_eq!(before.len(), now.len(), "{at}: {now:#?}");
            for (index, before) in before.iter().enumerate() {
                let is_queue = before["served"].is_boolean();
                let same_queue = now
                    .iter()
                    .find(|now| is_queue && now["queue"] == before["queue"]);
                let item = same_queue.unwrap_or(&now[index]);
                assert_holds(&format!("{at}[{index}]"), before, item);
            }
        }
        _ => assert_eq!(before, now, "{at}"),
    }
}

/// The lines of metrics.txt for a page of metrics: each metric with its type, and with each label. Fixed words of labels count too.
pub(super) fn metrics_of(page: &str) -> BTreeSet<String> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let mut found: BTreeSet<String> = types.map(str::to_owned).collect();

    for line in page.lines() {
        let Some((series, _)) = line.split_once('}') else {
            continue;
        };
        let Some((name, labels)) = series.split_once('{') else {
            continue;
        };

        for (label, value) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
            found.insert(format!("{name} {label}"));
            found.insert(format!("{name} {label}={}", value.trim_matches('"')));
        }
    }
    found
}
