//! `report_archive`: downloads the parts of a report from S3, and uploads them as one object.
//!
//! ```json
//! {"parts": ["daily/1.csv", "daily/2.csv"], "target": "monthly/2027-01.csv"}
//! ```
//!
//! To use object_store in your own handler, copy `transport.rs`, `crypto.rs` and the function `bucket`.

mod crypto;
mod transport;

use std::sync::Arc;

use futures::future::try_join_all;
use hourhand_sdk::prelude::*;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload, RetryConfig};

#[derive(Deserialize)]
struct Report {
    parts: Vec<String>,
    target: String,
}

/// Returns the size of the new object. A retry writes the same object again.
#[handler(timeout = "5m")]
async fn report_archive(ctx: &Context, report: Report) -> anyhow::Result<usize> {
    let bucket = bucket(ctx)?;

    let download = async |name| bucket.get(&Path::parse(name)?).await?.bytes().await;
    let parts = try_join_all(report.parts.iter().map(download)).await?;

    let whole = PutPayload::from_iter(parts);
    let size = whole.content_length();
    bucket.put(&Path::parse(report.target)?, whole).await?;
    Ok(size)
}

fn bucket(ctx: &Context) -> anyhow::Result<AmazonS3> {
    // object_store's own retries need tokio's timer. The runner retries the job instead.
    let no_retries = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };

    let builder = AmazonS3Builder::from_env()
        .with_access_key_id(ctx.secret("s3_key_id")?)
        .with_secret_access_key(ctx.secret("s3_secret")?)
        .with_http_connector(transport::RunnerTransport(ctx.http()))
        .with_crypto_provider(Arc::new(crypto::RustCrypto))
        .with_retry(no_retries);
    Ok(builder.build()?)
}
