//! Fuzzes the parsers: no input makes one panic, hang, take too much memory or time, or return an endless message.
//!
//! docs/dev/testing.md explains how to run it for long, and how to repeat a failure.

mod files;
mod meter;
mod mutate;
mod records;
mod requests;
mod run;

/// A parser, with the inputs that the fuzzer starts from.
#[derive(Clone, Copy)]
struct Target {
    /// Returns the message of a refusal.
    parse: fn(&[u8]) -> Result<(), String>,
    /// Inputs whose parts between `«` and `»` can repeat: see [`mutate::expanded`]. The first one is valid.
    texts: &'static [&'static str],
    /// Valid inputs that stay as they are.
    files: &'static [&'static [u8]],
    /// Pieces of its grammar that the inputs lack.
    words: &'static [&'static str],
    /// The longest input.
    bytes_max: usize,
    /// The cap on memory, in bytes for each byte of the input.
    memory: usize,
    /// The cap on processor time, in microseconds for each byte of the input. It is over ten times what unoptimised code needs.
    micros: u64,
}

/// What most targets have.
const USUAL: Target = Target {
    parse: |_| Ok(()),
    texts: &[],
    files: &[],
    words: &[],
    bytes_max: 1 << 20,
    memory: 40,
    micros: 10,
};

/// The time of all parsers that need one, in milliseconds since 1970.
const NOW_MS: u64 = 1_800_000_000_000;

/// An input as a parser of text gets it.
fn text(input: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(input).map_err(|error| error.to_string())
}

/// A test for each target.
macro_rules! fuzz {
    ($($name:ident: $target:expr,)*) => {
        mod no_input_breaks_the_parser_of {
            use super::*;
            $(#[test]
            fn $name() {
                run::fuzz(stringify!($name), $target);
            })*
        }
    };
}

fuzz! {
    jobs: requests::JOBS,
    ndjson: requests::NDJSON,
    units: requests::UNITS,
    cron: requests::CRON,
    schedules: requests::SCHEDULES,
    store_urls: requests::STORE_URLS,
    manifests: files::MANIFESTS,
    schedule_files: files::SCHEDULE_FILES,
    settings: files::SETTINGS,
    modules: files::MODULES,
    sql_files: files::SQL_FILES,
    handler_sections: files::HANDLER_SECTIONS,
    job_records: records::JOBS,
    runner_records: records::RUNNERS,
    schedule_records: records::SCHEDULES,
    canary_records: records::CANARIES,
    token_records: records::TOKENS,
    copy_records: records::COPIES,
    journals: records::JOURNALS,
}
