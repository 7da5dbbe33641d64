//! sqlx, with its macros. They check each query against the database at `DATABASE_URL`.

use chrono::{DateTime, Utc};
use hourhand_sdk::{Context, handler};
use sqlx::PgPool;
use sqlx::types::{Decimal, JsonValue, Uuid};

#[derive(Debug, sqlx::Type)]
#[sqlx(type_name = "thing_state", rename_all = "lowercase")]
enum State {
    New,
    Done,
}

#[derive(Debug)]
#[allow(dead_code, reason = "its fields are printed")]
struct Thing {
    token: Uuid,
    state: State,
    price: Decimal,
    tags: Vec<String>,
    prefs: JsonValue,
    due: DateTime<Utc>,
    note: Option<String>,
}

#[handler]
pub async fn with_sqlx(ctx: &Context, id: i64) -> anyhow::Result<String> {
    let pool = PgPool::connect(&ctx.database_url("shop")).await?;

    let mut tx = pool.begin().await?;
    sqlx::query!(
        "update things set visits = visits + 1, state = $2 where id = $1",
        id,
        State::Done as State
    )
    .execute(&mut *tx)
    .await?;
    tx.commit().await?;

    let mut tx = pool.begin().await?;
    sqlx::query!("delete from things").execute(&mut *tx).await?;
    drop(tx);

    let duplicate = sqlx::query!("insert into things (id) values ($1)", id)
        .execute(&pool)
        .await;
    let constraint = duplicate
        .err()
        .and_then(|error| Some(error.as_database_error()?.constraint()?.to_owned()));

    let thing = sqlx::query_as!(
        Thing,
        r#"select token, state as "state: State", price, tags, prefs, due, note from things where id = $1"#,
        id
    );
    Ok(format!(
        "{constraint:?} {:?}",
        thing.fetch_one(&pool).await?
    ))
}
