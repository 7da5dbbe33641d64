//! Checkout and payment. Each changes an order and its jobs in one transaction.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use hourhand_jobs::outbox::{Outbox, Row};
use hourhand_jobs::{Dialect, Job, minutes};
use serde::Deserialize;
use shop_types::{CloseOrder, SendReceipt, ShipOrder};
use sqlx::PgTransaction;

use crate::App;

const OUTBOX: Outbox = Outbox::new(Dialect::Postgres);
const TIME_TO_PAY: Duration = minutes(30);

#[derive(Deserialize)]
pub struct NewOrder {
    email: lettre::Address,
    cents: u32,
}

pub async fn checkout(
    State(app): State<App>,
    Json(order): Json<NewOrder>,
) -> Result<Json<i64>, ServerError> {
    let mut tx = app.pool.begin().await?;
    let created = shop_db::create(&mut *tx, order.email.as_ref(), order.cents.into()).await?;
    let id = created.id;

    let timeout = CloseOrder { id }.job().id(timeout_id(id));
    insert(&mut tx, OUTBOX.enqueue(&timeout.delay(TIME_TO_PAY))?).await?;

    tx.commit().await?;
    Ok(Json(id))
}

pub async fn pay(
    State(app): State<App>,
    Path(id): Path<i64>,
) -> Result<(StatusCode, &'static str), ServerError> {
    let mut tx = app.pool.begin().await?;
    if shop_db::pay(&mut *tx, id).await?.is_none() {
        return Ok((StatusCode::CONFLICT, "no unpaid order has this id"));
    }

    let next_jobs = [
        ShipOrder { id }.job().id(format!("ship-{id}")),
        SendReceipt { id }.job().id(format!("receipt-{id}")),
    ];
    insert(&mut tx, OUTBOX.cancel(timeout_id(id))?).await?;
    insert(&mut tx, OUTBOX.enqueue_many(&next_jobs)?).await?;

    tx.commit().await?;
    Ok((StatusCode::OK, "paid"))
}

fn timeout_id(order: i64) -> String {
    format!("timeout-{order}")
}

/// It takes a transaction, so that no row can commit by itself.
async fn insert(tx: &mut PgTransaction<'_>, row: Row) -> sqlx::Result<()> {
    let query = sqlx::query(row.sql()).bind(row.json());
    query.execute(&mut **tx).await?;
    Ok(())
}

pub struct ServerError(anyhow::Error);

impl<E: Into<anyhow::Error>> From<E> for ServerError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for ServerError {
    fn into_response(self) -> Response {
        tracing::error!("request failed: {:#}", self.0);
        StatusCode::INTERNAL_SERVER_ERROR.into_response()
    }
}
