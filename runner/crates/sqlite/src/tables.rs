//! Reads and writes of the tables that several store calls share.

pub(crate) mod batches;
pub(crate) mod finish;
pub(crate) mod gates;
pub(crate) mod holders;
pub(crate) mod lane_heads;
pub(crate) mod lanes;
pub(crate) mod rates;
pub(crate) mod rows;
