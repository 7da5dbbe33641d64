//! State that outlives a handler's jobs: the interface `state` of `wit/job.wit`.

pub(crate) mod grant;
mod host;
mod read;
#[cfg(test)]
mod tests;

pub(crate) use host::{HandlerStateBuffer, link};
pub(crate) use read::RecordedStateEntry;
