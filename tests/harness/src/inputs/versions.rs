//! Examples in several versions, for tests that replace handlers.

use std::fs;

use crate::guests::guest;

/// Another version of an example.
pub fn marked(name: &str, mark: &str, padding: usize) -> Vec<u8> {
    with_mark(fs::read(guest(name)).expect("a module"), mark, padding)
}

/// Adds a custom section that holds `mark` and `padding` more bytes.
pub fn with_mark(mut module: Vec<u8>, mark: &str, padding: usize) -> Vec<u8> {
    let body = [&[4], b"mark".as_slice(), mark.as_bytes(), &vec![7; padding]].concat();

    // A custom section has the id 0, followed by its length in LEB128.
    module.push(0);
    let mut length = body.len();
    while length > 127 {
        module.push((length & 127) as u8 | 128);
        length >>= 7;
    }
    module.push(length as u8);

    module.extend_from_slice(&body);
    module
}
