//! `natively URL KIND PAYLOAD` runs a job as a Rust test does, on a real connection, and prints its result.

use each_driver::*;
use hourhand_sdk::testing::TestHost;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, url, kind, payload] = &arguments[..] else {
        anyhow::bail!("usage: natively URL KIND PAYLOAD");
    };

    let host = TestHost::new().database_url("shop", url);
    let run = match kind.as_str() {
        "sqlx_script" => host.run::<sqlx_script>(payload.as_str()),
        "with_diesel" => host.run::<with_diesel::with_diesel>(payload.as_str()),
        "with_sea_orm" => host.run::<with_sea_orm::with_sea_orm>(payload.as_str()),
        "with_sqlx" => host.run::<with_sqlx::with_sqlx>(payload.as_str()),
        "with_tokio_postgres" => {
            host.run::<with_tokio_postgres::with_tokio_postgres>(payload.as_str())
        }
        _ => anyhow::bail!("unknown kind {kind}"),
    };
    println!("{}", run.result::<serde_json::Value>());
    Ok(())
}
