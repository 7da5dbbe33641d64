//! Numbers and lists in texts for people.

use std::time::Duration;

use crate::units::count_with_noun;

/// The maximum number of names that a text lists.
pub const LISTED_NAMES_MAX: usize = 10;

/// A duration for people, in one unit.
pub fn human_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// A number of jobs, with the word for them.
pub fn job_count(count: u64) -> String {
    count_with_noun(count, "job")
}

/// The first names, and how many more there are.
pub fn abbreviated_list<T: ToString>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names
        .by_ref()
        .take(LISTED_NAMES_MAX)
        .map(|name| name.to_string())
        .collect();

    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
