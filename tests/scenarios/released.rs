//! What was released keeps working: the store of each release opens and goes on, and programs for its library compile.
//!
//! tests/released/README.md describes the fixtures. tests/e2e/shipping/released.rs has the other tests of them.

mod ends;
mod fifth;
mod first;
mod fourth;
#[macro_use]
#[path = "../released/6014989/library/mod.rs"]
mod library;
#[path = "../released/1847ae33/library.rs"]
mod library_of_fifth;
#[path = "../released/b9a36f1f/library.rs"]
#[allow(deprecated, reason = "released programs use the former names")]
mod library_of_fourth;
#[path = "../released/4b33cb5b/library.rs"]
#[allow(deprecated, reason = "released programs use the former names")]
mod library_of_third;
#[path = "../released/1847ae33/names.rs"]
#[allow(deprecated, unused_imports, reason = "the imports are the test")]
mod names_of_fifth;
#[path = "../released/b9a36f1f/names.rs"]
#[allow(deprecated, unused_imports, reason = "the imports are the test")]
mod names_of_fourth;
mod neutral;
mod own_store;
mod second;
mod third;
mod workflows;
