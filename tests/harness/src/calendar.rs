//! Schedules that don't fire during a test, whatever the date. `@yearly` would fire at New Year.

use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::tz::Offset;

/// A placeholder for [`yearly`] in a string constant.
pub const YEARLY: &str = "{yearly}";

/// The month that begins five to six months from now. It stays the same for a whole test.
static FAR_MONTH: LazyLock<i8> = LazyLock::new(|| {
    let this_month = Offset::UTC.to_datetime(Timestamp::now()).month();
    (this_month + 5) % 12 + 1
});

/// A cron expression that fires once a year, about six months from now.
pub fn yearly() -> &'static str {
    static EXPRESSION: LazyLock<String> = LazyLock::new(|| yearly_at(0));
    &EXPRESSION
}

/// Like [`yearly`], at this hour, for a test that needs different expressions.
pub fn yearly_at(hour: u8) -> String {
    format!("0 {hour} 1 {} *", *FAR_MONTH)
}

/// Splits a command line at its spaces, and replaces the word [`YEARLY`].
pub fn split_command(line: &str) -> Vec<&str> {
    line.split(' ')
        .map(|word| if word == YEARLY { yearly() } else { word })
        .collect()
}
