//! diesel-async, with a pool.

use chrono::{DateTime, Utc};
use diesel::prelude::*;
use diesel::result::Error;
use diesel_async::pooled_connection::AsyncDieselConnectionManager;
use diesel_async::pooled_connection::deadpool::Pool;
use diesel_async::{AsyncConnection, AsyncPgConnection, RunQueryDsl};
use hourhand_sdk::{Context, handler};

diesel::table! {
    things (id) {
        id -> Int8,
        token -> Uuid,
        tags -> Array<Text>,
        prefs -> Jsonb,
        due -> Timestamptz,
        note -> Nullable<Text>,
        visits -> Int4,
    }
}

type Thing = (
    i64,
    uuid::Uuid,
    Vec<String>,
    serde_json::Value,
    DateTime<Utc>,
    Option<String>,
    i32,
);

#[handler]
pub async fn with_diesel(ctx: &Context, id: i64) -> anyhow::Result<String> {
    let manager = AsyncDieselConnectionManager::<AsyncPgConnection>::new(ctx.database_url("shop"));
    let pool = Pool::builder(manager).max_size(2).build()?;
    let mut connection = pool.get().await?;

    let count = diesel::update(things::table.find(id)).set(things::visits.eq(things::visits + 1));
    connection
        .build_transaction()
        .serializable()
        .run(async |tx| count.execute(tx).await)
        .await?;

    let undone = connection.transaction(async |tx| {
        diesel::delete(things::table).execute(tx).await?;
        Err::<(), _>(Error::RollbackTransaction)
    });
    let undone = undone.await;

    let insert = diesel::insert_into(things::table).values(things::id.eq(id));
    let kind = match insert.execute(&mut connection).await {
        Err(Error::DatabaseError(kind, _)) => Some(kind),
        _ => None,
    };

    drop(connection);
    let thing: Thing = things::table.find(id).first(&mut pool.get().await?).await?;
    Ok(format!("{undone:?} {kind:?} {thing:?}"))
}
