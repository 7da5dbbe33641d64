//! Converts the parts of the record of canaries that version 0.2 stored.
//!
//! That version has one canary for each kind, counts without a kind, and lists earlier candidates
//! only by their modules. Versions up to 0.6 kept these fields when they rewrote the record.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The fields that change. All others stay as they are.
#[derive(Serialize, Deserialize)]
struct Record {
    kinds: BTreeMap<String, Canary>,
    #[serde(default)]
    earlier: BTreeMap<String, Vec<Value>>,
    #[serde(default)]
    promoted: BTreeMap<String, Vec<Value>>,
    /// The modules of earlier candidates, oldest first, under each kind.
    #[serde(default, skip_serializing)]
    tried: BTreeMap<String, Vec<String>>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct Canary {
    stable: String,
    candidate: String,
    #[serde(default)]
    kinds: Vec<String>,
    count: Counts,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct Counts {
    #[serde(default)]
    step: BTreeMap<String, Value>,
    /// One part of the counts of the current step.
    #[serde(default, skip_serializing)]
    sides: Value,
    /// The other part.
    #[serde(default, skip_serializing)]
    before: Value,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// The record in today's form. `None` if it is empty or damaged.
pub fn convert_canaries(text: &str) -> Option<String> {
    let mut record: Record = serde_json::from_str(text).ok()?;

    for (kind, canary) in &mut record.kinds {
        canary.add_kinds(vec![kind.clone()]);
        canary.count.add_parts_to_step(kind);
    }
    record.drop_promotions_without_manifests();
    record.merge_canaries_of_one_module();
    for (kind, modules) in std::mem::take(&mut record.tried) {
        record.add_earlier_candidates(kind, modules);
    }

    serde_json::to_string(&record).ok()
}

impl Record {
    /// When version 0.2 rewrote the record, it dropped the manifests. A promotion that changed only the manifest then names
    /// the same version twice.
    fn drop_promotions_without_manifests(&mut self) {
        for promotions in self.promoted.values_mut() {
            promotions.retain(|promotion| {
                promotion["stable"] != promotion["candidate"]
                    || promotion["stable_manifest"].is_string()
            });
        }

        self.kinds.retain(|_, canary| {
            let is_promoted = canary.other.get("state") == Some(&json!("promoted"));
            !is_promoted
                || canary.stable != canary.candidate
                || canary.other.contains_key("stable_manifest")
        });
    }

    /// Of the canaries with the same versions, keeps the one that gives the candidate the fewest jobs.
    /// It gets the kinds of the others.
    fn merge_canaries_of_one_module(&mut self) {
        let is_of_0_2 = |_: &String, canary: &mut Canary| {
            !canary.other.contains_key("module") && !canary.other.contains_key("candidate_manifest")
        };
        let mut canaries: Vec<_> = self.kinds.extract_if(.., is_of_0_2).collect();
        canaries.sort_by_key(|(_, canary)| canary.boldness());

        let mut kept = BTreeMap::<(String, String), (String, Canary)>::new();
        for (kind, canary) in canaries {
            let versions = (canary.stable.clone(), canary.candidate.clone());
            match kept.get_mut(&versions) {
                Some((_, most_careful)) => most_careful.add_kinds(canary.kinds),
                None => {
                    kept.insert(versions, (kind, canary));
                }
            }
        }
        self.kinds.extend(kept.into_values());
    }

    /// Adds the modules that the record doesn't mention, as the oldest candidates of the kind.
    fn add_earlier_candidates(&mut self, kind: String, modules: Vec<String>) {
        let is_mentioned = |module: &String| {
            let mut current = self.kinds.values();
            let mut earlier = self.earlier.values().flatten();

            current.any(|canary| canary.kinds.contains(&kind) && canary.candidate == *module)
                || earlier.any(|past| past["candidate"] == *module && past["stable"] != "")
        };

        // Their stable versions are unknown.
        let candidates: Vec<Value> = modules
            .into_iter()
            .filter(|module| !is_mentioned(module))
            .map(|module| json!({"stable": "", "candidate": module, "is_open": false}))
            .collect();
        if !candidates.is_empty() {
            self.earlier
                .entry(kind)
                .or_default()
                .splice(..0, candidates);
        }
    }
}

impl Canary {
    fn add_kinds(&mut self, kinds: Vec<String>) {
        self.kinds.extend(kinds);
        self.kinds.sort();
        self.kinds.dedup();
    }

    /// Orders canaries by the share of jobs that their candidates run.
    fn boldness(&self) -> (u8, u64) {
        let field = |name| self.other.get(name).unwrap_or(&Value::Null);
        let step = field("step").as_u64().unwrap_or(0) as usize;

        match field("state").as_str() {
            Some("shadow") => (1, 0),
            Some("running") => (2, field("ramp")["steps"][step].as_u64().unwrap_or(0)),
            Some("promoted") => (3, 0),
            _ => (0, 0),
        }
    }
}

impl Counts {
    fn add_parts_to_step(&mut self, kind: &str) {
        for part in [self.sides.take(), self.before.take()] {
            if !part.is_null() {
                add_counts(self.step.entry(kind.to_owned()).or_default(), part);
            }
        }
    }
}

/// Adds each number of `more` to the one at the same place in `sum`.
fn add_counts(sum: &mut Value, more: Value) {
    match (sum, more) {
        (Value::Object(sums), Value::Object(more)) => {
            for (name, counts) in more {
                add_counts(sums.entry(name).or_insert(Value::Null), counts);
            }
        }
        (Value::Array(sums), Value::Array(more)) => {
            sums.resize(sums.len().max(more.len()), Value::Null);
            for (sum, count) in sums.iter_mut().zip(more) {
                add_counts(sum, count);
            }
        }
        (sum, more) => match sum.as_u64().zip(more.as_u64()) {
            Some((first, second)) => *sum = first.saturating_add(second).into(),
            None => *sum = more,
        },
    }
}
