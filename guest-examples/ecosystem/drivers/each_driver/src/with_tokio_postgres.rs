//! tokio-postgres, with a portal, a simple query and a large parameter.

use hourhand_sdk::{Context, handler};
use tokio_postgres::NoTls;
use tokio_postgres::types::Type;

#[handler]
pub async fn with_tokio_postgres(ctx: &Context, id: i64) -> anyhow::Result<String> {
    let (mut client, connection) =
        tokio_postgres::connect(&ctx.database_url("shop"), NoTls).await?;
    tokio::spawn(connection);

    let tx = client.transaction().await?;
    tx.execute(
        "update things set visits = visits + 1 where id = $1",
        &[&id],
    )
    .await?;
    let portal = tx.bind("select generate_series(1, 5)", &[]).await?;
    let mut parts = Vec::new();
    for _ in 0..3 {
        parts.push(tx.query_portal(&portal, 2).await?.len());
    }
    tx.commit().await?;

    let tx = client.transaction().await?;
    tx.batch_execute("delete from things; select 1").await?;
    drop(tx);

    let duplicate = client
        .execute("insert into things (id) values ($1)", &[&id])
        .await;
    let code = duplicate.err().and_then(|error| error.code().cloned());

    let large = "é".repeat(1 << 20);
    let echoed = client
        .query_typed_one("select $1", &[(&large, Type::TEXT)])
        .await?;
    let is_same = echoed.get::<_, &str>(0) == large;

    let rows = client
        .simple_query(&format!("select due, tags from things where id = {id}"))
        .await?;
    Ok(format!("{parts:?} {code:?} {is_same} {rows:?}"))
}
