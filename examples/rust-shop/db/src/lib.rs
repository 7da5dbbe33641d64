//! The shop's queries, for the application and its jobs. The compiler checks them against `.sqlx`.

use sqlx::{PgExecutor, Result, query_as};

pub struct Order {
    pub id: i64,
    pub email: String,
    pub cents: i64,
}

pub async fn create(db: impl PgExecutor<'_>, email: &str, cents: i64) -> Result<Order> {
    query_as!(
        Order,
        "insert into orders (email, cents) values ($1, $2) returning id, email, cents",
        email,
        cents
    )
    .fetch_one(db)
    .await
}

pub async fn find(db: impl PgExecutor<'_>, id: i64) -> Result<Order> {
    query_as!(
        Order,
        "select id, email, cents from orders where id = $1",
        id
    )
    .fetch_one(db)
    .await
}

/// `None` unless the order was unpaid.
pub async fn pay(db: impl PgExecutor<'_>, id: i64) -> Result<Option<Order>> {
    change_unpaid(db, id, "paid").await
}

/// `None` unless the order was unpaid.
pub async fn close(db: impl PgExecutor<'_>, id: i64) -> Result<Option<Order>> {
    change_unpaid(db, id, "closed").await
}

async fn change_unpaid(db: impl PgExecutor<'_>, id: i64, state: &str) -> Result<Option<Order>> {
    query_as!(Order, "update orders set state = $2 where id = $1 and state = 'unpaid' returning id, email, cents", id, state)
        .fetch_optional(db)
        .await
}
