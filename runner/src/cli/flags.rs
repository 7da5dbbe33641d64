//! Flags for settings: each command gets the flags of the settings that are declared for it.

use std::collections::BTreeMap;

use clap::{Arg, ArgMatches, Command};
use hourhand_config::settings::{self, EVERY, Section, Setting};

/// Adds the flags to the command with this path, such as `handler list`, and to its subcommands.
pub(crate) fn add(command: Command, path: &str) -> Command {
    let below: Vec<String> = command
        .get_subcommands()
        .map(|sub| sub.get_name().to_owned())
        .collect();
    let own = settings::SECTIONS.iter().flat_map(|section| {
        let taken = section
            .settings
            .iter()
            .filter(move |setting| setting.commands.contains(&path));
        taken.map(move |setting| flag(section, setting))
    });
    // Accepts `--by Day` too. `ignore_case` affects only flags with a list of possible values.
    let command = command.args(own).mut_args(|arg| arg.ignore_case(true));
    below.into_iter().fold(command, |command, name| {
        let path = path_below(path, &name);
        command.mut_subcommand(name, |sub| add(sub, &path))
    })
}

/// The settings that were given as flags, by key.
pub(crate) fn given(matches: &ArgMatches, path: &str) -> BTreeMap<&'static str, String> {
    let taken = settings::all().filter(|setting| setting.commands.contains(&path));
    let own = taken
        .filter_map(|setting| Some((setting.key, matches.get_one::<String>(setting.key)?.clone())));
    let below = matches
        .subcommand()
        .map(|(name, matches)| given(matches, &path_below(path, name)));
    own.chain(below.unwrap_or_default()).collect()
}

fn path_below(path: &str, name: &str) -> String {
    format!("{path} {name}").trim_start().to_owned()
}

fn flag(section: &Section, setting: &'static Setting) -> Arg {
    let Setting {
        key,
        value,
        default,
        commands,
        help,
    } = setting;
    // clap needs names that live as long as the process.
    let name: &'static str = setting.flag().leak().trim_start_matches('-');
    let flag = Arg::new(*key)
        .long(name)
        .value_name(*value)
        .help(format!("{help} [default: {default}]"))
        .help_heading(section.heading)
        .global(*commands == EVERY);
    match *key {
        // `--spool` without a value means on.
        "spool" => flag
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("on"),
        _ => flag,
    }
}
