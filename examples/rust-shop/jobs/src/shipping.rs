use futures_util::future::try_join;
use hourhand_sdk::{Context, handler};
use shop_types::ShipOrder;

#[handler(typed)]
async fn ship_order(ctx: &Context, job: ShipOrder) -> anyhow::Result<String> {
    let (parcel_cents, courier_cents) =
        try_join(price(ctx, "parcel"), price(ctx, "courier")).await?;
    let service = if parcel_cents <= courier_cents {
        "parcel"
    } else {
        "courier"
    };

    // A retry repeats this request, and the key keeps the carrier from selling a second label.
    let request = ctx.http().post(carrier_url("labels")?).json(&service);
    let response = request
        .header("idempotency-key", ctx.idempotency_key())
        .await?;
    let label: String = response.error_unless_success()?.json()?;

    // The statement comes last, so that no transaction is open during the requests.
    let ship = "update orders set state = 'shipped', label = $1 where id = $2";
    ctx.sql("shop").execute(ship, (&label, job.id))?;
    Ok(label)
}

async fn price(ctx: &Context, service: &str) -> anyhow::Result<u32> {
    let url = carrier_url(&format!("prices/{service}"))?;
    let response = ctx.http().get(url).await?;
    Ok(response.error_unless_success()?.json()?)
}

fn carrier_url(path: &str) -> anyhow::Result<String> {
    let base = std::env::var("CARRIER_URL")?;
    Ok(format!("{base}/{path}"))
}
