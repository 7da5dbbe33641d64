//! Maintenance of a store: the doctor, the examination, and copies to other stores.

pub(crate) mod doctor;
pub(crate) mod erase;
pub(crate) mod examine;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod migration;
