//! Claims about an operator's verbs, lists and ids.

pub(crate) mod batches;
pub(crate) mod change;
pub(crate) mod edit;
pub(crate) mod hidden;
pub(crate) mod id_until;
pub(crate) mod ids;
pub(crate) mod keys;
pub(crate) mod list;
pub(crate) mod queues;
pub(crate) mod removal;
