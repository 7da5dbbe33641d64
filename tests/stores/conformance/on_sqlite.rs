//! The fixture of the embedded store, and claims about its inside.

pub(crate) mod sqlite_audit;
pub(crate) mod sqlite_corruption;
pub(crate) mod sqlite_fixture;
