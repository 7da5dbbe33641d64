//! Flags for settings: each command gets the flags of the settings that are declared for it.

use std::collections::BTreeMap;

use clap::{Arg, ArgMatches, Command};
use hourhand_config::settings::{self, ALL_COMMANDS, SettingDeclaration, SettingsHelpSection};

/// Adds the flags to the command with this path, such as `handler list`, and to its subcommands.
pub(crate) fn add_setting_flags(mut command: Command, path: &str) -> Command {
    for section in settings::SECTIONS.iter() {
        for setting in section.settings {
            if setting.commands.contains(&path) {
                command = command.arg(setting_flag(section, setting));
            }
        }
    }

    // Accepts `--by Day` too. `ignore_case` affects only flags with a list of possible values.
    command = command.mut_args(|arg| arg.ignore_case(true));

    let subcommand_names: Vec<String> = command
        .get_subcommands()
        .map(|subcommand| subcommand.get_name().to_owned())
        .collect();
    for name in subcommand_names {
        let path = subcommand_path(path, &name);
        command = command.mut_subcommand(name, |subcommand| add_setting_flags(subcommand, &path));
    }
    command
}

/// The settings that were given as flags to the command with this path or its subcommands, by key.
pub(crate) fn collect_settings(matches: &ArgMatches, path: &str) -> BTreeMap<&'static str, String> {
    let mut values = BTreeMap::new();
    for setting in settings::all() {
        if setting.commands.contains(&path)
            && let Some(value) = matches.get_one::<String>(setting.key)
        {
            values.insert(setting.key, value.clone());
        }
    }

    if let Some((name, subcommand_matches)) = matches.subcommand() {
        values.extend(collect_settings(
            subcommand_matches,
            &subcommand_path(path, name),
        ));
    }
    values
}

fn subcommand_path(path: &str, name: &str) -> String {
    format!("{path} {name}").trim_start().to_owned()
}

fn setting_flag(section: &SettingsHelpSection, setting: &'static SettingDeclaration) -> Arg {
    let SettingDeclaration {
        key,
        value_name: value,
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
        .global(*commands == ALL_COMMANDS);

    match *key {
        // `--spool` without a value means on.
        "spool" => flag
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("on"),
        _ => flag,
    }
}
