//! Takes the notices and warnings of a server to the log of a job.

use std::sync::Arc;

use crate::Value;
use crate::mask::masked;

/// The severity of a server's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// It reports progress, or something that was expected.
    Notice,
    /// The statement may have done less than it was meant to.
    Warning,
}

type Log = dyn Fn(Level, &str) + Send + Sync;

/// Receives a server's notices and warnings. The default drops them.
#[derive(Clone, Default)]
pub struct Listener(Option<Arc<Log>>);

impl Listener {
    /// Passes each message to this function, which must not block.
    pub fn new(log: impl Fn(Level, &str) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(log)))
    }

    /// Logs a message about a statement, with the values of its parameters masked.
    pub(crate) fn log(&self, level: Level, message: &str, parameters: &[Value]) {
        if let Some(callback) = &self.0 {
            callback(level, &masked(message, parameters));
        }
    }
}
