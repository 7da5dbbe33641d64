//! Derives the schemas of bodies and answers from their types, in forms that generators of clients turn into plain types.

use hourhand_admin::json::job_out::List;
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, transform_subschemas};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

type Object = Map<String, Value>;

/// Returns a schema, and adds those that it names to the generator.
pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

pub(crate) fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// The schema of a [`List`], which is named like its items in the plural.
pub(crate) fn page_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let name = match &*T::schema_name() {
        "Batch" => "Batches".to_owned(),
        "Canary" => "Canaries".to_owned(),
        item => format!("{item}s"),
    };
    let page = List::<T>::json_schema(generator);
    generator
        .definitions_mut()
        .insert(name.clone(), page.into());
    reference(&name)
}

pub(super) fn reference(name: &str) -> Schema {
    Schema::new_ref(format!("#/components/schemas/{name}"))
}

/// Collects the named schemas. An `Option` is a key that a request may lack, but that an answer has with `null`.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    answers: SchemaGenerator,
}

impl Schemas {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let answers = settings
            .clone()
            .for_serialize()
            .with_transform(RecursiveTransform(loosen));
        Self {
            requests: settings.with_transform(simplify).into(),
            answers: answers.with_transform(simplify).into(),
        }
    }

    pub(super) fn request(&mut self, of: SchemaOf) -> Value {
        of(&mut self.requests).into()
    }

    pub(super) fn answer(&mut self, of: SchemaOf) -> Value {
        of(&mut self.answers).into()
    }

    /// All of them. One that both sides use keeps the bounds of requests.
    pub(super) fn named(mut self) -> Object {
        let mut named = self.answers.take_definitions(true);
        named.extend(self.requests.take_definitions(true));
        named
    }
}

/// Answers may get new keys, and promise no bounds that come only from the types of their numbers.
fn loosen(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    schema.retain(|word, rule| match word.as_str() {
        "minimum" | "maximum" | "default" => false,
        "additionalProperties" => *rule != false,
        _ => true,
    });
}

fn simplify(schema: &mut Schema) {
    transform_subschemas(&mut simplify, schema);
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    // Formats such as `uint32` are Rust's own.
    schema.retain(|word, rule| {
        if word == "format" {
            *rule == "date-time"
        } else {
            !rule.is_null()
        }
    });
    if let Some(Value::String(text)) = schema.get_mut("description")
        && !text.contains("\n\n")
    {
        *text = text.replace('\n', " ");
    }
    // An object has `allOf` if several enums are flattened into it.
    if let Some(Value::Array(variants)) = schema.remove("oneOf").or_else(|| schema.remove("allOf"))
    {
        join_variants(schema, &variants);
    }
    if let Some(Value::Array(choices)) = schema.remove("anyOf") {
        let text_or_null = ["string", "null"];
        let plain = match &choices[..] {
            [.., last] if last["type"] != "null" => json!({"oneOf": choices}),
            [one, _] if *one == reference("Time") => {
                json!({"type": text_or_null, "format": "date-time"})
            }
            [one, _] if one["enum"].is_array() => {
                json!({"type": text_or_null, "enum": one["enum"]})
            }
            _ => json!({"anyOf": choices}),
        };
        merge(schema, &plain);
    }
    if let Some(value) = schema.remove("const") {
        schema.insert("enum".to_owned(), json!([value]));
    }
    if schema.contains_key("enum") && schema.remove("type").is_some_and(|types| types.is_array()) {
        merge(schema, &json!({"enum": [null]}));
    }
}

/// Turns the variants of an enum into one list of words, or into one object with the keys of all.
fn join_variants(schema: &mut Object, variants: &[Value]) {
    for mut variant in variants.iter().filter_map(Value::as_object).cloned() {
        if let Some(text) = variant.remove("description")
            && let Some(Value::Object(keys)) = variant.get_mut("properties")
            && let [only] = &mut Vec::from_iter(keys.values_mut())[..]
        {
            only["description"] = text;
        }
        if let Some(Value::Array(mut keys)) = variant.remove("required") {
            keys.retain(|key| {
                variants.iter().all(|other| {
                    other["required"]
                        .as_array()
                        .is_some_and(|own| own.contains(key))
                })
            });
            variant.extend((!keys.is_empty()).then(|| ("required".to_owned(), keys.into())));
        }
        merge(schema, &variant.into());
    }
}

/// Adds the rules, keys and allowed values that `schema` lacks.
fn merge(schema: &mut Object, other: &Value) {
    for (word, rule) in other.as_object().into_iter().flatten() {
        match (schema.get_mut(word), rule) {
            (None, _) => drop(schema.insert(word.clone(), rule.clone())),
            (Some(Value::Object(own)), _) => merge(own, rule),
            (Some(Value::Array(own)), Value::Array(more)) if word == "enum" => {
                own.extend_from_slice(more)
            }
            _ => {}
        }
    }
}
