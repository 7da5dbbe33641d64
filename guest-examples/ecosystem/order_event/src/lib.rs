//! `order_event`: sends an order's id to a queue of SQS, and returns the message's id.

mod transport;

use std::env;

use aws_sdk_sqs::config::retry::RetryConfig;
use aws_sdk_sqs::config::{BehaviorVersion, Credentials, Region};
use aws_sdk_sqs::{Client, Config};
use hourhand_sdk::{Context, handler};

use crate::transport::RunnerTransport;

#[handler]
async fn order_event(ctx: &Context, order: u64) -> anyhow::Result<Option<String>> {
    let url = env::var("SQS_URL")?;
    let credentials = Credentials::new(
        ctx.secret("aws_key_id")?,
        ctx.secret("aws_secret")?,
        None,
        None,
        "hourhand",
    );
    let transport = RunnerTransport(ctx.http());

    let config = Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new("eu-central-1"))
        .endpoint_url(&url)
        .credentials_provider(credentials)
        .retry_config(RetryConfig::standard())
        .http_client(transport.http_client())
        .sleep_impl(transport);

    let message = Client::from_conf(config.build())
        .send_message()
        .queue_url(format!("{url}/{}", env::var("SQS_QUEUE")?))
        .message_body(order.to_string());
    Ok(message.send().await?.message_id)
}
