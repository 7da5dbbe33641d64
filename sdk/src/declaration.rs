//! A handler's line in the section `hourhand.handlers`.
//!
//! The macro writes all of it but the kind and the alias. They may belong to the payload's type, which only the compiler can read.

use hourhand_jobs::Job;

use crate::Handler;

/// The pieces of the line. `settings` is the rest of the JSON object. A name has no character that JSON would escape.
const fn pieces<H: Handler>(settings: &'static str) -> [&'static str; 6] {
    let (alias_key, alias) = match H::ALIAS {
        Some(alias) => ("\",\"alias\":\"", alias),
        None => ("", ""),
    };
    ["{\"kind\":\"", H::KIND, alias_key, alias, "\"", settings]
}

/// The length of the line, in bytes.
pub const fn declaration_len<H: Handler>(settings: &'static str) -> usize {
    let [a, b, c, d, e, f] = pieces::<H>(settings);
    a.len() + b.len() + c.len() + d.len() + e.len() + f.len()
}

/// The alias of a job type, which is the name that its jobs have in the store.
pub const fn alias_of<J: Job>() -> Option<&'static str> {
    let kind = J::HANDLER_KIND.as_bytes();
    let stored = J::KIND.as_bytes();

    // A constant can't compare strings with `==`.
    let mut same_bytes = 0;
    while same_bytes < kind.len()
        && same_bytes < stored.len()
        && kind[same_bytes] == stored[same_bytes]
    {
        same_bytes += 1;
    }

    if same_bytes == kind.len() && same_bytes == stored.len() {
        None
    } else {
        Some(J::KIND)
    }
}

/// The line. `LEN` must be its [length](declaration_len).
pub const fn declaration<H: Handler, const LEN: usize>(settings: &'static str) -> [u8; LEN] {
    let pieces = pieces::<H>(settings);
    let mut line = [0; LEN];

    let mut unwritten: &mut [u8] = &mut line;
    let mut index = 0;
    while index < pieces.len() {
        let (target, rest) = unwritten.split_at_mut(pieces[index].len());
        target.copy_from_slice(pieces[index].as_bytes());
        unwritten = rest;
        index += 1;
    }
    line
}
