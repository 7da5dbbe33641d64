//! Expects the same answers from the fake as from a runner with the handler `echo`.

use hourhand_jobs::client::{
    CancelResult, Client, ClientError, EnqueueResult, FakeRunner, RescheduleResult,
};
use hourhand_jobs::{
    Due, IdUntil, Job, NewEvent, NewJob, OnConflict, Priority, Target, days, hours, minutes,
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, Job)]
#[job(kind = "echo")]
struct Echo(u64);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let fake = FakeRunner::new().answer(|job: Echo| Ok(job));

    for client in [fake.client(), Client::from_env()?] {
        conflicts(&client).await?;
        changes(&client).await?;
        results(&client).await?;
    }
    Ok(())
}

async fn conflicts(client: &Client) -> anyhow::Result<()> {
    let job = Echo(1).job().id("taken").delay(hours(1));
    let with = |rule| job.clone().on_conflict(rule);

    for (job, expected) in [
        (job.clone(), EnqueueResult::Created),
        (with(OnConflict::Keep), EnqueueResult::Kept),
        (with(OnConflict::Reject), EnqueueResult::Conflict),
        (with(OnConflict::Replace), EnqueueResult::Replaced),
        (
            with(OnConflict::Reschedule).deadline(Due::In(hours(2))),
            EnqueueResult::Rescheduled,
        ),
        (
            with(OnConflict::Reschedule).delay(hours(3)),
            EnqueueResult::Conflict,
        ),
        (
            NewJob::from_bytes("other", [255]).queue("echo").id("taken"),
            EnqueueResult::Conflict,
        ),
    ] {
        assert_eq!(client.enqueue_many(&[job]).await?[0].result, expected);
    }
    assert!(is_conflict(client.enqueue(&with(OnConflict::Reject)).await));
    assert!(is_conflict(
        client.reschedule("taken", Due::In(hours(3))).await
    ));

    client.cancel("taken").await?;
    assert_eq!(
        client.enqueue(&with(OnConflict::Keep)).await?.state,
        "cancelled"
    );
    assert_eq!(client.enqueue(&job).await?.result, EnqueueResult::Created);
    assert_eq!(client.enqueue(&job).await?.result, EnqueueResult::Kept);
    assert!(is_conflict(
        client
            .enqueue(&NewJob::from_bytes("echo", [255]).id("taken"))
            .await
    ));

    client.cancel("taken").await?;
    assert_eq!(
        client.enqueue(&with(OnConflict::Replace)).await?.result,
        EnqueueResult::Created
    );

    client.enqueue(&job.queue("second")).await?;
    assert!(is_conflict(client.cancel("taken").await));
    client.cancel(Target::new("taken").queue("second")).await?;
    // Only one of the two still waits.
    client.cancel("taken").await?;
    Ok(())
}

async fn changes(client: &Client) -> anyhow::Result<()> {
    let later = Due::In(hours(2));
    let job = Echo(1)
        .job()
        .delay(hours(1))
        .id_until(IdUntil::After(days(1)))
        .expires_in(days(1))
        .priority(Priority::High)
        .max_attempts(2)
        .timeout(minutes(1))
        .limit_key("k")
        .meta("a", "b");

    for id in ["a/b?c#d %2F+ü", ".."] {
        assert_eq!(client.cancel(id).await?.result, CancelResult::NotFound);
        assert_eq!(
            client.reschedule(id, later).await?,
            RescheduleResult::NotFound
        );

        client.enqueue(&job.clone().id(id)).await?;
        assert_eq!(
            client.reschedule(id, later).await?,
            RescheduleResult::Rescheduled
        );
        assert_eq!(client.cancel(id).await?.started, Some(false));
        assert_eq!(client.cancel(id).await?.result, CancelResult::Cancelled);
        assert_eq!(
            client.reschedule(id, later).await?,
            RescheduleResult::TooLate
        );
    }

    let event = NewEvent::new("flow", "order-7", "paid", &()).event_id("1");
    assert_eq!(client.send(&event).await?.id, "order-7@paid@1");
    assert_eq!(client.send(&event).await?.result, EnqueueResult::Kept);
    Ok(())
}

async fn results(client: &Client) -> anyhow::Result<()> {
    let jobs = Vec::from_iter((0..300).map(|index| Echo(u64::MAX - index).job()));
    let enqueued = client.enqueue_many(&jobs).await?;

    let last = &enqueued[299].id;
    assert_eq!(
        client.result::<u64>(last, minutes(10)).await?,
        u64::MAX - 299
    );
    assert_eq!(client.cancel(last).await?.result, CancelResult::TooLate);
    Ok(())
}

fn is_conflict<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Request(error)) if error.status == Some(409))
}
