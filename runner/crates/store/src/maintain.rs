//! Maintenance of a store: the doctor, the examination, and copies to other stores.

pub mod copy;
pub mod examination;
pub mod finding;
