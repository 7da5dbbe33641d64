//! Tests of the sandbox, the registry, and the rules of canaries and releases.
//! They are one program, because each program links the whole runner.

mod address_space;
mod checkpoints;
mod commands;
mod compile_process;
mod diagnoses;
mod direct;
mod ends;
mod engines;
mod examples;
mod guest_examples;
mod host_usage;
mod hostile;
mod http;
mod isolation;
mod limits;
mod modules;
mod odd;
mod outside;
mod own_process;
mod random;
mod reach;
mod registry;
mod returns;
mod rules;
mod sql;
