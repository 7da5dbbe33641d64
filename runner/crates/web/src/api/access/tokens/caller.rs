//! The sender of a request, and what its token allows.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_core::job::BatchScope;
use hourhand_core::names::Name;
use sha2::{Digest, Sha256};

use super::{LOCAL, Rights, Role, StoredRecord};
use crate::api::Problem;

/// Who sent a request, and what that allows.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) name: Arc<str>,
    /// The hash of its secret, in hex: another token with the same name has another one.
    pub(crate) mark: String,
    /// The public key of its token, if the store has one.
    pub(crate) public_key: Option<String>,
    roles: Vec<Role>,
    /// The only queues; `None` for all.
    pub(crate) queues: Option<BTreeSet<Name>>,
    /// The only kinds; `None` for all. A caller with kinds has queues too.
    pub(crate) kinds: Option<BTreeSet<Name>>,
    pub(crate) payloads: bool,
}

impl Caller {
    pub(super) fn local(mark: String) -> Self {
        Self {
            name: LOCAL.into(),
            mark,
            public_key: None,
            roles: vec![Role::Admin],
            queues: None,
            kinds: None,
            payloads: true,
        }
    }

    pub(super) fn of(name: &Name, record: StoredRecord) -> Self {
        let payloads = record.rights.reads_payloads();
        let StoredRecord {
            rights:
                Rights {
                    roles,
                    queues,
                    kinds,
                    ..
                },
            sha256: mark,
            public_key,
            ..
        } = record;
        let [queues, kinds] =
            [queues, kinds].map(|names| (!names.is_empty()).then(|| names.into_iter().collect()));
        Self {
            name: name.as_str().into(),
            mark,
            public_key,
            roles,
            queues,
            kinds,
            payloads,
        }
    }

    pub(crate) fn may(&self, role: Role) -> bool {
        if role == Role::Deploy {
            // It runs any code in any queue, so no other role includes it, and no bounds hold it back.
            return self.roles.contains(&role) && self.queues.is_none();
        }
        self.roles
            .iter()
            .any(|own| *own == role || *own == Role::Admin)
            || (role == Role::Result && self.payloads && self.may(Role::Read))
    }

    /// # Errors
    /// When the token lacks the role.
    pub(crate) fn check_role(&self, role: Role) -> Result<(), Problem> {
        let refused = || {
            Problem::forbidden(format!(
                "this token may not do that: it needs the role {role}"
            ))
        };
        self.may(role).then_some(()).ok_or_else(refused)
    }

    /// The same caller, if it could see the texts of handlers.
    pub(crate) fn with_payloads(self) -> Self {
        Self {
            payloads: true,
            ..self
        }
    }

    /// # Errors
    /// When the token is bound to other queues.
    pub(crate) fn check_queue(&self, queue: &Name) -> Result<(), Problem> {
        match &self.queues {
            Some(queues) if !queues.contains(queue) => Err(Problem::forbidden(format!(
                "this token may not use queue {queue}"
            ))),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// When the token is bound to other kinds.
    pub(crate) fn check_kind(&self, kind: &Name) -> Result<(), Problem> {
        match &self.kinds {
            Some(kinds) if !kinds.contains(kind) => Err(Problem::forbidden(format!(
                "this token may not use kind {kind}"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks a job or a schedule.
    ///
    /// # Errors
    /// When its queue or its kind is outside the token's bounds.
    pub(crate) fn check(&self, queue: &Name, kind: &Name) -> Result<(), Problem> {
        self.check_queue(queue).and_then(|()| self.check_kind(kind))
    }

    /// Whether a job or a schedule is within the token's bounds.
    pub(crate) fn reaches(&self, queue: &Name, kind: &Name) -> bool {
        self.check(queue, kind).is_ok()
    }

    /// The queues in which to list, one after the other, for a request that names one or none. `None` stands for all.
    pub(crate) fn queues_for(&self, named: Option<&Name>) -> Vec<Option<Name>> {
        match (named, &self.queues) {
            (None, Some(own)) => own.iter().cloned().map(Some).collect(),
            _ => vec![named.cloned()],
        }
    }

    /// The scope of its batches, if it is bound. Tokens with the same bounds share their batches, so a token can be replaced
    /// while a batch is open. Stored jobs have this hash: it must stay as it is.
    pub(crate) fn batches(&self) -> Option<BatchScope> {
        let mut hash = Sha256::new();
        for names in [Some(self.queues.as_ref()?), self.kinds.as_ref()] {
            names
                .into_iter()
                .flatten()
                .for_each(|name| hash.update(format!("{name},")));
            hash.update(";");
        }
        Some(BatchScope::new(&hash.finalize().into()))
    }

    /// Whether it is the same token, and not another one with the same name.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.mark == other.mark
    }

    /// Who it is, in events: `token NAME`.
    pub(crate) fn operator(&self) -> String {
        format!("token {}", self.name)
    }

    /// Who it is, in the lives of jobs.
    pub(crate) fn source(&self) -> String {
        format!("http:{}", self.name)
    }
}
