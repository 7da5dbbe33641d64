//! The languages for which `handler new` and `init` write files.

use clap::ValueEnum;

/// The language of a new handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum HandlerLanguage {
    /// Rust, with hourhand-sdk
    #[default]
    Rust,
    /// TypeScript, with packages from npm
    #[value(alias = "typescript")]
    Ts,
    /// JavaScript, with packages from npm
    #[value(alias = "javascript")]
    Js,
    /// Python, with packages from PyPI
    Python,
    /// A plain program in Rust, with the payload on stdin and the result on stdout
    Plain,
    /// A file of SQL statements, which needs no compiler
    Sql,
    /// A manifest that posts each job to your application
    Webhook,
}
