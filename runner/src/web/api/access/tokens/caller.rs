//! The sender of a request, and what its token allows.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_core::names::Name;

use super::{LOCAL, Role, StoredRecord};
use crate::web::api::Problem;

/// Who sent a request, and what that allows.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) name: Arc<str>,
    /// The hash of its secret, in hex: another token with the same name has another one.
    pub(crate) mark: String,
    roles: Vec<Role>,
    /// The only queues; `None` for all.
    pub(crate) queues: Option<BTreeSet<Name>>,
    pub(crate) payloads: bool,
}

impl Caller {
    pub(super) fn local(mark: String) -> Self {
        Self { name: LOCAL.into(), mark, roles: vec![Role::Admin], queues: None, payloads: true }
    }

    pub(super) fn of(name: &Name, record: StoredRecord) -> Self {
        let StoredRecord { roles, queues, payloads, sha256: mark, .. } = record;
        let is_admin = roles.contains(&Role::Admin);
        let queues = (!queues.is_empty()).then(|| queues.into_iter().collect());
        Self { name: name.as_str().into(), mark, roles, queues, payloads: payloads || is_admin }
    }

    pub(crate) fn may(&self, role: Role) -> bool {
        self.roles.iter().any(|own| *own == role || *own == Role::Admin)
    }

    /// # Errors
    /// When the token is bound to other queues.
    pub(crate) fn check_queue(&self, queue: &Name) -> Result<(), Problem> {
        match &self.queues {
            Some(queues) if !queues.contains(queue) => {
                Err(Problem::forbidden(format!("this token may not use queue {queue}")))
            }
            _ => Ok(()),
        }
    }

    /// Whether it is the same token, and not another one with the same name.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.mark == other.mark
    }

    /// Who it is, in the lives of jobs.
    pub(crate) fn source(&self) -> String {
        format!("http:{}", self.name)
    }
}
