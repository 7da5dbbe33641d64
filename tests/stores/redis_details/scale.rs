//! A million jobs in Redis: no job takes over 400 bytes, and no script's work grows with the backlog.
//!
//! Ignored by default, because it takes half a minute and half a gigabyte. `make full AREA=scale`
//! runs it.

use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{DueTime, JobState, JobView, MarkChanges, NewJob, Priority};
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_store::{
    AttemptDetails, BATCH_MAX, ChangeJobs, ClaimJobs, ClaimRequest, CountJobs, EnqueueJobs,
    FindJobs, IdRetention, JobChange, JobListQuery, JobRef, Lane, LaneClaimRequest, ManageQueues,
    PruneJobs, RepairStore, Retention, RetentionInForce, SessionId, SettleJobs, Settlement,
};

use hourhand_harness::servers::redis_server::RedisServer;

const JOBS: usize = 1_000_000;
const COMMANDS_A_SCRIPT_MAX: u64 = 5_000;
const JOBS_A_PURGE_STEP: u64 = 500;
const BYTES_A_JOB_MAX: u64 = 400;

fn info(server: &RedisServer, section: &str, field: &str) -> u64 {
    let text: String = redis::cmd("INFO")
        .arg(section)
        .query(&mut server.client())
        .expect("info");
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .expect("the field");
    value.trim().parse().expect("a number")
}

/// What Redis has done for one operation of the store.
struct OperationCost {
    operation: &'static str,
    scripts: u64,
    /// All commands, including those that the scripts have called.
    commands: u64,
}

/// Returns the cost of everything since the previous call, and resets the server's counters.
fn take_cost(server: &RedisServer, operation: &'static str) -> OperationCost {
    let mut client = server.client();

    let commands = info(server, "stats", "total_commands_processed:");
    let statistics: String = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut client)
        .expect("info");
    let scripts = statistics
        .lines()
        .filter(|line| line.starts_with("cmdstat_eval"))
        .filter_map(|line| line.split(['=', ',']).nth(1)?.parse::<u64>().ok())
        .sum();

    let _: () = redis::cmd("CONFIG")
        .arg("RESETSTAT")
        .query(&mut client)
        .expect("reset");

    OperationCost {
        operation,
        scripts,
        commands,
    }
}

fn outcome(i: usize) -> Outcome {
    match i % 5 {
        0 => Outcome::Retry {
            reason: FailureReason::Error,
            message: "not yet".to_owned(),
            delay_ms: 60_000,
        },
        1 => Outcome::Dead {
            reason: FailureReason::Permanent,
            message: "no".to_owned(),
        },
        _ => Outcome::Completed { result: None },
    }
}

async fn work(store: &RedisStore, kind: &Name, rounds: usize) {
    let lane = Lane {
        queue: kind.clone(),
        kind: kind.clone(),
    };
    let session = SessionId("worker".into());
    for round in 0..rounds {
        let request = ClaimRequest {
            session: session.clone(),
            lanes: vec![LaneClaimRequest::new(lane.clone(), 5)],
            lowest_priority: Priority::Low,
            due_max: BATCH_MAX,
            ahead_max: 0,
            look_ahead_ms: 0,
            suspect: true,
            first_token: (round * BATCH_MAX) as u64,
            beat: 0,
        };
        let claimed = store.claim(&request).await.expect("claimed");
        let run = AttemptDetails {
            is_no_start: false,
            started_us: claimed.now_us,
            duration_us: 900,
            lateness_us: 300,
            runner: "host-17:4242".to_owned(),
            handler: "0123456789ab".to_owned(),
            version: None,
            note: None,
            completion: CompletionNote::default(),
            steps_summary: None,
        };
        let settlements: Vec<Settlement> = (0..)
            .zip(claimed.jobs)
            .map(|(i, job)| Settlement {
                marks: MarkChanges::default(),
                effects: None,
                receipt: job.receipt,
                lease: job.lease,
                lane: lane.clone(),
                outcome: outcome(i),
                run: Some(run.clone()),
                retention: Retention::FINISHED,
                id_memory: IdRetention::default(),
                cpu: None,
            })
            .collect();
        store.settle(&settlements).await.expect("settled");
    }
}

struct BacklogCosts {
    bytes_a_job: u64,
    operations: Vec<OperationCost>,
}

/// Schedules a million jobs, and runs each operation of the store next to them.
async fn operate_on_a_million_jobs() -> BacklogCosts {
    let server = RedisServer::start();
    let namespace = Name::new("scale").expect("a name");
    let store =
        RedisStore::connect(&server.url(), &namespace, RedisOptions::default()).expect("a URL");
    let kind = Name::new("order_close").expect("a name");
    let mut operations = Vec::new();
    let mut record = |operation| operations.push(take_cost(&server, operation));

    let empty = info(&server, "memory", "used_memory:");
    let job = NewJob {
        payload: vec![b'p'; 150].into(),
        due: DueTime::In(86_400_000),
        ..NewJob::new(kind.clone())
    };
    for _ in 0..JOBS / BATCH_MAX {
        store
            .enqueue(&vec![job.clone(); BATCH_MAX])
            .await
            .expect("taken");
    }
    let bytes_a_job = (info(&server, "memory", "used_memory:") - empty) / JOBS as u64;

    let due = NewJob {
        due: DueTime::NOW,
        ..job.clone()
    };
    for _ in 0..40 {
        store
            .enqueue(&vec![due.clone(); BATCH_MAX])
            .await
            .expect("taken");
    }
    record("enqueue 250");

    work(&store, &kind, 40).await;
    record("claim and settle 250");

    let query = JobListQuery {
        queue: Some(kind.clone()),
        states: vec![JobState::Scheduled],
        limit: 1_000,
        ..JobListQuery::default()
    };
    let listed = store.list(&query).await.expect("listed");
    record("list 1,000");

    let refs: Vec<JobRef> = listed
        .items
        .iter()
        .map(|view: &JobView| JobRef {
            queue: kind.clone(),
            id: view.job.id.clone(),
        })
        .collect();
    store
        .cancel(&refs[..250], Retention::FINISHED)
        .await
        .expect("cancelled");
    record("cancel 250");

    store
        .change(&refs[..250], JobChange::Requeue, "")
        .await
        .expect("requeued");
    record("retry 250");

    store.delete(&refs[250..500]).await.expect("deleted");
    record("delete 250");

    store
        .reschedule(&refs[700], DueTime::NOW)
        .await
        .expect("rescheduled");
    record("reschedule");

    store.counts().await.expect("counted");
    record("count");

    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    record("prune");

    assert_eq!(store.doctor(false).await, Ok(vec![]), "nothing is wrong");
    record("doctor");

    for _ in 0..5 {
        let progress = store.purge_step(&kind, None).await.expect("purged");
        assert_eq!((progress.jobs, progress.more), (JOBS_A_PURGE_STEP, true));
    }
    record("purge");

    BacklogCosts {
        bytes_a_job,
        operations,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "half a minute and half a gigabyte: make full AREA=scale"]
async fn a_million_scheduled_jobs_stay_small_and_are_handled_in_steps() {
    let costs = operate_on_a_million_jobs().await;

    assert!(
        costs.bytes_a_job <= BYTES_A_JOB_MAX,
        "{} bytes a job",
        costs.bytes_a_job
    );
    for cost in costs.operations {
        assert!(
            cost.commands <= cost.scripts * COMMANDS_A_SCRIPT_MAX,
            "{}: {} commands in {} scripts",
            cost.operation,
            cost.commands,
            cost.scripts
        );
    }
}
