//! The key-value state that a handler keeps between jobs.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Context, Refused, host};

/// Key-value entries that the jobs of a kind share. The manifest must grant `state`.
///
/// A job reads the entries as they were before it, with its own changes. The changes are committed
/// together with the job's completion. If an entry that the job has read was changed meanwhile, the
/// job runs again without using an attempt. So concurrent jobs never lose each other's writes.
///
/// ```
/// use hourhand_sdk::prelude::*;
///
/// #[handler]
/// fn greet(ctx: &Context, name: String) -> Result<String, Failure> {
///     let visits = ctx.state().of(&name).increment("visits", 1)?;
///     let first: String = ctx.state().get("first")?.unwrap_or_else(|| name.clone());
///     ctx.state().set("first", &first)?;
///     Ok(format!("hello {name}, visit {visits}; the first was {first}"))
/// }
///
/// let run = TestHost::new().state("first", &"Bob").run::<greet>(r#""Ada""#);
/// assert_eq!(run.result::<String>(), "hello Ada, visit 1; the first was Bob");
/// assert_eq!(run.state["Ada/visits"], b"1");
/// ```
#[derive(Debug, Clone)]
pub struct State {
    /// The prefix of all keys: empty, or scopes that each end in a slash.
    prefix: String,
}

impl Context {
    /// The state that the jobs of this kind share.
    pub fn state(&self) -> State {
        State {
            prefix: String::new(),
        }
    }
}

impl State {
    /// The entries of one scope, such as a customer. The key `visits` in the scope `customer-7` is
    /// stored as `customer-7/visits`. In a scope's name, `/` becomes `%2F` and `%` becomes `%25`,
    /// so that scopes never overlap.
    #[must_use]
    pub fn of(&self, scope: impl AsRef<str>) -> Self {
        let scope = scope.as_ref().replace('%', "%25").replace('/', "%2F");
        Self {
            prefix: format!("{}{scope}/", self.prefix),
        }
    }

    /// The value under `key`, read as JSON.
    ///
    /// # Errors
    /// [`Refused`]. That includes [`Refused::Invalid`] if the value is not a `T`.
    pub fn get<T: DeserializeOwned>(&self, key: impl AsRef<str>) -> Result<Option<T>, Refused> {
        let key = self.full_key(key);
        let Some(bytes) = host::state::get(&key).map_err(host::refused)? else {
            return Ok(None);
        };

        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            Refused::Invalid(format!("the state entry {key:?} is no such value: {error}"))
        })
    }

    /// The bytes under `key`.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn get_bytes(&self, key: impl AsRef<str>) -> Result<Option<Vec<u8>>, Refused> {
        host::state::get(&self.full_key(key)).map_err(host::refused)
    }

    /// Stores `value` under `key`, as JSON.
    ///
    /// # Errors
    /// [`Refused`]. That includes [`Refused::Invalid`] if the value cannot be written as JSON.
    pub fn set<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<str>,
        value: &T,
    ) -> Result<(), Refused> {
        let key = self.full_key(key);
        let bytes = serde_json::to_vec(value).map_err(|error| {
            Refused::Invalid(format!(
                "the state entry {key:?} cannot be written as JSON: {error}"
            ))
        })?;

        host::state::set(&key, &bytes).map_err(host::refused)
    }

    /// Stores these bytes under `key`.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn set_bytes(&self, key: impl AsRef<str>, bytes: impl AsRef<[u8]>) -> Result<(), Refused> {
        host::state::set(&self.full_key(key), bytes.as_ref()).map_err(host::refused)
    }

    /// Deletes the entry under `key`, if there is one.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn delete(&self, key: impl AsRef<str>) -> Result<(), Refused> {
        host::state::delete(&self.full_key(key)).map_err(host::refused)
    }

    /// Adds `by` to the integer under `key`, and returns the sum. A missing entry counts as 0.
    ///
    /// Increments don't conflict with each other, so any number of jobs can count concurrently.
    /// The returned sum is then approximate. For an exact one, also call [`get`](Self::get).
    ///
    /// # Errors
    /// [`Refused`]. That includes [`Refused::Invalid`] if the entry or the sum is not an `i64`.
    pub fn increment(&self, key: impl AsRef<str>, by: i64) -> Result<i64, Refused> {
        host::state::increment(&self.full_key(key), by).map_err(host::refused)
    }

    fn full_key(&self, key: impl AsRef<str>) -> String {
        format!("{}{}", self.prefix, key.as_ref())
    }
}
