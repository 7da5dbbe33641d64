//! The handler's call stack at the end of a failure's message. It is only shown: no rule reads it.

/// Separates the calls from the message. The empty line keeps them out of the headline, by which dead letters are grouped.
const HEADING: &str = "\n\ncall stack:";

/// The text that follows a message, with the innermost call first. Empty without calls.
pub fn format(calls: &[String]) -> String {
    if calls.is_empty() {
        return String::new();
    }
    format!("{HEADING}\n  {}", calls.join("\n  "))
}

/// A message without its call stack.
pub fn strip(message: &str) -> &str {
    message
        .rsplit_once(HEADING)
        .map_or(message, |(text, _)| text)
}

/// The calls in a message, the innermost first.
pub fn calls(message: &str) -> impl Iterator<Item = &str> {
    let calls = message.rsplit_once(HEADING).map_or("", |(_, calls)| calls);
    calls.lines().skip(1).map(str::trim_start)
}

/// Adds a remark in parentheses to a message, before its call stack.
pub fn with_remark(message: &str, remark: &str) -> String {
    let (text, stack) = message.split_at(strip(message).len());
    format!("{text} ({remark}){stack}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remark_goes_before_the_calls() {
        let stack = format(&["shop::pay".to_owned(), "shop::close".to_owned()]);
        let message = with_remark(&format!("timeout{stack}"), "the job's own");

        assert_eq!(strip(&message), "timeout (the job's own)");
        assert_eq!(
            Vec::from_iter(calls(&message)),
            ["shop::pay", "shop::close"]
        );
        assert_eq!(calls("two\nlines").count(), 0);
    }
}
