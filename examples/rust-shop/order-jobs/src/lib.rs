//! The jobs that use the application's own queries. sqlx connects to the runner, so each job writes exactly once.

use hourhand_sdk::{Context, handler};
use shop_types::CloseOrder;
use sqlx::PgPool;

/// The payment cancels this job, but a cancel can come too late. So the query checks the state too.
#[handler(typed)]
async fn close_order(ctx: &Context, job: CloseOrder) -> anyhow::Result<bool> {
    let pool = PgPool::connect(&ctx.database_url("shop")).await?;

    let closed = shop_db::close(&pool, job.id).await?;
    if let Some(order) = &closed {
        ctx.info(format_args!("closed an order of {} cents", order.cents));
    }
    Ok(closed.is_some())
}
