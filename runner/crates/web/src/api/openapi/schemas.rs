//! Derives the schemas of bodies and answers from their types, in forms that generators of clients
//! turn into plain types.

use hourhand_admin::json::job_out::ListPageOut;
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, transform_subschemas};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

type JsonObject = Map<String, Value>;

/// Returns a schema, and adds those that it names to the generator.
pub(crate) type JsonSchemaFn = fn(&mut SchemaGenerator) -> Schema;

pub(crate) fn schema_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// The schema of a [`ListPageOut`], which is named like its items in the plural.
pub(crate) fn page_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let name = match &*T::schema_name() {
        "Batch" => "Batches".to_owned(),
        "Canary" => "Canaries".to_owned(),
        item => format!("{item}s"),
    };
    let page = ListPageOut::<T>::json_schema(generator);
    generator
        .definitions_mut()
        .insert(name.clone(), page.into());
    schema_ref(&name)
}

pub(super) fn schema_ref(name: &str) -> Schema {
    Schema::new_ref(format!("#/components/schemas/{name}"))
}

/// Collects the named schemas. An `Option` is a key that a request may lack, but that an answer has
/// with `null`.
pub(super) struct OpenApiSchemaCollector {
    requests: SchemaGenerator,
    answers: SchemaGenerator,
}

impl OpenApiSchemaCollector {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let answers = settings
            .clone()
            .for_serialize()
            .with_transform(RecursiveTransform(remove_constraints));
        Self {
            requests: settings.with_transform(simplify).into(),
            answers: answers.with_transform(simplify).into(),
        }
    }

    pub(super) fn request_schema(&mut self, generate: JsonSchemaFn) -> Value {
        generate(&mut self.requests).into()
    }

    pub(super) fn response_schema(&mut self, generate: JsonSchemaFn) -> Value {
        generate(&mut self.answers).into()
    }

    /// All named schemas. One that requests and responses share keeps the bounds of requests.
    pub(super) fn into_definitions(mut self) -> JsonObject {
        let mut named = self.answers.take_definitions(true);
        named.extend(self.requests.take_definitions(true));
        named
    }
}

/// Answers may get new keys, and promise no bounds that come only from the types of their numbers.
fn remove_constraints(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    schema.retain(|keyword, rule| match keyword.as_str() {
        "minimum" | "maximum" | "default" => false,
        "additionalProperties" => *rule != false,
        _ => true,
    });
}

/// Rewrites a schema and its subschemas into the forms that client generators support.
fn simplify(schema: &mut Schema) {
    transform_subschemas(&mut simplify, schema);
    let Some(schema) = schema.as_object_mut() else {
        return;
    };

    // Formats such as `uint32` are Rust's own.
    schema.retain(|keyword, rule| {
        if keyword == "format" {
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
        merge(schema, &simplify_any_of(&choices));
    }

    if let Some(value) = schema.remove("const") {
        schema.insert("enum".to_owned(), json!([value]));
    }
    // An enum needs no type. A list of types means that it is nullable.
    if schema.contains_key("enum") && schema.remove("type").is_some_and(|types| types.is_array()) {
        merge(schema, &json!({"enum": [null]}));
    }
}

/// Replaces `anyOf` by `oneOf`, or by a nullable string for an optional time or enum.
fn simplify_any_of(choices: &[Value]) -> Value {
    let text_or_null = ["string", "null"];
    match choices {
        [.., last] if last["type"] != "null" => json!({"oneOf": choices}),
        [inner, _] if *inner == schema_ref("Time") => {
            json!({"type": text_or_null, "format": "date-time"})
        }
        [inner, _] if inner["enum"].is_array() => {
            json!({"type": text_or_null, "enum": inner["enum"]})
        }
        _ => json!({"anyOf": choices}),
    }
}

/// Turns the variants of an enum into one list of words, or into one object with the keys of all.
fn join_variants(schema: &mut JsonObject, variants: &[Value]) {
    let is_required_by_all = |key: &Value| {
        variants.iter().all(|variant| {
            variant["required"]
                .as_array()
                .is_some_and(|required| required.contains(key))
        })
    };

    for mut variant in variants.iter().filter_map(Value::as_object).cloned() {
        if let Some(text) = variant.remove("description")
            && let Some(Value::Object(keys)) = variant.get_mut("properties")
            && let [only] = &mut Vec::from_iter(keys.values_mut())[..]
        {
            only["description"] = text;
        }

        if let Some(Value::Array(mut keys)) = variant.remove("required") {
            keys.retain(is_required_by_all);
            if !keys.is_empty() {
                variant.insert("required".to_owned(), keys.into());
            }
        }
        merge(schema, &variant.into());
    }
}

/// Adds the rules, keys and allowed values that `schema` lacks.
fn merge(schema: &mut JsonObject, other: &Value) {
    for (keyword, rule) in other.as_object().into_iter().flatten() {
        match (schema.get_mut(keyword), rule) {
            (None, _) => drop(schema.insert(keyword.clone(), rule.clone())),
            (Some(Value::Object(own)), _) => merge(own, rule),
            (Some(Value::Array(own)), Value::Array(more)) if keyword == "enum" => {
                own.extend_from_slice(more)
            }
            _ => {}
        }
    }
}
