//! The commands of operators.

pub(crate) mod bench;
mod causes;
pub(crate) mod cli;
mod cli_filters;
pub(crate) mod cli_input;
pub(crate) mod cli_jobs;
pub(crate) mod copying;
pub(crate) mod copying_again;
pub(crate) mod copying_batches;
pub(crate) mod copying_random;
pub(crate) mod copying_rehearsals;
pub(crate) mod dead_groups;
pub(crate) mod doctor;
pub(crate) mod doctor_server;
pub(crate) mod doctor_smoke;
pub(crate) mod exporting;
pub(crate) mod lost_replies;
pub(crate) mod planning;
pub(crate) mod true_reports;
