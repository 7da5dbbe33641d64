//! The arguments of a script in one buffer, for scripts that are called often with many arguments.

use std::fmt;
use std::io::Write as _;

const TYPICAL_ARGUMENT_BYTES: usize = 32;

/// The bytes of all arguments, and the offset at which each argument ends.
#[derive(Debug)]
pub(crate) struct ScriptArguments {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl ScriptArguments {
    /// Reserves memory for this many arguments of usual size.
    pub(crate) fn with_capacity(count: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(TYPICAL_ARGUMENT_BYTES * count),
            ends: Vec::with_capacity(count),
        }
    }

    pub(crate) fn push(&mut self, argument: impl AsRef<[u8]>) {
        self.append(argument);
        self.ends.push(self.bytes.len());
    }

    pub(crate) fn push_number(&mut self, number: impl fmt::Display) {
        self.push_fmt(format_args!("{number}"));
    }

    pub(crate) fn push_fmt(&mut self, text: fmt::Arguments<'_>) {
        self.append_fmt(text);
        self.ends.push(self.bytes.len());
    }

    /// Begins an argument. The next push ends it.
    pub(crate) fn append_fmt(&mut self, text: fmt::Arguments<'_>) {
        // Writing to a `Vec` cannot fail.
        let _ = self.bytes.write_fmt(text);
    }

    /// Appends to the current argument without ending it.
    pub(crate) fn append(&mut self, part: impl AsRef<[u8]>) {
        self.bytes.extend_from_slice(part.as_ref());
    }

    /// One slice per argument.
    pub(crate) fn slices(&self) -> Vec<&[u8]> {
        let mut slices = Vec::with_capacity(self.ends.len());
        let mut start = 0;

        for &end in &self.ends {
            slices.push(&self.bytes[start..end]);
            start = end;
        }
        slices
    }
}

/// All arguments as one: a MessagePack array of strings, for
/// [`LuaScript::with_packed_arguments`](super::scripts::LuaScript::with_packed_arguments).
pub(crate) fn pack(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    const ARRAY_32: u8 = 0xdd;
    const STRING_32: u8 = 0xdb;

    let mut packed = vec![ARRAY_32];
    packed.extend((args.len() as u32).to_be_bytes());
    for arg in args.iter().map(AsRef::as_ref) {
        packed.push(STRING_32);
        packed.extend((arg.len() as u32).to_be_bytes());
        packed.extend_from_slice(arg);
    }
    packed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_come_out_as_they_went_in() {
        let mut args = ScriptArguments::with_capacity(3);
        args.push("one");
        args.push("");
        args.append_fmt(format_args!("{}:", 2));
        args.append(b"\x00\xff");
        args.push_fmt(format_args!(",{}", 3));
        assert_eq!(args.slices(), [&b"one"[..], b"", b"2:\x00\xff,3"]);
    }
}
