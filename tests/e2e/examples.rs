//! The examples, with real input and real servers.

mod checkout;
pub(crate) mod clients;
pub(crate) mod ecosystem;
mod newsletter;
pub(crate) mod order_service;
pub(crate) mod pictures;
pub(crate) mod reports;
pub(crate) mod webhook;
