//! Makes the ids of sessions.

use hourhand_core::hex;
use hourhand_store::SessionId;

/// A new, random session id.
pub(crate) fn new_session_id() -> anyhow::Result<SessionId> {
    let mut bytes = [0u8; 12];
    getrandom::fill(&mut bytes)
        .map_err(|error| anyhow::anyhow!("no randomness from the system: {error}"))?;
    let text = hex::encode(bytes);
    Ok(SessionId(text.into()))
}
