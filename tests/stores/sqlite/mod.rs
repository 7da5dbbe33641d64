//! The embedded store when programs, files, disks and clocks fail.
//!
//! Each test has its own directory. If it needs several processes, the others are this program again, in a role (see
//! `child`).

mod child;
mod clocks;
mod crashes;
mod files;
mod full_disk;
mod log_size;
mod plans;
mod replaced;
mod sharing;
mod strangers;
mod subscriber;
mod support;
mod traces;
mod vacuum;
mod versions;
