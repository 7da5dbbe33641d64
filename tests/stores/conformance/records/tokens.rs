//! Tokens of the HTTP API.

use hourhand_store::{ApiTokenStore, RepairStore, Store, StoreError, StoredApiToken, TOKENS_MAX};

use crate::fixture::*;

fn token(text: &str, record: &str) -> StoredApiToken {
    StoredApiToken {
        name: name(text),
        record: record.to_owned(),
    }
}

async fn names_of(store: &dyn Store) -> Vec<String> {
    store
        .tokens()
        .await
        .expect("tokens")
        .iter()
        .map(|token| token.name.to_string())
        .collect()
}

pub async fn a_token_is_kept_until_it_is_revoked<B: Fixture>(fixture: B) {
    let store = fixture.store();
    assert_eq!(store.tokens().await, Ok(vec![]));
    assert_eq!(store.revoke_token(&name("shop")).await, Ok(false));
    let (shop, web) = (
        token("shop", r#"{"role":"enqueue","é":"\u001f"}"#),
        token("a.web", &"x".repeat(4 << 10)),
    );
    for token in [&shop, &web] {
        assert_eq!(store.add_token(token).await, Ok(true));
    }
    assert_eq!(
        store.add_token(&shop).await,
        Ok(true),
        "the same call again, after a lost reply"
    );
    assert_eq!(
        store.add_token(&token("shop", "{}")).await,
        Ok(false),
        "another token has the name"
    );
    let refused = store
        .add_token(&token("long", &"x".repeat((4 << 10) + 1)))
        .await;
    assert!(
        matches!(refused, Err(StoreError::Invalid(_))),
        "{refused:?}"
    );
    assert_eq!(
        store.tokens().await,
        Ok(vec![web, shop]),
        "in order of name"
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));

    let other = fixture.open("other").await;
    assert_eq!(other.tokens().await, Ok(vec![]));
    assert_eq!(other.add_token(&token("shop", "{}")).await, Ok(true));
    assert_eq!(store.revoke_token(&name("shop")).await, Ok(true));
    assert_eq!(store.revoke_token(&name("shop")).await, Ok(false));
    assert_eq!(
        (names_of(store).await, names_of(&other).await),
        (vec!["a.web".to_owned()], vec!["shop".to_owned()])
    );
}

pub async fn a_thousand_tokens_are_the_most<B: Fixture>(fixture: B) {
    let store = fixture.store();
    for n in 0..TOKENS_MAX {
        assert_eq!(
            store.add_token(&token(&format!("t{n}"), "{}")).await,
            Ok(true)
        );
    }
    let refused = store.add_token(&token("more", "{}")).await;
    assert!(
        matches!(&refused, Err(StoreError::Refused { message: text, .. }) if text.contains("revoke")),
        "{refused:?}"
    );
    assert_eq!(
        store.add_token(&token("t7", "{}")).await,
        Ok(true),
        "it is there"
    );
    assert_eq!(store.revoke_token(&name("t7")).await, Ok(true));
    assert_eq!(store.add_token(&token("more", "{}")).await, Ok(true));
    assert_eq!(store.tokens().await.expect("tokens").len(), TOKENS_MAX);
}
