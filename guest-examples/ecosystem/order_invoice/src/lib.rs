//! `order_invoice`: writes the invoice for an order with SeaORM, on PostgreSQL. The payload is the order's id.
//!
//! With the grant `write`, all statements commit together with the job's receipt. So a job writes one invoice, even if it
//! runs again after a crash. To use SeaORM in your own handler, copy `connection.rs`.

mod connection;

use hourhand_sdk::{Context, Permanent, handler};
use sea_orm::prelude::DateTimeUtc;
use sea_orm::{ActiveModelTrait, EntityTrait, IntoActiveModel, NotSet, Set};

/// Returns the id of the invoice.
#[handler]
async fn order_invoice(ctx: &Context, order_id: i64) -> anyhow::Result<i64> {
    connection::check_types::<order::Entity>()?;
    connection::check_types::<invoice::Entity>()?;
    let db = connection::connect(ctx.sql("shop")).await?;

    let order = order::Entity::find_by_id(order_id).one(&db).await?;
    let order = order.ok_or(Permanent::new("no such order"))?;

    let invoice = invoice::ActiveModel {
        id: NotSet,
        order_id: Set(order.id),
        cents: Set(order.cents),
    };
    let invoice = invoice.insert(&db).await?;

    let mut order = order.into_active_model();
    order.invoiced_at = Set(Some(DateTimeUtc::from(ctx.now()).into()));
    order.update(&db).await?;
    Ok(invoice.id)
}

mod order {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i64,
        pub cents: i32,
        pub note: Option<String>,
        pub invoiced_at: Option<DateTimeWithTimeZone>,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

mod invoice {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "invoices")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub order_id: i64,
        pub cents: i32,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}
