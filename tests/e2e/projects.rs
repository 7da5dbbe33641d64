//! Writing and trying handlers, in each language.

mod charges;
pub(crate) mod dev;
mod handler_build;
pub(crate) mod handler_check;
pub(crate) mod handler_new;
pub(crate) mod handler_run;
mod init;
pub(crate) mod languages;
mod packages;
mod rust_loop;
mod sdk_messages;
mod upgrade;
mod workspace;
