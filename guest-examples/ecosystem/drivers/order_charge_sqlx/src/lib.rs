//! `order_charge_sqlx`: the whole job of `make bench-peers`, with sqlx. It must do the same work as `fixtures/order_charge`.

use hourhand_sdk::prelude::*;
use sqlx::PgPool;

use crate::payload::{Charge, Currency};

#[path = "../../../../fixtures/order_charge/src/payload.rs"]
mod payload;

const READ: &str = "select customer, cents from orders where id = $1";
const UPDATE: &str = "update orders set payment = $1, paid_at = now() where id = $2";

#[derive(Serialize)]
struct PaymentRequest {
    amount: i32,
    currency: Currency,
    customer: String,
    payment_method: String,
    receipt_email: String,
    confirm: bool,
}

#[derive(Deserialize)]
struct Payment {
    id: String,
}

#[handler]
async fn order_charge_sqlx(ctx: &Context, charge: Charge) -> Result<(), Failure> {
    charge.check().map_err(Failure::decode)?;

    let pool = PgPool::connect(&ctx.database_url("shop")).await?;
    let id = i32::try_from(charge.id)?;
    let (customer, cents): (String, i32) = sqlx::query_as(READ)
        .bind(id)
        .fetch_optional(&pool)
        .await?
        .ok_or_else(|| Failure::permanent(format_args!("there is no order {}", charge.id)))?;

    let api = std::env::var("API")?;
    let request = PaymentRequest {
        amount: cents,
        currency: charge.currency,
        customer,
        payment_method: charge.card,
        receipt_email: charge.email,
        confirm: true,
    };
    let response = ctx
        .http()
        .post(format!("{api}/v1/payment_intents"))
        .header("authorization", "Bearer bench")
        .header("idempotency-key", ctx.id())
        .json(&request)
        .await?;
    let payment: Payment = response.error_unless_success()?.json()?;

    sqlx::query(UPDATE)
        .bind(payment.id)
        .bind(id)
        .execute(&pool)
        .await?;
    Ok(())
}
