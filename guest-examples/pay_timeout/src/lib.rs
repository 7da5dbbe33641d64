use hourhand_sdk::{Context, Failure, handler};

#[derive(serde::Deserialize)]
struct Order {
    id: u64,
}

#[handler]
fn pay_timeout(ctx: &Context, order: Order) -> Result<String, Failure> {
    let close = "update orders set state = 'closed' where id = $1 and state = 'unpaid'";
    let closed = ctx.sql("shop").execute(close, (order.id,))?;
    Ok(format!("orders closed: {closed}"))
}
