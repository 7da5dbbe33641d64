//! The job that runs in the application, because a sandbox has no SMTP.

use hourhand_jobs::Permanent;
use hourhand_jobs::receiver::JobContext;
use lettre::{AsyncTransport, Message};
use shop_db::Order;
use shop_types::SendReceipt;

use crate::App;

/// A crash just after the delivery repeats the mail. It then has the same `Message-ID`, by which many mailboxes drop it.
pub async fn send_receipt(app: App, ctx: JobContext, job: SendReceipt) -> anyhow::Result<()> {
    let Order { email, cents, .. } = shop_db::find(&app.pool, job.id).await?;

    let mail = Message::builder()
        .message_id(Some(format!("<{}@shop.example>", ctx.webhook_id())))
        .from("receipts@shop.example".parse()?)
        .to(email.parse().map_err(Permanent::new)?)
        .subject(format!("Your receipt for order {}", job.id))
        .body(format!(
            "You have paid {}.{:02} EUR.",
            cents / 100,
            cents % 100
        ))?;

    match tokio::time::timeout(ctx.remaining(), app.mailer.send(mail)).await? {
        Ok(_) => Ok(()),
        Err(error) if error.is_permanent() => Err(Permanent::new(error).into()),
        Err(error) => Err(error.into()),
    }
}
