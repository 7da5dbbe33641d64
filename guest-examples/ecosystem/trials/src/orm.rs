//! The parts of the SeaORM example's connection that the example doesn't use.

#[path = "../../order_invoice/src/connection.rs"]
mod connection;

use hourhand_sdk::{Context, handler};
use sea_orm::entity::prelude::*;
use sea_orm::{IntoActiveModel, QuerySelect, TransactionTrait};

const TABLE: &str = "create table samples (id smallint primary key, count smallint, flag boolean, ratio float8, name varchar(9), \
    data bytea, day date, plain timestamp, zoned timestamptz, nothing bigint, price numeric, token uuid, prefs jsonb, mood mood)";

#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "samples")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    id: i16,
    count: i16,
    flag: bool,
    ratio: f64,
    name: Option<String>,
    data: Vec<u8>,
    day: Date,
    plain: DateTime,
    zoned: Option<DateTimeWithTimeZone>,
    nothing: Option<i64>,
    price: Option<Decimal>,
    token: Option<Uuid>,
    prefs: Option<Json>,
    mood: Option<Mood>,
}

#[derive(Clone, Debug, PartialEq, EnumIter, DeriveActiveEnum)]
#[sea_orm(rs_type = "String", db_type = "Enum", enum_name = "mood")]
pub enum Mood {
    #[sea_orm(string_value = "glad")]
    Glad,
}

#[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

#[handler]
async fn with_sea_orm(ctx: &Context) -> anyhow::Result<()> {
    let db = connection::connect(ctx.sql("shop")).await?;
    connection::check_types::<Entity>()?;
    assert!(connection::check_types::<in_utc::Entity>().is_err());

    db.execute_unprepared("create type mood as enum ('glad')")
        .await?;
    db.execute_unprepared(TABLE).await?;
    let sample = Model {
        id: 1,
        count: 2,
        flag: true,
        ratio: 0.1,
        name: Some("007".to_owned()),
        data: vec![0, 255],
        day: "2024-02-29".parse()?,
        plain: "2026-03-01T23:30:05.123456".parse()?,
        zoned: Some("2026-03-01T23:30:05+08:00".parse()?),
        nothing: None,
        price: Some("19.90".parse()?),
        token: Some(Uuid::max()),
        prefs: Some(Json::from("123")),
        mood: Some(Mood::Glad),
    };

    let kept = db.begin().await?;
    sample.clone().into_active_model().insert(&kept).await?;
    kept.commit().await?;

    assert_eq!(Entity::find().all(&db).await?, [sample]);
    assert_eq!(Entity::find().count(&db).await?, 1);

    let pair = Entity::find()
        .select_only()
        .columns([Column::Id, Column::Count]);
    assert_eq!(
        pair.into_tuple::<(i16, i16)>().one(&db).await?,
        Some((1, 2))
    );
    Ok(())
}

/// The job must fail, and leave the table as it was.
#[handler]
async fn ignored_rollback(ctx: &Context) -> anyhow::Result<()> {
    let db = connection::connect(ctx.sql("shop")).await?;
    let dropped = db.begin().await?;
    Entity::delete_many().exec(&dropped).await?;
    Ok(())
}

mod in_utc {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "samples")]
    pub struct Model {
        #[sea_orm(primary_key)]
        id: i16,
        zoned: Option<DateTimeUtc>,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}
