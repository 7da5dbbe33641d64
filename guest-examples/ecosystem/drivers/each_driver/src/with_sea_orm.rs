//! SeaORM, on its own sqlx pool.

use anyhow::Context as _;
use hourhand_sdk::{Context, handler};
use sea_orm::entity::prelude::*;
use sea_orm::{
    ConnectOptions, Database, IntoActiveModel, IsolationLevel, Set, SqlErr, TransactionTrait,
};

#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "things")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    id: i64,
    token: Uuid,
    price: Decimal,
    tags: Vec<String>,
    prefs: Json,
    due: DateTimeUtc,
    note: Option<String>,
    visits: i32,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

#[handler]
pub async fn with_sea_orm(ctx: &Context, id: i64) -> anyhow::Result<String> {
    let db = Database::connect(ConnectOptions::new(ctx.database_url("shop"))).await?;

    let tx = db
        .begin_with_config(Some(IsolationLevel::RepeatableRead), None)
        .await?;
    let thing = Entity::find_by_id(id)
        .one(&tx)
        .await?
        .context("no such thing")?;
    let mut changed = thing.clone().into_active_model();
    changed.visits = Set(thing.visits + 1);
    changed.update(&tx).await?;
    tx.commit().await?;

    let tx = db.begin().await?;
    Entity::delete_many().exec(&tx).await?;
    tx.rollback().await?;

    let duplicate = thing.into_active_model().reset_all().insert(&db).await;
    let is_duplicate = duplicate
        .is_err_and(|error| matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(_))));
    Ok(format!(
        "{is_duplicate} {:?}",
        Entity::find_by_id(id).one(&db).await?
    ))
}
