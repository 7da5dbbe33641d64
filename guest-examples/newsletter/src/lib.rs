//! `newsletter`: sends a templated mail to up to 1,000 recipients through an HTTP API, 20 at a time.
//! Split a list that the API's rate limit wouldn't let through in five minutes.
//!
//! ```json
//! {"subject": "Spring", "news": "The tea is here.", "recipients": [{"address": "ada@example.com", "name": "Ada"}]}
//! ```
//!
//! A retry sends all requests again. Each has its own idempotency key, so the API drops the repeats.

use futures::{StreamExt, TryStreamExt, stream};
use hourhand_sdk::prelude::*;
use hourhand_sdk::{RetryAfter, task};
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

    // A mail that waits for the rate limit keeps its place, which holds back the later ones.
    let deliveries = stream::iter(deliveries).buffer_unordered(20);
    let accepted: Vec<bool> = deliveries.try_collect().await?;
    Ok(accepted
        .into_iter()
        .filter(|is_accepted| *is_accepted)
        .count())
}

/// Returns false for an invalid address, which must not hold up the other mails.
async fn deliver(ctx: &Context, api: &str, index: usize, mail: Mail<'_>) -> anyhow::Result<bool> {
    let request = ctx.http().post(format!("{api}/emails")).json(&mail);
    let request = request.header(
        "idempotency-key",
        format!("{}/{index}", ctx.idempotency_key()),
    );

    loop {
        let response = request.clone().await?;
        let pause = response.retry_after().unwrap_or_default().max(seconds(1));

        match response.status() {
            // A retry of the job would begin with the first mail, and meet the rate limit again.
            // A job that has waited for a core has more time than `remaining`, so it always tries a short pause.
            429 if pause < ctx.remaining().max(seconds(10)) => task::sleep(pause).await,
            429 => {
                let delay = ctx.retry_delay(Some(pause));
                return Err(RetryAfter::new(delay, "the mail API is busy").into());
            }
            422 => {
                ctx.warn(format_args!("the address of recipient {index} is invalid"));
                return Ok(false);
            }
            _ => {
                response.error_unless_success()?;
                return Ok(true);
            }
        }
    }
}
