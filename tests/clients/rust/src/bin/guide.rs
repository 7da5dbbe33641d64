//! The code of `docs/guide/rust-application.md` and `receiver-rust.md`. A test compares it with the pages.

mod jobs_types {
    use hourhand_jobs::Job;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, Job)]
    #[job(kind = "app.close_order")]
    pub struct CloseOrder {
        pub id: i64,
    }
}

mod checkout {
    use crate::jobs_types;

    use hourhand_jobs::outbox::Outbox;
    use hourhand_jobs::{Dialect, Job, minutes};
    use jobs_types::CloseOrder;

    const OUTBOX: Outbox = Outbox::new(Dialect::Postgres);

    pub async fn place_order(pool: &sqlx::PgPool) -> anyhow::Result<i64> {
        let mut tx = pool.begin().await?;
        let insert = "insert into orders (state) values ('unpaid') returning id";
        let id = sqlx::query_scalar(insert).fetch_one(&mut *tx).await?;

        let job = CloseOrder { id }.job().id(format!("order-{id}"));
        let row = OUTBOX.enqueue(&job.delay(minutes(30)))?;
        sqlx::query(row.sql())
            .bind(row.json())
            .execute(&mut *tx)
            .await?;

        tx.commit().await?;
        Ok(id)
    }

    use axum::{Json, Router, extract::State, http::StatusCode, routing::post};

    pub fn routes(pool: sqlx::PgPool) -> Router {
        Router::new()
            .route("/orders", post(checkout))
            .with_state(pool)
    }

    pub async fn checkout(State(pool): State<sqlx::PgPool>) -> Result<Json<i64>, StatusCode> {
        place_order(&pool).await.map(Json).map_err(|error| {
            eprintln!("checkout failed: {error:#}");
            StatusCode::INTERNAL_SERVER_ERROR
        })
    }

    pub async fn pay_order(pool: &sqlx::PgPool, id: i64) -> anyhow::Result<()> {
        let mut tx = pool.begin().await?;
        let pay = "update orders set state = 'paid' where id = $1 and state = 'unpaid'";
        let paid = sqlx::query(pay).bind(id).execute(&mut *tx).await?;
        anyhow::ensure!(paid.rows_affected() == 1, "order {id} isn't open");

        let row = OUTBOX.cancel(format!("order-{id}"))?;
        sqlx::query(row.sql())
            .bind(row.json())
            .execute(&mut *tx)
            .await?;
        Ok(tx.commit().await?)
    }
}

mod support {
    use crate::jobs_types::CloseOrder;

    use hourhand_jobs::client::Client;
    use hourhand_jobs::{Job, seconds};

    pub async fn close_now(client: &Client, id: i64) -> anyhow::Result<bool> {
        let job = CloseOrder { id }.job().id(format!("close-{id}"));
        let enqueued = client.enqueue(&job).await?;
        Ok(client.result(&enqueued, seconds(30)).await?)
    }
}

mod jobs {
    use crate::jobs_types::CloseOrder;

    use hourhand_jobs::receiver::{JobContext, Receiver};
    use sqlx::PgPool;
    use tokio::signal::unix::{SignalKind, signal};

    async fn close_order(pool: PgPool, _: JobContext, job: CloseOrder) -> anyhow::Result<bool> {
        let close = "update orders set state = 'closed' where id = $1 and state = 'unpaid'";
        let closed = sqlx::query(close).bind(job.id).execute(&pool).await?;
        Ok(closed.rows_affected() == 1)
    }

    pub async fn serve(listener: tokio::net::TcpListener, pool: PgPool) -> anyhow::Result<()> {
        let receiver = Receiver::from_env(pool)?.job(close_order);
        let router = axum::Router::new().nest_service("/jobs", receiver.clone());

        let mut terminate = signal(SignalKind::terminate())?;
        axum::serve(listener, router)
            .with_graceful_shutdown(async move { _ = terminate.recv().await })
            .await?;
        receiver.close().await;
        Ok(())
    }
}

use hourhand_jobs::client::Client;
use hourhand_jobs::receiver::JobContext;
use jobs_types::CloseOrder;
use sqlx::PgPool;
use support::close_now;

#[derive(hourhand_jobs::Job)]
#[job(kind = "app.charge_fee")]
struct ChargeFee {
    id: i64,
}

use hourhand_jobs::Dialect;

async fn charge_fee(pool: PgPool, ctx: JobContext, job: ChargeFee) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    let mark = ctx.first_time(Dialect::Postgres);
    let query = sqlx::query(mark.sql()).bind(mark.id());
    if query.execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(());
    }

    let charge = "update orders set cents = cents + 100 where id = $1";
    sqlx::query(charge).bind(job.id).execute(&mut *tx).await?;
    Ok(tx.commit().await?)
}

async fn run_tests(pool: PgPool) -> anyhow::Result<()> {
    use hourhand_jobs::client::FakeRunner;

    let runner = FakeRunner::new().answer(|_: CloseOrder| Ok(true));
    assert!(close_now(&runner.client(), 7).await?);
    assert_eq!(runner.jobs()[0].payload::<CloseOrder>().id, 7);

    let ctx = JobContext::for_test::<ChargeFee>();
    charge_fee(pool.clone(), ctx.clone(), ChargeFee { id: 1 }).await?;
    charge_fee(pool.clone(), ctx, ChargeFee { id: 1 }).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let address = std::env::args().next_back().unwrap_or_default();
    let listener = tokio::net::TcpListener::bind(address).await?;
    tokio::spawn(jobs::serve(listener, pool.clone()));

    let id = checkout::place_order(&pool).await?;
    assert!(close_now(&Client::from_env()?, id).await?);

    let _routes = checkout::routes(pool.clone());
    let response = checkout::checkout(axum::extract::State(pool.clone())).await;
    let axum::Json(second_id) = response.map_err(anyhow::Error::msg)?;
    checkout::pay_order(&pool, second_id).await?;

    run_tests(pool).await
}
