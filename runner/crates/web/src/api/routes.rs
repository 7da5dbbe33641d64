//! The table of all routes, and the router that is built from it.

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request};
use axum::routing::{MethodFilter, on};
use hourhand_admin::json::batch_out::{BatchDeletedOut, BatchOut};
use hourhand_admin::json::deploy_bodies::{
    DiscardPendingDeployResponse, ReleaseSwitchOptions, UploadFileChunkRequest,
    UploadFileChunkResponse,
};
use hourhand_admin::json::event_out::FleetEventOut;
use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::json::job_out::{AttemptLogOut, EnqueuedOut, JobOut};
use hourhand_admin::json::schedule_out::{ScheduleDetailsOut, ScheduleIn, SchedulePageOut};
use hourhand_admin::json::stats_out::RunnersOut;
use hourhand_admin::operate::act;
use hourhand_admin::operate::canaries::CanaryOut;
use hourhand_admin::operate::queues::{QueueDetailsOut, QueuePausedOut};
use hourhand_admin::operate::releases::list::ReleaseListOut;
use hourhand_admin::operate::releases::{BeginDeployRequest, BeginDeployResponse, DeployProgress};
use hourhand_admin::operate::schedules::ScheduleChangeOut;
use hourhand_input::job_in::keys::JobEditSchema;
use http::{Method, StatusCode};

use super::access::sign_in;
use super::access::tokens::TokenRole;
use super::call::{AuthorizedApiRequest, handle_request};
use super::openapi::choices::{
    Enqueue202ResponseSchema, EnqueueRequestSchema, EnqueueResponseSchema, OpenApiDocumentSchema,
};
use super::openapi::schemas::{JsonSchemaFn, page_of, schema_of};
use super::{ApiError, ApiState, openapi};
use crate::api::RouteResult;

pub(crate) mod batches;
pub(crate) mod bulk;
pub(crate) mod canaries;
pub(crate) mod dead;
pub(crate) mod enqueue;
pub(crate) mod events;
pub(crate) mod filter;
pub(crate) mod health;
pub(crate) mod jobs;
pub(crate) mod page;
pub(crate) mod queues;
pub(crate) mod releases;
pub(crate) mod result;
pub(crate) mod runner;
pub(crate) mod schedules;

/// The token that a route or page requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessRequirement {
    /// No token.
    Nothing,
    /// A token with this role. One that is bound to queues and kinds reaches only those.
    Role(TokenRole),
    /// A token that may read, and is bound to no queues.
    AllQueues,
    /// The same, or a token that may deploy.
    AllQueuesOrDeploy,
    /// A token that may read or deploy.
    ReadOrDeploy,
    /// A token with the role admin that is bound to no queues, or one that may deploy.
    AdminOrDeploy,
}

impl AccessRequirement {
    /// The role that a token needs, unless it is accepted for its role deploy.
    pub(super) fn role(self) -> TokenRole {
        match self {
            Self::Role(role) => role,
            Self::AdminOrDeploy => TokenRole::Admin,
            Self::Nothing | Self::AllQueues | Self::AllQueuesOrDeploy | Self::ReadOrDeploy => {
                TokenRole::Read
            }
        }
    }

    /// Whether the role deploy can replace [`Self::role`].
    pub(super) fn accepts_deploy_role(self) -> bool {
        matches!(
            self,
            Self::AllQueuesOrDeploy | Self::ReadOrDeploy | Self::AdminOrDeploy
        )
    }

    /// Whether bound tokens are rejected.
    pub(super) fn requires_all_queues(self) -> bool {
        matches!(
            self,
            Self::AllQueues | Self::AllQueuesOrDeploy | Self::AdminOrDeploy
        )
    }
}

type RouteFuture = Pin<Box<dyn Future<Output = RouteResult> + Send>>;

/// A route, for the router and for the OpenAPI document.
pub(super) struct ApiRoute {
    /// Its `operationId`, which names a method of generated clients. It must stay as it is.
    pub(super) id: &'static str,
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) access: AccessRequirement,
    pub(super) summary: &'static str,
    /// Its parameters, by name.
    pub(super) query: &'static [&'static str],
    /// The schema of its body.
    pub(super) body: Option<JsonSchemaFn>,
    /// Successful responses: status and schema. A `String` is plain text.
    pub(super) responses: &'static [(u16, JsonSchemaFn)],
    pub(super) run: fn(AuthorizedApiRequest) -> RouteFuture,
}

const READ: AccessRequirement = AccessRequirement::Role(TokenRole::Read);
const CANCEL: AccessRequirement = AccessRequirement::Role(TokenRole::Cancel);
const ADMIN: AccessRequirement = AccessRequirement::Role(TokenRole::Admin);
const DEPLOY: AccessRequirement = AccessRequirement::Role(TokenRole::Deploy);
const JOB_PARAMS: &[&str] = &["queue", "job"];
const LIST_PARAMS: &[&str] = &[
    "kind", "queue", "state", "retrying", "error", "since", "limit", "cursor",
];
const DEAD_PARAMS: &[&str] = &["kind", "queue", "error", "since", "limit", "cursor"];

macro_rules! routes {
    ($($id:ident: $method:ident $path:literal $needs:expr, $summary:literal, $query:expr, $body:expr, $answers:expr, $run:path;)*) => {
        /// All routes.
        pub(super) static ROUTES: &[ApiRoute] = &[$(ApiRoute {
            id: stringify!($id),
            method: Method::$method,
            path: $path,
            access: $needs,
            summary: $summary,
            query: $query,
            body: $body,
            responses: $answers,
            run: |call| Box::pin($run(call)),
        }),*];
    };
}

// Each entry has: id, method, path, access; summary; parameters, body, responses; function.
routes! {
    enqueueJobs: POST "/v1/jobs" AccessRequirement::Role(TokenRole::Enqueue),
        "Enqueue a job, or several: all or none",
        &["wait"],
        Some(schema_of::<EnqueueRequestSchema>),
        &[(200, schema_of::<EnqueueResponseSchema>), (201, schema_of::<EnqueuedOut>), (202, schema_of::<Enqueue202ResponseSchema>)],
        enqueue::enqueue;

    listJobs: GET "/v1/jobs" READ,
        "List jobs",
        LIST_PARAMS, None, &[(200, page_of::<JobOut>)],
        jobs::list;

    getJob: GET "/v1/jobs/{id}" READ,
        "Show a job, with what it waits for",
        JOB_PARAMS, None, &[(200, schema_of::<JobOut>)],
        jobs::show;

    deleteJob: DELETE "/v1/jobs/{id}" ADMIN,
        "Delete a job that is not running",
        JOB_PARAMS, None, &[(200, schema_of::<act::JobChangeOut>)],
        jobs::delete;

    getJobLogs: GET "/v1/jobs/{id}/logs" READ,
        "Get the logs of a job's attempts",
        JOB_PARAMS, None, &[(200, page_of::<AttemptLogOut>)],
        jobs::logs;

    getJobResult: GET "/v1/jobs/{id}/result" AccessRequirement::Role(TokenRole::Result),
        "Wait for the end of a job, and show it with its result or error",
        &["queue", "job", "wait"], None, &[(200, schema_of::<JobOut>), (202, schema_of::<JobOut>)],
        result::show;

    cancelJob: POST "/v1/jobs/{id}/cancel" CANCEL,
        "Cancel a waiting or running job",
        JOB_PARAMS, None, &[(200, schema_of::<act::JobChangeOut>)],
        jobs::cancel;

    retryJob: POST "/v1/jobs/{id}/retry" ADMIN,
        "Run a dead or cancelled job again as new, or a scheduled one now",
        &["queue", "job", "again"], None, &[(200, schema_of::<act::JobChangeOut>)],
        jobs::retry;

    rescheduleJob: POST "/v1/jobs/{id}/reschedule" CANCEL,
        "Change the due time of a waiting job",
        &["queue", "job", "delay", "at"], None, &[(200, schema_of::<JobOut>)],
        jobs::reschedule;

    editJob: POST "/v1/jobs/{id}/edit" ADMIN,
        "Change the payload or deadline of a job that is not running: it keeps its id, its key and its place",
        &["queue", "job", "again"], Some(schema_of::<JobEditSchema>), &[(200, schema_of::<act::JobChangeOut>)],
        jobs::edit;

    changeJobs: POST "/v1/bulk" CANCEL,
        "Retry, run now, cancel or delete all jobs that match a filter. The roles depend on the action",
        &["action", "kind", "queue", "state", "retrying", "error", "since", "until", "wait", "again"],
        None,
        &[(200, schema_of::<bulk::BulkProgressOut>), (202, schema_of::<bulk::BulkProgressOut>)],
        bulk::change_jobs;

    listBatches: GET "/v1/batches" READ,
        "List batches",
        &["limit", "cursor"], None, &[(200, page_of::<BatchOut>)],
        batches::list;

    getBatch: GET "/v1/batches/{batch}" READ,
        "Show a batch",
        &[], None, &[(200, schema_of::<BatchOut>)],
        batches::show;

    deleteBatch: DELETE "/v1/batches/{batch}" ADMIN,
        "Delete the job counts of a batch whose jobs have all ended",
        &[], None, &[(200, schema_of::<BatchDeletedOut>)],
        batches::delete;

    listDeadLetters: GET "/v1/dead" READ,
        "List dead letters",
        DEAD_PARAMS, None, &[(200, page_of::<JobOut>)],
        dead::list;

    listQueues: GET "/v1/queues" READ,
        "Count the jobs of the queues that are in use",
        &["limit", "cursor"], None, &[(200, page_of::<QueueDetailsOut>)],
        queues::list;

    getQueue: GET "/v1/queues/{queue}" READ,
        "Count the jobs of a queue",
        &[], None, &[(200, schema_of::<QueueDetailsOut>)],
        queues::show;

    pauseQueue: POST "/v1/queues/{queue}/pause" ADMIN,
        "Pause a queue: runners take no jobs from it",
        &[], None, &[(200, schema_of::<QueuePausedOut>)],
        queues::pause;

    resumeQueue: POST "/v1/queues/{queue}/resume" ADMIN,
        "Resume a paused queue",
        &[], None, &[(200, schema_of::<QueuePausedOut>)],
        queues::resume;

    listSchedules: GET "/v1/schedules" READ,
        "List schedules",
        &["limit", "cursor"], None, &[(200, schema_of::<SchedulePageOut>)],
        schedules::list;

    setSchedule: POST "/v1/schedules" ADMIN,
        "Add a schedule, or change the one with this name",
        &[], Some(schema_of::<ScheduleIn>), &[(200, schema_of::<ScheduleChangeOut>)],
        schedules::add;

    getSchedule: GET "/v1/schedules/{name}" READ,
        "Show a schedule, with its next times",
        &[], None, &[(200, schema_of::<ScheduleDetailsOut>)],
        schedules::show;

    deleteSchedule: DELETE "/v1/schedules/{name}" ADMIN,
        "Remove a schedule, with its jobs that have not started",
        &[], None, &[(200, schema_of::<ScheduleChangeOut>)],
        schedules::remove;

    pauseSchedule: POST "/v1/schedules/{name}/pause" ADMIN,
        "Pause a schedule: its times are skipped until you resume it",
        &[], None, &[(200, schema_of::<ScheduleChangeOut>)],
        schedules::pause;

    resumeSchedule: POST "/v1/schedules/{name}/resume" ADMIN,
        "Resume a paused schedule",
        &[], None, &[(200, schema_of::<ScheduleChangeOut>)],
        schedules::resume;

    triggerSchedule: POST "/v1/schedules/{name}/trigger" ADMIN,
        "Enqueue an extra job of a schedule now",
        &["force"], None, &[(200, schema_of::<EnqueuedOut>)],
        schedules::trigger;

    listHandlers: GET "/v1/handlers" AccessRequirement::AllQueues,
        "List the handlers of this runner",
        &[], None, &[(200, page_of::<HandlerOut>)],
        runner::list_handlers;

    listRunners: GET "/v1/runners" AccessRequirement::AllQueues,
        "List the runners that the store knows",
        &[], None, &[(200, schema_of::<RunnersOut>)],
        runner::list_runners;

    listEvents: GET "/v1/events" AccessRequirement::AllQueues,
        "List the events of the fleet, the latest first",
        &[], None, &[(200, page_of::<FleetEventOut>)],
        events::list;

    acknowledgeEvent: POST "/v1/events/{event}/ack" ADMIN,
        "Acknowledge an event, which ends its problem. The token must be bound to no queues",
        &[], None, &[(200, schema_of::<FleetEventOut>)],
        events::acknowledge;

    listReleases: GET "/v1/releases" AccessRequirement::AllQueuesOrDeploy,
        "List the releases, the current one first",
        &[], None, &[(200, schema_of::<ReleaseListOut>)],
        releases::list;

    beginDeploy: POST "/v1/deploys" DEPLOY,
        "Begin a deploy or a rollback. Only one can be under way, and you must advance it at least every 10 s",
        &[], Some(schema_of::<BeginDeployRequest>), &[(200, schema_of::<BeginDeployResponse>)],
        releases::begin;

    advanceDeploy: POST "/v1/deploys/{deploy}/advance" DEPLOY,
        "Advance a deploy by one step, and show its progress",
        &[], Some(schema_of::<ReleaseSwitchOptions>), &[(200, schema_of::<DeployProgress>)],
        releases::advance;

    putDeployPart: POST "/v1/deploys/{deploy}/parts" DEPLOY,
        "Upload a part of a file that the deploy lacks",
        &[], Some(schema_of::<UploadFileChunkRequest>), &[(200, schema_of::<UploadFileChunkResponse>)],
        releases::upload_part;

    giveUpDeploy: DELETE "/v1/deploys/{deploy}" DEPLOY,
        "Abandon a deploy, unless its release is already current",
        &[], None, &[(200, schema_of::<DiscardPendingDeployResponse>)],
        releases::abandon;

    listCanaries: GET "/v1/canaries" AccessRequirement::AllQueuesOrDeploy,
        "List the latest canary of each module",
        &[], None, &[(200, page_of::<CanaryOut>)],
        canaries::list;

    promoteCanary: POST "/v1/canaries/{kind}/promote" DEPLOY,
        "Make a candidate the stable version",
        &[], Some(schema_of::<canaries::CanaryDecisionIn>), &[(200, schema_of::<canaries::CanaryDecisionOut>)],
        canaries::promote;

    abortCanary: POST "/v1/canaries/{kind}/abort" AccessRequirement::AdminOrDeploy,
        "Give a candidate no more jobs. Undoing a promotion needs the role deploy",
        &[], Some(schema_of::<canaries::CanaryDecisionIn>), &[(200, schema_of::<canaries::CanaryDecisionOut>)],
        canaries::abort;

    restartCanary: POST "/v1/canaries/{kind}/restart" DEPLOY,
        "Discard the decisions about a candidate, so its ramp begins again",
        &[], Some(schema_of::<canaries::CanaryDecisionIn>), &[(200, schema_of::<canaries::CanaryDecisionOut>)],
        canaries::restart;

    createSignInLink: POST "/v1/sign-in" READ,
        "Make a link to the dashboard, which signs one browser in with the rights of this token",
        &[], None, &[(200, schema_of::<sign_in::SignInLinkOut>)],
        sign_in::create_link;

    getMetrics: GET "/metrics" AccessRequirement::AllQueues,
        "Get the metrics for Prometheus",
        &[], None, &[(200, schema_of::<String>)],
        runner::metrics;

    getOpenApi: GET "/openapi.json" AccessRequirement::ReadOrDeploy,
        "Get the OpenAPI document of this API",
        &[], None, &[(200, schema_of::<OpenApiDocumentSchema>)],
        openapi::show;

    getLiveness: GET "/healthz" AccessRequirement::Nothing,
        "Check that the process responds",
        &[], None, &[(200, schema_of::<health::HealthOut>)],
        health::liveness;

    getReadiness: GET "/readyz" AccessRequirement::Nothing,
        "Check that the runner would start a due job now",
        &[], None, &[(200, schema_of::<health::HealthOut>)],
        health::readiness;
}

type PathParams = Result<Option<Path<Vec<(String, String)>>>, PathRejection>;

/// A router for all routes.
pub(crate) fn router(api: &Arc<ApiState>) -> Router {
    let mut router = Router::new();
    for route in ROUTES {
        let api = Arc::clone(api);
        let run = move |path: PathParams, request: Request<Body>| async move {
            match path {
                Ok(params) => {
                    let path_param = params
                        .and_then(|Path(params)| params.into_iter().next())
                        .map(|(_, value)| value);
                    handle_request(api, route, path_param, request).await
                }
                Err(error) => ApiError::bad_request(error.body_text()).to_response(),
            }
        };
        let method = MethodFilter::try_from(route.method.clone()).expect("a usual method");
        router = router.route(route.path, on(method, run));
    }

    let wrong_method = || async {
        ApiError::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "this route has other methods: GET /openapi.json lists them",
        )
        .to_response()
    };
    router.method_not_allowed_fallback(wrong_method)
}
