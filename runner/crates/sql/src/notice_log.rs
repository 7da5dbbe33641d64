//! Takes the notices and warnings of a server to the log of a job.

use std::sync::Arc;

use crate::SqlValue;
use crate::mask::mask_parameters;

/// The severity of a server's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoticeLevel {
    /// It reports progress, or something that was expected.
    Notice,
    /// The statement may have done less than it was meant to.
    Warning,
}

type NoticeCallback = dyn Fn(NoticeLevel, &str) + Send + Sync;

/// Receives a server's notices and warnings. The default drops them.
#[derive(Clone, Default)]
pub struct ServerNoticeLog(Option<Arc<NoticeCallback>>);

impl ServerNoticeLog {
    /// Passes each message to this function, which must not block.
    pub fn new(log: impl Fn(NoticeLevel, &str) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(log)))
    }

    /// Logs a message about a statement, with the values of its parameters masked.
    pub(crate) fn log(&self, level: NoticeLevel, message: &str, parameters: &[SqlValue]) {
        if let Some(callback) = &self.0 {
            callback(level, &mask_parameters(message, parameters));
        }
    }
}
