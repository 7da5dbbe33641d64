//! Handlers that tests drive through sqlx.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::try_join_all;
use hourhand_sdk::{Context, Failure, handler, task};
use sqlx::postgres::{PgPoolOptions, PgRow};
use sqlx::{AssertSqlSafe, Connection, PgConnection, PgPool, Row, TypeInfo, ValueRef};

/// Runs lines such as `a: select 1`, and returns the rows or the error of each. A letter names a connection.
///
/// `a: simple TEXT` sends a simple query, and `a: close` ends the connection. `ctx: TEXT` uses `ctx.sql()`, and
/// `ctx: fail` fails the job.
#[handler]
pub async fn sqlx_script(ctx: &Context, lines: Vec<String>) -> anyhow::Result<Vec<String>> {
    let mut connections = BTreeMap::new();
    let mut outputs = Vec::new();

    for line in &lines {
        let output = match line.split_once(": ").context("expected NAME: TEXT")? {
            ("ctx", "fail") => bail!("failed on purpose after {outputs:?}"),
            ("ctx", text) => match ctx.sql("shop").execute(text, ()) {
                Ok(changed) => format!("changed {changed}"),
                Err(error) => error.to_string(),
            },
            (name, "close") => {
                connections.remove(name);
                String::new()
            }
            (name, text) => {
                if !connections.contains_key(name) {
                    connections.insert(
                        name,
                        PgConnection::connect(&ctx.database_url("shop")).await?,
                    );
                }
                let connection = connections.get_mut(name).context("no connection")?;
                describe(run(connection, text).await)?
            }
        };
        outputs.push(output);
    }
    Ok(outputs)
}

async fn run(connection: &mut PgConnection, text: &str) -> sqlx::Result<Vec<PgRow>> {
    match text.strip_prefix("simple ") {
        Some(text) => {
            sqlx::raw_sql(AssertSqlSafe(text))
                .fetch_all(connection)
                .await
        }
        None => sqlx::query(AssertSqlSafe(text)).fetch_all(connection).await,
    }
}

fn describe(answer: sqlx::Result<Vec<PgRow>>) -> anyhow::Result<String> {
    let rows = match answer {
        Ok(rows) => rows,
        Err(sqlx::Error::Database(error)) => {
            return Ok(format!(
                "{} {}",
                error.code().unwrap_or_default(),
                error.message()
            ));
        }
        Err(error) => return Err(error.into()),
    };

    let mut values = Vec::new();
    for row in &rows {
        for index in 0..row.len() {
            let value = row.try_get_raw(index)?;
            values.push(match value.type_info().name() {
                _ if value.is_null() => "null".to_owned(),
                "INT4" => row.try_get::<i32, _>(index)?.to_string(),
                "INT8" => row.try_get::<i64, _>(index)?.to_string(),
                "TEXT" | "VARCHAR" => row.try_get(index)?,
                name => format!("{name} {:02x?}", value.as_bytes().unwrap_or_default()),
            });
        }
    }
    Ok(values.join(","))
}

/// Connects to the URL in its payload.
#[handler]
pub async fn sqlx_connect(url: String) -> anyhow::Result<()> {
    Ok(PgPool::connect(&url).await.map(drop)?)
}

/// Counts a visit of an order, and reports its note. It uses a pool as applications do, beside tasks, timers and requests.
#[handler]
pub async fn sqlx_visit(ctx: &Context, (id, url): (i64, String)) -> anyhow::Result<String> {
    let options = PgPoolOptions::new().test_before_acquire(false);
    let pool = options.connect(&ctx.database_url("shop")).await?;

    let read = || sqlx::query_scalar("select note from orders where id = $1").bind(id);
    let notes: Vec<String> = try_join_all((0..3).map(|_| read().fetch_one(&pool))).await?;

    let mut dropped = pool.begin().await?;
    sqlx::query("update orders set visits = -1 where id = $1")
        .bind(id)
        .execute(&mut *dropped)
        .await?;
    drop(dropped);

    let mut transaction = pool.begin().await?;
    let count = sqlx::query("update orders set visits = visits + 1 where id = $1 and note = $2");
    count
        .bind(id)
        .bind(&notes[0])
        .execute(&mut *transaction)
        .await?;
    transaction.commit().await?;

    if url.is_empty() {
        return Ok(notes[0].clone());
    }

    // The first request is answered only after the second, which must wait for a timer and a task with a statement.
    let first = ctx.http().post(format!("{url}/first")).json(&notes[0]);
    let second = async {
        tokio::time::sleep(Duration::from_millis(5)).await;
        task::sleep(Duration::from_millis(5)).await;
        let selected = tokio::spawn(async move {
            sqlx::query_scalar::<_, i32>("select 1")
                .fetch_one(&pool)
                .await
        });
        ensure!(selected.await?? == 1);
        Ok(ctx.http().get(format!("{url}/second")).await?)
    };
    let (first, second) = futures_util::future::join(first.into_future(), second).await;
    Ok(format!("{} {}", first?.text()?, second?.text()?))
}

/// Writes in two steps, with a pool that it opens before them.
#[handler(steps = true)]
pub fn sqlx_steps(ctx: &Context, id: i64) -> Result<(), Failure> {
    let pool = task::block_on(PgPool::connect(&ctx.database_url("shop")))?;

    for name in ["one", "two"] {
        ctx.step(name, || {
            let count = sqlx::query("update orders set visits = visits + 1 where id = $1").bind(id);
            Ok(task::block_on(count.execute(&pool))?.rows_affected())
        })?;
    }
    Ok(())
}

/// Each step would roll this transaction back.
#[handler(steps = true)]
pub fn sqlx_transaction_outside_step(ctx: &Context) -> Result<(), Failure> {
    let pool = task::block_on(PgPool::connect(&ctx.database_url("shop")))?;
    let transaction = task::block_on(pool.begin())?;
    Ok(task::block_on(transaction.commit())?)
}

/// Uses the calls that other drivers make on a socket. Returns the answer to a request for TLS.
#[handler]
pub fn blocking_socket() -> anyhow::Result<char> {
    ensure!(TcpListener::bind("127.0.0.1:0").is_err());

    let mut socket = TcpStream::connect("192.0.2.1:5432")?;
    socket.set_ttl(9)?;
    ensure!(socket.ttl().is_err());

    let mut answer = [0];
    socket.write_all(&[0, 0, 0, 8, 4, 210, 22, 47])?;
    socket.read_exact(&mut answer)?;
    Ok(answer[0].into())
}
