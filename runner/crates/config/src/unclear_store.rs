//! Finds signs that the user means another store than the settings give. Jobs would then go where no runner looks.

use crate::SettingLayers;
use crate::store::STORE_DEFAULT;

/// The settings that choose a store, each with the words that people take for its variable.
const SPELLINGS: [(&str, &[&str]); 2] = [
    ("store", &["STORE", "STORAGE", "REDIS"]),
    ("namespace", &["NAMESPACE"]),
];
/// What people add to such a word.
const SUFFIXES: [&str; 5] = ["_URL", "_URI", "_DSN", "_PATH", "_FILE"];

/// Why it is unclear which store is meant, if it is.
pub(super) fn find_problem(layers: &SettingLayers) -> Option<String> {
    misspelled_variable(layers).or_else(|| unconfirmed_redis_url(layers))
}

fn misspelled_variable(layers: &SettingLayers) -> Option<String> {
    for (key, words) in SPELLINGS {
        // These would override the variable even if it were spelled right.
        if layers.find_outside_file(key).is_some() {
            continue;
        }

        if let Some(name) = layers.variable_names().find(|name| resembles(name, words)) {
            return Some(format!(
                "{name} is not a setting: expected HOURHAND_{}. Rename the variable, or unset it",
                key.to_uppercase()
            ));
        }
    }
    None
}

fn resembles(variable: &str, words: &[&str]) -> bool {
    let Some(name) = variable.strip_prefix("HOURHAND_") else {
        return false;
    };

    let name = name.to_uppercase();
    let without_suffix = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix));
    let stem = without_suffix.unwrap_or(&name);
    words
        .iter()
        .any(|word| strsim::osa_distance(stem, word) <= 1)
}

/// `REDIS_URL` is usually an application's cache, but earlier versions took it as the store, so jobs may wait there.
fn unconfirmed_redis_url(layers: &SettingLayers) -> Option<String> {
    let has_redis_url = layers.variable_names().any(|name| name == "REDIS_URL");
    if !has_redis_url || layers.find_chosen("store").is_some() {
        return None;
    }

    let package_default = layers.find_package_default("store");
    let embedded = package_default.map_or(STORE_DEFAULT.to_owned(), |found| found.text);
    Some(format!(
        "REDIS_URL is set, but no store is named, so it is unclear where your jobs are. If they are in that Redis, set \
         HOURHAND_STORE to the same URL. For the embedded store, write store = {:?} into hourhand.toml",
        crate::store::redact_url(&embedded)
    ))
}
