//! The sender of a request, and what its token allows.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_core::job::TokenBatchNameSuffix;
use hourhand_core::names::Name;
use sha2::{Digest, Sha256};

use super::{LOCAL_TOKEN_NAME, TokenRecord, TokenRights, TokenRole};
use crate::api::ApiError;

/// The authenticated sender of a request, with the rights of its token.
#[derive(Debug, Clone)]
pub(crate) struct ApiCaller {
    pub(crate) name: Arc<str>,
    /// In hex. Distinguishes tokens that have had the same name.
    pub(crate) secret_hash: String,
    /// The public key of its token, if the store has one.
    pub(crate) public_key: Option<String>,
    roles: Vec<TokenRole>,
    /// The only queues; `None` for all.
    pub(crate) queues: Option<BTreeSet<Name>>,
    /// The only kinds; `None` for all. A caller with kinds has queues too.
    pub(crate) kinds: Option<BTreeSet<Name>>,
    pub(crate) may_read_payloads: bool,
}

impl ApiCaller {
    pub(super) fn local(secret_hash: String) -> Self {
        Self {
            name: LOCAL_TOKEN_NAME.into(),
            secret_hash,
            public_key: None,
            roles: vec![TokenRole::Admin],
            queues: None,
            kinds: None,
            may_read_payloads: true,
        }
    }

    pub(super) fn from_record(name: &Name, record: TokenRecord) -> Self {
        let may_read_payloads = record.rights.reads_payloads();
        let TokenRights {
            roles,
            queues,
            kinds,
            ..
        } = record.rights;
        let as_bounds = |names: Vec<Name>| (!names.is_empty()).then(|| names.into_iter().collect());

        Self {
            name: name.as_str().into(),
            secret_hash: record.sha256,
            public_key: record.public_key,
            roles,
            queues: as_bounds(queues),
            kinds: as_bounds(kinds),
            may_read_payloads,
        }
    }

    /// Whether the token is restricted to certain queues, and perhaps to certain kinds.
    pub(crate) fn is_bound(&self) -> bool {
        self.queues.is_some()
    }

    pub(crate) fn has_role(&self, role: TokenRole) -> bool {
        if role == TokenRole::Deploy {
            // A deploy runs any code in any queue. So no other role includes it, and bounds
            // could not restrict it.
            return self.roles.contains(&role) && !self.is_bound();
        }

        if self.roles.contains(&role) || self.roles.contains(&TokenRole::Admin) {
            return true;
        }
        role == TokenRole::Result && self.may_read_payloads && self.has_role(TokenRole::Read)
    }

    /// # Errors
    /// When the token lacks the role.
    pub(crate) fn check_role(&self, role: TokenRole) -> Result<(), ApiError> {
        if self.has_role(role) {
            return Ok(());
        }
        Err(ApiError::forbidden(format!(
            "this token may not do that: it needs the role {role}"
        )))
    }

    /// The same caller, with the right to read payloads, results and error messages.
    pub(crate) fn with_payloads(self) -> Self {
        Self {
            may_read_payloads: true,
            ..self
        }
    }

    pub(crate) fn may_use_queue(&self, queue: &Name) -> bool {
        self.check_queue(queue).is_ok()
    }

    pub(crate) fn may_use_kind(&self, kind: &Name) -> bool {
        self.check_kind(kind).is_ok()
    }

    /// # Errors
    /// When the token is bound to other queues.
    pub(crate) fn check_queue(&self, queue: &Name) -> Result<(), ApiError> {
        match &self.queues {
            Some(queues) if !queues.contains(queue) => Err(ApiError::forbidden(format!(
                "this token may not use queue {queue}"
            ))),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// When the token is bound to other kinds.
    pub(crate) fn check_kind(&self, kind: &Name) -> Result<(), ApiError> {
        match &self.kinds {
            Some(kinds) if !kinds.contains(kind) => Err(ApiError::forbidden(format!(
                "this token may not use kind {kind}"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks a job or a schedule.
    ///
    /// # Errors
    /// When its queue or its kind is outside the token's bounds.
    pub(crate) fn check_bounds(&self, queue: &Name, kind: &Name) -> Result<(), ApiError> {
        self.check_queue(queue)?;
        self.check_kind(kind)
    }

    /// Whether a job or a schedule is within the token's bounds.
    pub(crate) fn may_access(&self, queue: &Name, kind: &Name) -> bool {
        self.check_bounds(queue, kind).is_ok()
    }

    /// The queues to list in turn: the named one, or else the token's. `None` stands for all.
    pub(crate) fn queues_to_list(&self, named: Option<&Name>) -> Vec<Option<Name>> {
        match (named, &self.queues) {
            (None, Some(own)) => own.iter().cloned().map(Some).collect(),
            _ => vec![named.cloned()],
        }
    }

    /// The scope of its batches, if it is bound. Tokens with the same bounds share their batches,
    /// so a token can be replaced while a batch is open. Stored jobs have this hash: it must stay
    /// as it is.
    pub(crate) fn batch_scope(&self) -> Option<TokenBatchNameSuffix> {
        let queues = self.queues.as_ref()?;

        let mut hash = Sha256::new();
        for names in [Some(queues), self.kinds.as_ref()] {
            for name in names.into_iter().flatten() {
                hash.update(format!("{name},"));
            }
            hash.update(";");
        }
        Some(TokenBatchNameSuffix::new(&hash.finalize().into()))
    }

    /// Whether it is the same token, and not another one with the same name.
    pub(crate) fn is_same_token(&self, other: &Self) -> bool {
        self.name == other.name && self.secret_hash == other.secret_hash
    }

    /// The caller's name in the fleet's events.
    pub(crate) fn operator_name(&self) -> String {
        format!("token {}", self.name)
    }

    /// The caller's name in a job's source and history.
    pub(crate) fn source(&self) -> String {
        format!("http:{}", self.name)
    }
}
