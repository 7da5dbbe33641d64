//! `newsletter`: sends a templated mail to up to 1,000 recipients through an HTTP API, 20 at a time.
//!
//! ```json
//! {"subject": "Spring", "news": "The tea is here.", "recipients": [{"address": "ada@example.com", "name": "Ada"}]}
//! ```
//!
//! A retry sends all requests again. Each has its own idempotency key, so the API drops the repeats.

use futures::future::try_join_all;
use hourhand_sdk::RetryAfter;
use hourhand_sdk::prelude::*;
use minijinja::{Environment, context};

#[derive(Deserialize)]
struct Newsletter {
    subject: String,
    news: String,
    recipients: Vec<Recipient>,
}

#[derive(Deserialize)]
struct Recipient {
    address: String,
    name: String,
}

#[derive(Serialize)]
struct Mail<'a> {
    to: &'a str,
    subject: &'a str,
    html: String,
}

/// Returns the number of mails that the API has accepted.
#[handler(timeout = "5m")]
async fn newsletter(ctx: &Context, letter: Newsletter) -> anyhow::Result<usize> {
    let api = std::env::var("MAIL_API")?;

    // The extension `.html` turns on the escaping of values.
    let templates = Environment::new();
    let template = templates.template_from_named_str("letter.html", include_str!("letter.html"))?;

    let mut deliveries = Vec::new();
    for (index, recipient) in letter.recipients.iter().enumerate() {
        let mail = Mail {
            to: &recipient.address,
            subject: &letter.subject,
            html: template.render(context! { name => &recipient.name, news => &letter.news })?,
        };
        deliveries.push(deliver(ctx, &api, index, mail));
    }

    // The manifest's `connections` limits how many requests are open.
    let accepted = try_join_all(deliveries).await?;
    Ok(accepted
        .into_iter()
        .filter(|is_accepted| *is_accepted)
        .count())
}

/// Returns false for an invalid address, which must not hold up the other mails.
async fn deliver(ctx: &Context, api: &str, index: usize, mail: Mail<'_>) -> anyhow::Result<bool> {
    let request = ctx.http().post(format!("{api}/emails")).json(&mail);
    let response = request
        .header("idempotency-key", format!("{}/{index}", ctx.id()))
        .await?;

    match response.status() {
        422 => {
            ctx.warn(format_args!("the address of recipient {index} is invalid"));
            Ok(false)
        }
        429 => {
            let delay = ctx.retry_delay(response.retry_after());
            Err(RetryAfter::new(delay, "the mail API is busy").into())
        }
        _ => {
            response.error_unless_success()?;
            Ok(true)
        }
    }
}
