//! The store of each release opens with today's binary, and its jobs continue.
//!
//! tests/released/README.md describes the fixtures. tests/e2e/shipping/released.rs has the other tests of them.

mod ends;
mod fifth;
mod first;
mod fourth;
mod neutral;
mod second;
mod sixth;
mod third;
mod workflows;
