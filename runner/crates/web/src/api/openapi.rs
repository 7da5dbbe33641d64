//! The OpenAPI document, made from the routes and their types.

use http::StatusCode;
use serde_json::{Map, Value, json};

use self::schemas::{OpenApiSchemaCollector, schema_of, schema_ref};
use super::access::tokens::TokenRole;
use super::call::{AuthorizedApiRequest, BufferedHttpResponse};
use super::idempotency;
use super::problem::ApiErrorOut;
use super::routes::{AccessRequirement, ApiRoute, ROUTES};
use crate::api::RouteResult;

pub(super) mod choices;
pub(super) mod schemas;

/// The descriptions of routes and their statuses, and the parameters. After a change, `make
/// reference` writes docs/reference/routes.md.
const DESCRIPTIONS_JSON: &str = include_str!("openapi.json");

pub(super) async fn show(_: AuthorizedApiRequest) -> RouteResult {
    BufferedHttpResponse::json(StatusCode::OK, &document())
}

fn document() -> Value {
    let mut parts: Value = serde_json::from_str(DESCRIPTIONS_JSON)
        .expect("it is part of this program, and a test reads it");
    join_descriptions(&mut parts["routes"]);

    let mut schemas = OpenApiSchemaCollector::new();
    let mut paths: Map<String, Value> = Map::new();
    for route in ROUTES {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.as_str().to_lowercase()] = operation_object(
            route,
            &parts["routes"][route.id],
            &parts["parameters"],
            &mut schemas,
        );
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Hourhand",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Enqueue jobs, and see what became of them",
        },
        "paths": paths,
        "components": {
            "schemas": schemas.into_definitions(),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

/// JSON has no strings of several lines, so the file has long descriptions as lists of lines.
fn join_descriptions(routes: &mut Value) {
    for route in routes.as_object_mut().into_iter().flat_map(Map::values_mut) {
        if let Some(lines) = route["description"].as_array() {
            let lines: Vec<&str> = lines.iter().filter_map(Value::as_str).collect();
            route["description"] = json!(lines.join("\n"));
        }
    }
}

/// The parameters of a route in its path, query and headers. `parameters` defines them by name.
fn parameter_objects(route: &ApiRoute, parameters: &Value) -> Vec<Value> {
    let in_path = route.path.split(['{', '}']).nth(1).map(|name| {
        let schema = match name {
            "id" => "JobId",
            "batch" => "BatchName",
            "deploy" => "DeployId",
            _ => "Name",
        };
        json!({"name": name, "in": "path", "required": true, "schema": schema_ref(schema)})
    });

    let describe = |name: &str, location: &str| {
        let Value::Object(mut parameter) = parameters[name].clone() else {
            return Value::Null;
        };
        parameter.insert("name".to_owned(), json!(name));
        parameter.insert("in".to_owned(), json!(location));
        Value::Object(parameter)
    };
    let in_query = route.query.iter().map(|name| describe(name, "query"));
    let is_enqueue = route.access == AccessRequirement::Role(TokenRole::Enqueue);
    let headers: &[&str] = if is_enqueue {
        &[idempotency::HEADER, super::routes::enqueue::AGE_HEADER]
    } else {
        &[]
    };
    let in_header = headers.iter().map(|name| describe(name, "header"));

    in_path
        .into_iter()
        .chain(in_query)
        .chain(in_header)
        .collect()
}

fn operation_object(
    route: &ApiRoute,
    texts: &Value,
    parameters: &Value,
    schemas: &mut OpenApiSchemaCollector,
) -> Value {
    let error_response = response_object(
        "An error. After a 503, the change may still have been made",
        "application/problem+json",
        schemas.response_schema(schema_of::<ApiErrorOut>),
    );
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.summary,
        "parameters": parameter_objects(route, parameters),
        "responses": {"default": error_response},
    });
    if let Some(description) = texts.get("description") {
        operation["description"] = description.clone();
    }

    for (status, schema) in route.responses {
        let meaning = texts[status.to_string()].as_str().unwrap_or("Success");
        let schema = schemas.response_schema(*schema);
        let content_type = if schema["type"] == "string" {
            "text/plain"
        } else {
            "application/json"
        };
        operation["responses"][status.to_string()] = response_object(meaning, content_type, schema);
    }
    // `/healthz` and `/readyz`.
    let is_probe = route.path.ends_with('z');
    if is_probe {
        operation["responses"]["503"] = response_object(
            "The check fails",
            "application/json",
            schema_ref("Health").into(),
        );
    }

    if let Some(schema) = route.body {
        let content = json!({"application/json": {"schema": schemas.request_schema(schema)}});
        operation["requestBody"] = json!({"required": true, "content": content});
    }
    if route.access != AccessRequirement::Nothing {
        add_security(&mut operation, route.access);
    }
    operation
}

/// Documents which tokens may call an operation.
fn add_security(operation: &mut Value, access: AccessRequirement) {
    if access.requires_all_queues() {
        operation["x-all-queues"] = json!(true);
    }
    operation["x-role"] = json!(access.role().to_string());
    if access.accepts_deploy_role() {
        operation["x-other-role"] = json!(TokenRole::Deploy);
    }
    operation["security"] = json!([{"token": []}]);
}

fn response_object(description: &str, content_type: &str, schema: Value) -> Value {
    json!({"description": description, "content": {content_type: {"schema": schema}}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_schema_reference_resolves() {
        let document = document();
        let text = document.to_string();
        let mut references = 0;
        for part in text.split("#/components/schemas/").skip(1) {
            let name = part.split('"').next().expect("a name");
            assert!(
                document["components"]["schemas"].get(name).is_some(),
                "{name}"
            );
            references += 1;
        }
        assert!(references > 50);
        assert!(
            !text.contains("null,\"parameters\"") && !text.contains("[null"),
            "an unknown parameter"
        );
    }

    #[test]
    fn no_description_has_a_link_of_rustdoc() {
        let text = document().to_string();
        assert_eq!(
            text.find("[`")
                .and_then(|start| text[start..].split(']').next()),
            None
        );
    }

    /// Generated clients name their types after the schemas. An object within another one is
    /// `#[schemars(inline)]`.
    #[test]
    fn the_schemas_keep_their_names() {
        let document = document();
        let names = document["components"]["schemas"]
            .as_object()
            .expect("schemas")
            .keys();
        let expected = "Advance Batch BatchDeleted BatchName Batches BrokenSchedule Bulk Canaries Canary CanaryDecided \
            CanarySeen Changed DeployBegun DeployGivenUp DeployId DeployProgress DeployUnderWay Difference \
            Document Duration Edit EnqueueAnswer Enqueued FileHash FleetEvent FleetEvents \
            Handler Handlers Health Job JobId Jobs \
            Log Logs Name NewDeploy NewJob NewJobs NewSchedule Part PartWritten Paused Priority Problem \
            Queue Queues Release ReleaseChanges Releases Runner Runners Schedule ScheduleChanged \
            ScheduleListed Schedules SignInLink Slot State Step Time Unfinished WaitReason";
        assert_eq!(Vec::from_iter(names), Vec::from_iter(expected.split(' ')));
    }

    #[test]
    fn every_description_belongs_to_a_route_and_one_of_its_statuses() {
        let parts: Value = serde_json::from_str(DESCRIPTIONS_JSON).expect("JSON");
        for (id, texts) in parts["routes"].as_object().expect("routes") {
            let route = ROUTES.iter().find(|route| route.id == id).expect(id);
            for key in texts
                .as_object()
                .expect("texts")
                .keys()
                .filter(|key| *key != "description")
            {
                assert!(
                    route
                        .responses
                        .iter()
                        .any(|(status, _)| status.to_string() == *key),
                    "{id}: {key}"
                );
            }
        }
    }
}
