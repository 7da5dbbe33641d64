//! Access control: tokens, sign-in, origins and rate limits.

pub(crate) mod limits;
pub(crate) mod origin;
pub mod sign_in;
pub mod tokens;
