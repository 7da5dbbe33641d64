//! docs/reference/commands.md, from the definition of the command line.
//!
//! It uses the parts of the definition, because the text of `--help` depends on the terminal and the environment.

use clap::{Arg, Command};
use hourhand_config::settings::SECTIONS;

use super::markdown::{codes, paragraph, prose, sentence, table};
use super::settings;
use crate::shipping::pages::anchor;

const INTRODUCTION: &str = "\
# Commands

This page has the `--help` of every command. All commands share the conventions for [output](configuration.md#output),
[durations, sizes and times](configuration.md#durations-sizes-and-times) and [exit codes](configuration.md#exit-codes).

";

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

/// Such as `hourhand job show`.
fn path(command: &Command) -> &str {
    command.get_bin_name().expect("the definition is built")
}

fn summary(command: &Command) -> String {
    command
        .get_about()
        .unwrap_or_else(|| panic!("{} has no help", path(command)))
        .to_string()
}

fn link(text: &str, command: &Command) -> String {
    format!("[`{text}`](#{})", anchor(path(command)))
}

/// The section of a command, followed by those of its subcommands. `level` is the start of its heading.
fn section(command: &Command, level: &str) -> String {
    let paragraphs = |help: String| -> String {
        help.lines()
            .filter(|line| !line.is_empty())
            .map(|line| paragraph(&sentence(line)))
            .collect()
    };
    let mut text = format!("{level} {}\n\n", path(command));
    text += &paragraphs(summary(command));
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string();
        let usage: Vec<&str> = usage
            .trim_start_matches("Usage:")
            .lines()
            .map(str::trim)
            .collect();
        text += &format!("```text\n{}\n```\n\n", usage.join("\n"));
    }
    let long = command
        .get_long_about()
        .map(ToString::to_string)
        .unwrap_or_default();
    text.extend(
        long.split_once('\n')
            .map(|(_summary, details)| paragraphs(details.to_owned())),
    );
    text += &command
        .get_after_help()
        .map(ToString::to_string)
        .map(paragraphs)
        .unwrap_or_default();
    text += &arguments(command.get_arguments().filter(|arg| !arg.is_global_set()));
    let links: Vec<String> = subcommands(command)
        .map(|sub| link(sub.get_name(), sub))
        .collect();
    if links.len() > 1 {
        text += &paragraph(&format!("Subcommands: {}.", links.join(", ")));
    }
    text.extend(subcommands(command).map(|sub| section(sub, &format!("{level}#"))));
    text
}

/// A table of these arguments. Flags of settings only get a link to their own page.
fn arguments<'a>(all: impl Iterator<Item = &'a Arg>) -> String {
    let mut own: Vec<&Arg> = all
        .filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
        .collect();
    own.sort_by_key(|arg| !arg.is_positional());
    let mut groups = Vec::new();
    for section in &SECTIONS {
        // The name is not enough: `token add --kinds` is no setting.
        let is_setting = |arg: &&Arg| {
            section
                .settings
                .iter()
                .any(|one| arg.get_id() == one.key && help(arg).starts_with(one.help))
        };
        let flags: Vec<&Arg>;
        (flags, own) = own.into_iter().partition(is_setting);
        if !flags.is_empty() {
            let heading = settings::heading(section);
            let flags = codes(
                flags
                    .iter()
                    .filter_map(|arg| Some(format!("--{}", arg.get_long()?))),
            );
            groups.push(paragraph(&format!(
                "[{heading} settings](settings.md#{}): {flags}.",
                anchor(heading)
            )));
        }
    }
    let mut text = table(
        ["argument", "meaning"],
        own.iter().map(|arg| [name(arg), meaning(arg)]),
    );
    for arg in own {
        let values = arg.get_possible_values();
        let rows = values.iter().filter_map(|value| {
            Some([
                codes([value.get_name()]),
                sentence(&value.get_help()?.to_string()),
            ])
        });
        text += &table([&name(arg), "meaning"], rows);
    }
    text.extend(groups);
    text
}

fn name(arg: &Arg) -> String {
    let short = arg.get_short().map(|letter| format!("-{letter}"));
    codes(
        short
            .into_iter()
            .chain([arg.to_string().replace(['<', '>'], "")]),
    )
}

fn help(arg: &Arg) -> String {
    arg.get_long_help()
        .or(arg.get_help())
        .unwrap_or_else(|| panic!("{arg} has no help"))
        .to_string()
        .replace("\n\n", " ")
}

fn meaning(arg: &Arg) -> String {
    let help = help(arg);
    let described = help
        .strip_suffix(']')
        .and_then(|help| help.split_once(" [default: "));
    let mut text = sentence(described.map_or(help.as_str(), |(help, _)| help));
    if !arg.get_action().takes_values() {
        return text;
    }
    let values = arg.get_possible_values();
    if values.iter().any(|value| value.get_help().is_none()) {
        text += &format!(
            " Values: {}.",
            codes(values.iter().map(|value| value.get_name()))
        );
    }
    let literal = arg
        .get_default_values()
        .first()
        .map(|value| codes([value.to_string_lossy()]));
    if let Some(default) = literal.or(described.map(|(_, default)| prose(default))) {
        text += &format!(" Default: {default}.");
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Variable: `{}`.", variable.to_string_lossy());
    }
    text
}

fn definition() -> Command {
    let mut root = hourhand::cli::definition();
    root.build();
    root
}

#[test]
fn the_page_has_every_command() {
    let root = definition();
    let mut page = INTRODUCTION.to_owned();
    let rows = subcommands(&root).map(|sub| [link(sub.get_name(), sub), sentence(&summary(sub))]);
    page += &table(["command", "purpose"], rows);
    page += "## Flags of every command\n\n";
    page += &arguments(root.get_arguments().filter(|arg| arg.is_global_set()));
    page += "`-h` prints a short help, and `--help` the full one. `hourhand --version` prints the version.\n\n";
    page.extend(subcommands(&root).map(|sub| section(sub, "##")));
    super::matches_page("commands.md", &page);
}

#[test]
fn the_description_of_a_group_names_each_subcommand() {
    for group in subcommands(&definition()) {
        let description = match group.get_name() {
            // Their summaries must fit one line of the first help.
            "job" | "handler" => group.get_long_about().expect("a description").to_string(),
            _ => summary(group),
        };
        let description = description
            .to_lowercase()
            .replace("roll back", "rollback")
            .replace("create", "new");
        for sub in subcommands(group) {
            let is_named = description
                .split(|c: char| !c.is_alphabetic())
                .any(|word| word == sub.get_name());
            assert!(
                is_named,
                "the description of `{}` omits `{}`",
                path(group),
                sub.get_name()
            );
        }
    }
}
