//! Each handler uses one crate of the table in `docs/reference/rust.md` as a job would, and checks the result.
//! `tests/e2e/examples/ecosystem.rs` runs them all.

mod orm;

use std::io::{Cursor, Read, Write};

use anyhow::Result;
use hourhand_sdk::prelude::*;
use hourhand_sdk::task;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: u32,
    note: String,
}

fn order() -> Order {
    Order {
        id: 7,
        note: "tea, hot".to_owned(),
    }
}

#[handler]
async fn with_backon() {
    use backon::{ConstantBuilder, Retryable};

    let mut answers = [Err("busy"), Ok(7)].into_iter();
    let ask = || std::future::ready(answers.next().unwrap());
    let policy = ConstantBuilder::new().with_delay(milliseconds(5));
    assert_eq!(ask.retry(policy).sleep(task::sleep).await, Ok(7));
}

#[handler]
fn with_base64() {
    use base64::prelude::*;

    assert_eq!(BASE64_STANDARD.encode("tea"), "dGVh");
}

#[handler]
fn with_chrono() {
    use chrono::{Datelike, Local};

    assert!(Local::now().year() > 2025);
    assert_eq!(Local::now().offset().local_minus_utc(), 0);
}

#[handler]
fn with_csv() -> Result<()> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.serialize(order())?;
    assert_eq!(writer.into_inner()?, b"id,note\n7,\"tea, hot\"\n");
    Ok(())
}

#[handler]
fn with_flate2() -> Result<()> {
    let compressed = flate2::read::GzEncoder::new(&b"tea"[..], flate2::Compression::default());
    assert_eq!(
        std::io::read_to_string(flate2::read::GzDecoder::new(compressed))?,
        "tea"
    );
    Ok(())
}

#[handler]
fn with_jiff() -> Result<()> {
    let noon = "2027-07-01T12:00Z".parse::<jiff::Timestamp>()?;
    assert_eq!(noon.in_tz("Europe/Berlin")?.hour(), 14);
    Ok(())
}

#[handler]
fn with_lettre() -> Result<()> {
    let builder = lettre::Message::builder()
        .from("shop@example.com".parse()?)
        .to("ada@example.com".parse()?);
    let mail = builder.subject("Tea").body("It is here.".to_owned())?;
    assert!(String::from_utf8(mail.formatted())?.contains("Subject: Tea\r\n"));
    Ok(())
}

#[handler]
fn with_pulldown_cmark() {
    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, pulldown_cmark::Parser::new("*tea*"));
    assert_eq!(html, "<p><em>tea</em></p>\n");
}

#[handler]
fn with_quick_xml() -> Result<()> {
    let read: Order = quick_xml::de::from_str("<order><id>7</id><note>tea, hot</note></order>")?;
    assert_eq!(read, order());
    Ok(())
}

#[handler]
fn with_rand() {
    assert_ne!(rand::random::<u128>(), rand::random::<u128>());
}

#[handler]
fn with_regex() -> Result<()> {
    assert_eq!(
        regex::Regex::new("[0-9]+")?.replace("order 17", "N"),
        "order N"
    );
    Ok(())
}

#[handler]
fn with_rust_decimal() -> Result<()> {
    let price: rust_decimal::Decimal = "0.10".parse()?;
    assert_eq!((price + price + price).to_string(), "0.30");
    Ok(())
}

#[handler]
fn with_time() {
    assert!(time::OffsetDateTime::now_utc().year() > 2025);
}

#[handler]
async fn with_tokio() {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let send = async {
        task::sleep(milliseconds(5)).await;
        sender.send(7).await
    };
    assert_eq!(tokio::join!(receiver.recv(), send), (Some(7), Ok(())));

    tokio::select! {
        _ = receiver.recv() => panic!("the channel is empty"),
        () = task::sleep(milliseconds(5)) => {}
    }
}

#[handler]
fn with_url() -> Result<()> {
    assert_eq!(
        url::Url::parse("https://bücher.example")?.as_str(),
        "https://xn--bcher-kva.example/"
    );
    Ok(())
}

#[handler]
fn with_uuid() {
    assert_ne!(uuid::Uuid::new_v4(), uuid::Uuid::new_v4());
    assert!(uuid::Uuid::now_v7().get_timestamp().is_some());
}

#[handler]
fn with_zip() -> Result<()> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    writer.start_file("a.txt", zip::write::SimpleFileOptions::default())?;
    writer.write_all(b"tea")?;

    let mut text = String::new();
    writer
        .finish_into_readable()?
        .by_name("a.txt")?
        .read_to_string(&mut text)?;
    assert_eq!(text, "tea");
    Ok(())
}
