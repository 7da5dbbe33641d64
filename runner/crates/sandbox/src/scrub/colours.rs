//! Colours are removed before a text is scrubbed, because one may lie inside a secret.

/// Removes the sequences that set a terminal's colours, `ESC [ 1;31 m`. Many loggers print them wherever they run.
pub(crate) fn without_colours(output: Vec<u8>) -> Vec<u8> {
    const ESCAPE: u8 = 0x1b;
    if !output.contains(&ESCAPE) {
        return output;
    }

    let mut plain = Vec::with_capacity(output.len());
    let mut rest = output.as_slice();
    while let [first, after_first @ ..] = rest {
        if let [ESCAPE, b'[', sequence @ ..] = rest
            && let Some(end) = sequence
                .iter()
                .position(|byte| !b"0123456789;".contains(byte))
            && sequence[end] == b'm'
        {
            rest = &sequence[end + 1..];
        } else {
            plain.push(*first);
            rest = after_first;
        }
    }
    plain
}
