//! Matches typed words to the values of an enum, ignoring letter case and surrounding spaces.

/// Whether `text` is this word.
pub fn is(text: &str, word: &str) -> bool {
    text.trim().eq_ignore_ascii_case(word)
}

/// The value in `all` whose `word` matches `text`.
pub fn named<T: Copy>(all: &[T], word: fn(T) -> &'static str, text: &str) -> Option<T> {
    all.iter().copied().find(|value| is(text, word(*value)))
}
