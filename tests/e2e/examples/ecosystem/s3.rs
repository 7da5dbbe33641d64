//! A bucket that stores and returns objects, if a request has a valid signature (AWS Signature Version 4).

use std::collections::BTreeMap;
use std::sync::Mutex;

use hourhand_handlers::sha256_of;
use ring::hmac;

use hourhand_harness::servers::mock_http::{MockReply, ReceivedRequest};

pub(super) const KEY_ID: &str = "made-up-id";
pub(super) const SECRET: &str = "made-up-secret";

#[derive(Default)]
pub(super) struct Bucket {
    /// By their paths, as requests have them.
    pub(super) objects: Mutex<BTreeMap<String, Vec<u8>>>,
}

impl Bucket {
    pub(super) fn answer(&self, seen: &ReceivedRequest) -> MockReply {
        let is_signed = expected_authorization(seen)
            .is_some_and(|expected| seen.header("authorization") == Some(&expected));
        if !is_signed {
            return MockReply::status(403);
        }

        let headers = vec![
            ("etag", "\"1\"".to_owned()),
            ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT".to_owned()),
        ];
        let mut objects = self.objects.lock().unwrap();
        if seen.method == "PUT" {
            objects.insert(seen.target.clone(), seen.body.clone());
            return MockReply::Plain(200, headers, Vec::new());
        }

        match objects.get(&seen.target) {
            Some(object) => MockReply::Plain(200, headers, object.clone()),
            None => MockReply::status(404),
        }
    }
}

/// For a request without a query.
fn expected_authorization(seen: &ReceivedRequest) -> Option<String> {
    let (_, rest) = seen.header("authorization")?.split_once("SignedHeaders=")?;
    let (names, _) = rest.split_once(',')?;
    let time = seen.header("x-amz-date")?;
    let scope = format!("{}/eu-central-1/s3/aws4_request", time.get(..8)?);

    let mut canonical = format!("{}\n{}\n\n", seen.method, seen.target);
    for name in names.split(';') {
        canonical += &format!("{name}:{}\n", seen.header(name)?);
    }
    canonical += &format!("\n{names}\n{}", sha256_of(&seen.body));
    let to_sign = format!(
        "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
        sha256_of(canonical.as_bytes())
    );

    // Each part is signed with the signature of the part before it.
    let mut signature = format!("AWS4{SECRET}").into_bytes();
    for part in scope.split('/').chain([&*to_sign]) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &signature);
        signature = hmac::sign(&key, part.as_bytes()).as_ref().to_vec();
    }

    let digits = String::from_iter(signature.iter().map(|byte| format!("{byte:02x}")));
    Some(format!(
        "AWS4-HMAC-SHA256 Credential={KEY_ID}/{scope}, SignedHeaders={names}, Signature={digits}"
    ))
}
