//! Fixtures are public, so they must have no path and no name of the machine that built them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use hourhand_harness::released;

/// The directories in which people and build servers work.
const BUILDER_DIRECTORIES: [&str; 7] = [
    "/root/", "/home/", "/Users/", "/work/", "/tmp/", "/mnt/", "/.cargo/",
];

/// Comments in released scripts name these directories of the repository, which only resemble a builder's.
const REPOSITORY_DIRECTORIES: [&str; 2] = ["lua/work/", "src/work/"];

/// In a fixture, each of these markers is followed by one of its neutral texts.
const NEUTRAL_TEXTS: [(&str, &[&str]); 3] = [
    // Cargo names this directory after the host of its registry.
    ("registry/src/", &["________________________________/"]),
    // The `source` of a job has the user and the host.
    ("cli:", &["ada@web"]),
    // A heartbeat has the host of its runner.
    ("\"host\":\"", &["web-1\"", "(any)\""]),
];

/// In a dump of Redis, this byte begins a compressed string.
const COMPRESSED: u8 = 0xc3;

#[test]
fn no_fixture_has_a_path_or_a_host_of_its_builder() {
    let mut found = BTreeSet::new();
    let mut compressed_count = 0;

    for file in files_in(&released::directory()) {
        // The raw bytes include the free pages of an SQLite file.
        let bytes = fs::read(&file).expect("a fixture");
        let mut texts = Vec::new();
        if file.extension().is_some_and(|extension| extension == "rdb") {
            texts = compressed_strings(&bytes);
            compressed_count += texts.len();
        }
        texts.push(bytes);

        for trace in texts.iter().flat_map(|text| builder_traces(text)) {
            found.insert(format!("{}: {trace:?}", file.display()));
        }
    }

    assert!(found.is_empty(), "see tests/released/README.md: {found:#?}");
    assert!(compressed_count > 0, "2dd5fd4 has compressed strings");
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            files.push(path);
        }
    }
    files
}

/// An excerpt of each place that names a builder.
fn builder_traces(bytes: &[u8]) -> Vec<String> {
    let mut text = String::from_utf8_lossy(bytes).into_owned();
    for directory in REPOSITORY_DIRECTORIES {
        text = text.replace(directory, "");
    }

    let directories = BUILDER_DIRECTORIES.map(|directory| (directory, &[][..]));

    let mut traces = Vec::new();
    for (marker, neutral_texts) in directories.into_iter().chain(NEUTRAL_TEXTS) {
        for (start, _) in text.match_indices(marker) {
            let rest = &text[start + marker.len()..];
            if !neutral_texts
                .iter()
                .any(|neutral| rest.starts_with(neutral))
            {
                traces.push(text[start..].chars().take(60).collect());
            }
        }
    }
    traces
}

/// The compressed strings of a dump, expanded. Trying each marker byte needs no parser for the rest of the format.
fn compressed_strings(dump: &[u8]) -> Vec<Vec<u8>> {
    let markers = (0..dump.len()).filter(|index| dump[*index] == COMPRESSED);
    markers
        .filter_map(|index| compressed_string(&dump[index + 1..]))
        .collect()
}

/// Reads two lengths and the compressed bytes. `None` if the lengths don't fit the bytes.
fn compressed_string(mut input: &[u8]) -> Option<Vec<u8>> {
    let compressed_length = take_length(&mut input)?;
    let length = take_length(&mut input)?;

    let string = expand_lzf(input.get(..compressed_length)?)?;
    (string.len() == length).then_some(string)
}

/// Reads a length of 6, 14 or 32 bits.
fn take_length(input: &mut &[u8]) -> Option<usize> {
    let first = take_byte(input)?;
    match first {
        0..0x40 => Some(first),
        0x40..0x80 => Some(((first & 0x3f) << 8) | take_byte(input)?),
        0x80 => (0..4).try_fold(0, |length, _| Some((length << 8) | take_byte(input)?)),
        _ => None,
    }
}

/// LZF alternates between literal bytes and copies of earlier output.
fn expand_lzf(mut input: &[u8]) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    while let Some(control) = take_byte(&mut input) {
        if control < 32 {
            output.extend(input.split_off(..control + 1)?);
            continue;
        }

        let mut length = (control >> 5) + 2;
        if length == 9 {
            length += take_byte(&mut input)?;
        }
        let distance = (((control & 0x1f) << 8) | take_byte(&mut input)?) + 1;

        let start = output.len().checked_sub(distance)?;
        for index in start..start + length {
            output.push(output[index]);
        }
    }
    Some(output)
}

fn take_byte(input: &mut &[u8]) -> Option<usize> {
    input.split_off_first().map(|byte| usize::from(*byte))
}
