//! Claims about an operator's verbs, lists and ids.

pub(crate) mod change;
pub(crate) mod id_until;
pub(crate) mod ids;
pub(crate) mod list;
pub(crate) mod queues;
