//! Claims about an operator's verbs, lists and ids.

pub mod batches;
pub mod change;
pub mod edit;
pub mod facts;
pub mod hidden;
pub mod id_until;
pub mod ids;
pub mod keys;
pub mod list;
pub mod queues;
pub mod removal;
