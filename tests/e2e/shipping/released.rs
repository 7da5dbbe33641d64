//! What was released keeps working: the scripts, flags, variables, files and records of each release (tests/released).
//!
//! tests/scenarios/released.rs runs the stored jobs, and compiles the programs for the library.

use std::collections::BTreeMap;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::released::{FIFTH, FIRST, FOURTH, SECOND, THIRD};
use hourhand_harness::waiting::eventually;

mod fifth;
mod first;
mod fourth;
mod scripts;
mod second;
mod tables;
mod third;

#[test]
fn every_command_has_the_flags_that_it_had() {
    let here = Hourhand::new("", &[]);
    let lines = [FIRST, SECOND, THIRD, FOURTH, FIFTH]
        .map(|release| release.text("flags.txt"))
        .concat();
    let mut commands: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in lines.lines() {
        let (command, flag) = line.rsplit_once(' ').expect("a command and a flag");
        commands.entry(command.trim()).or_default().push(flag);
    }
    assert!(commands.len() > 60);
    for (command, flags) in commands {
        let help = here.ok(&command
            .split_whitespace()
            .chain(["--help"])
            .collect::<Vec<_>>());
        let known: Vec<&str> = help
            .split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'))
            .collect();
        for flag in flags {
            assert!(known.contains(&flag), "{command} does not know {flag}");
        }
    }
}

#[test]
fn every_variable_is_still_read() {
    let here = Hourhand::new("", &[]);
    // The error of one line would hide those of the next.
    for line in [SECOND, THIRD]
        .map(|release| release.text("variables.txt"))
        .concat()
        .lines()
    {
        let wrong = line.split(' ').map(|name| (name, "=\u{1}="));
        let output = here
            .command(&["run", "--until-idle"])
            .envs(wrong)
            .output()
            .expect("run the binary");
        let error = text(&output.stderr);
        for name in line.split(' ') {
            assert!(
                error.contains(&format!("{name}:")),
                "a wrong {name} is accepted: {error}"
            );
        }
    }
}

#[test]
fn a_test_case_of_a_workflow_passes() {
    for release in [FOURTH, FIFTH] {
        let here = Hourhand::new("sqlite://jobs.db", &[]);
        release.copy("files", here.dir.path(), &[]);
        for file in ["handlers/flow.wasm", "handlers/flow.toml"] {
            release.copy(file, &here.dir.path().join(file), &[]);
        }
        here.settings("[databases.shop]\nurl = \"sqlite:shop.db\"\n");

        here.ok(&[
            "handler",
            "test",
            "handlers/flow.wasm",
            "--fixtures",
            "cases",
        ]);
    }
}

/// Starts a runner, and fails unless it records a new loss of data. The doctor would report that loss until it is acknowledged.
fn acknowledge_the_loss_that_a_runner_finds(here: &Hourhand) {
    let _runner = here.runner(&[]);

    let loss = eventually("the runner records the loss", || {
        let events = here.json(&["events", "--only", "data_lost"]);
        let losses = events["items"].as_array().expect("events");
        losses
            .iter()
            .find(|loss| loss["acknowledged_by"].is_null())
            .cloned()
    });
    here.ok(&["events", "ack", loss["id"].as_str().expect("an id")]);
}
