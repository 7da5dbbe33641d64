//! Tokens of the HTTP API: one hash of the namespace, from name to record.

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::records::tokens::{check_token, too_many_tokens};
use hourhand_store::{ApiTokenStore, StoreError, StoredApiToken, TOKENS_MAX};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::{into_number, into_text, unexpected_data};

#[async_trait]
impl ApiTokenStore for RedisStore {
    async fn tokens(&self) -> Result<Vec<StoredApiToken>, StoreError> {
        let mut cmd = redis::cmd("HGETALL");
        cmd.arg(self.keys.tokens());
        let mut fields = self.query_items(&cmd).await?;

        let mut tokens = Vec::with_capacity(fields.len() / 2);
        while !fields.is_empty() {
            let name = fields.next_text()?;
            let record = fields.next_text()?;
            // Skip a token with an invalid name: the API could not refer to it, so it does not
            // accept it either.
            if let Ok(name) = Name::new(&name) {
                tokens.push(StoredApiToken { name, record });
            }
        }

        tokens.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(tokens)
    }

    async fn add_token(&self, token: &StoredApiToken) -> Result<bool, StoreError> {
        check_token(token)?;

        let args = [&TOKENS_MAX.to_string(), token.name.as_str(), &token.record];
        let script = &self.scripts.add_token;
        let reply = self
            .connection
            .run_script(script, &[self.keys.tokens()], &args, ResendPolicy::Once)
            .await?;

        match into_text(reply)?.as_str() {
            "added" => Ok(true),
            "taken" => Ok(false),
            "full" => Err(too_many_tokens()),
            _ => Err(unexpected_data("an unknown answer to a token")),
        }
    }

    async fn revoke_token(&self, name: &Name) -> Result<bool, StoreError> {
        let mut cmd = redis::cmd("HDEL");
        cmd.arg(self.keys.tokens()).arg(name.as_str());

        // No retry: a second run would report the token as missing.
        let deleted = self
            .connection
            .run_command(&cmd, ResendPolicy::Never)
            .await?;
        Ok(into_number::<u64>(deleted)? > 0)
    }
}
