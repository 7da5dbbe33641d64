//! `order_payment`: reserves an order, and waits for its payment or its cancellation.
//!
//! The payload is the id of a new order. The manifest needs `allow.sql.shop = "write"`, and `examples/shop/orders.sql` has the table.
//! Each `payment` event has an id, so the run also reads a payment that follows a failed one.
//!
//! ```sh
//! hourhand enqueue order_payment 9 --id order-9
//! hourhand send order_payment order-9 payment '{"status": "failed"}' --event-id try-1
//! hourhand send order_payment order-9 payment '{"status": "paid"}' --event-id try-2
//! ```

use hourhand_sdk::prelude::*;

#[derive(Deserialize, Serialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum Payment {
    Failed,
    Paid,
}

#[handler(steps = true)]
fn order_payment(ctx: &Context, id: u64) -> Result<&'static str, Failure> {
    ctx.step("reserve", || {
        let insert = "insert into orders (id, state) values ($1, 'reserved')";
        Ok(ctx.sql("shop").execute(insert, (id,))?)
    })?;

    let state = wait_for_final_state(ctx)?;

    ctx.step("finish", || {
        let update = "update orders set state = $1 where id = $2";
        Ok(ctx.sql("shop").execute(update, (state, id))?)
    })?;
    Ok(state)
}

/// After each failed payment, the customer has another 30 minutes.
fn wait_for_final_state(ctx: &Context) -> Result<&'static str, Failure> {
    while let Some(event) = ctx.wait_for_any(&["payment", "cancelled"], minutes(30))? {
        if event.name == "cancelled" {
            return Ok("cancelled");
        }
        if let Payment::Paid = event.payload()? {
            return Ok("shipped");
        }
    }
    Ok("closed")
}

#[cfg(test)]
mod tests;
