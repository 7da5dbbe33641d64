//! The schemas of bodies and answers that have one of several types, or none.

#![expect(dead_code, reason = "only their schemas are used")]

use hourhand_admin::json::job_out::{EnqueuedOut, JobOut};
use hourhand_input::job_in::keys::NewJobSchema;
use hourhand_store::BATCH_MAX;
use schemars::JsonSchema;

/// One job, or several.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[schemars(rename = "NewJobs")]
pub(crate) enum EnqueueRequestSchema {
    One(Box<NewJobSchema>),
    Several(#[schemars(length(min = 1, max = BATCH_MAX))] Vec<NewJobSchema>),
}

/// The outcome of the enqueue. With `wait`, it is the job that has ended. For an array of jobs, it is an object with `items`.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[schemars(rename = "EnqueueAnswer")]
pub(crate) enum EnqueueResponseSchema<'a> {
    Enqueued(EnqueuedOut<'a>),
    Job(Box<JobOut<'a>>),
    Several {
        items: Vec<EnqueuedOut<'a>>,
        cursor: (),
    },
}

/// With `wait`, the job. Without `wait`, or if the store is unavailable, the outcome of the enqueue.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[schemars(rename = "Unfinished")]
pub(crate) enum Enqueue202ResponseSchema<'a> {
    Enqueued(EnqueuedOut<'a>),
    Job(Box<JobOut<'a>>),
}

/// An OpenAPI 3.1 document.
#[derive(JsonSchema)]
#[schemars(extend("required" = ["openapi", "paths"], "additionalProperties" = true))]
#[schemars(rename = "Document")]
pub(crate) struct OpenApiDocumentSchema {}
