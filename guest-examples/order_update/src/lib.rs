//! `order_update`: the statement of `examples/shop` as a module, for PostgreSQL. `make bench-peers` measures both.

use hourhand_sdk::prelude::*;

const CLOSE: &str = "update orders set state = 'closed', closed_at = current_timestamp where id = $1 and state = 'unpaid'";

#[derive(Deserialize)]
struct Order {
    id: u64,
}

/// Returns the number of closed orders: 0 if the order is paid.
#[handler]
fn order_update(ctx: &Context, order: Order) -> Result<u64, Failure> {
    Ok(ctx.sql("shop").execute(CLOSE, (order.id,))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statement_is_that_of_the_example() {
        let example = include_str!("../../../examples/shop/handlers/order_close.sql");
        assert_eq!(example.replace(":id", "$1"), format!("{CLOSE};\n"));
    }
}
