//! A handler's line in the section `hourhand.handlers`.
//!
//! The macro writes all of it but the alias. That may belong to the payload's type, which only the compiler can read.

use crate::Handler;

/// The pieces of the line. `settings` is the macro's JSON object.
const fn pieces<H: Handler>(settings: &'static str) -> [&'static str; 4] {
    match H::ALIAS {
        Some(alias) => {
            let (_opening_brace, keys) = settings.split_at(1);
            ["{\"alias\":\"", alias, "\",", keys]
        }
        None => [settings, "", "", ""],
    }
}

/// The length of the line, in bytes.
pub const fn declaration_len<H: Handler>(settings: &'static str) -> usize {
    let [a, b, c, d] = pieces::<H>(settings);
    a.len() + b.len() + c.len() + d.len()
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
