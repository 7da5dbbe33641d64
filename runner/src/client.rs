//! Enqueuing for programs: a store, and a spool on this machine for outages.
//!
//! Use it only to enqueue while no runner is up. Other applications use the `hourhand-jobs` crate.
//!
//! ```no_run
//! use std::path::Path;
//! use std::sync::Arc;
//!
//! use hourhand::client::{AcceptedJob, Client, Spool, SpoolOptions};
//! use hourhand::job::NewJob;
//! use hourhand::names::Name;
//! use hourhand::queue::redis::{RedisOptions, RedisStore};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let namespace = Name::new("hourhand")?;
//! let store = RedisStore::connect("redis://127.0.0.1:6379", &namespace, RedisOptions::default())?;
//! let client = Client::new(Arc::new(store));
//! client.set_spool(Some(Spool::new(Path::new("/var/spool/orders"), SpoolOptions::default())));
//!
//! let job = NewJob { payload: "{\"id\":7}".into(), ..NewJob::new(Name::new("order_close")?) };
//! match &client.enqueue(&[job]).await?[0] {
//!     AcceptedJob::Stored(answer) => println!("{} is {}", answer.id, answer.state),
//!     AcceptedJob::Spooled(spooled) => println!("{} waits on this machine: {}", spooled.id, spooled.why),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A spooled job is on this machine's disk, with an id that it keeps and the time at which it was accepted. The next call,
//! `hourhand spool drain` or a runner with the same spool directory sends it to the store, in order.

pub use hourhand_client::{
    AcceptedJob, Client, EnqueueError, Spool, SpoolError, SpoolOptions, SpooledJob,
};
