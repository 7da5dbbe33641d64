//! The help of the command line: commands in groups, examples, a `-h` of one screen, and tips for misplaced commands.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

use super::definition;

/// A heading of the list of commands.
struct CommandGroup {
    title: &'static str,
    commands: &'static [&'static str],
}

const EVERYDAY_GROUP: CommandGroup = CommandGroup {
    title: "Everyday",
    commands: &[
        "handler",
        "dev",
        "run",
        "enqueue",
        "job",
        "stats",
        "dashboard",
    ],
};

const OTHER_GROUPS: [CommandGroup; 4] = [
    CommandGroup {
        title: "More on jobs",
        commands: &[
            "dead", "queue", "cron", "batch", "send", "state", "outbox", "spool",
        ],
    },
    CommandGroup {
        title: "Set up",
        commands: &["database", "init", "deploy", "token", "plan", "completions"],
    },
    CommandGroup {
        title: "Monitor",
        commands: &["doctor", "events", "runner", "watch", "alerts", "api"],
    },
    CommandGroup {
        title: "Stores",
        commands: &["store", "shards", "bench"],
    },
];

const EXAMPLES: &[&str] = &[
    "handler new pay_timeout",
    "run --handlers handlers --store redis://127.0.0.1:6379",
    r#"enqueue pay_timeout '{"id": 7}' --id order-7 --delay 30m"#,
    "job cancel order-7",
];

/// The short help and the examples of a frequently used command.
struct EverydayCommandHelp {
    path: &'static str,
    /// The flags or subcommands in its `-h`.
    shown: &'static [&'static str],
    examples: &'static [&'static str],
}

const EVERYDAY_COMMANDS: [EverydayCommandHelp; 18] = [
    EverydayCommandHelp {
        path: "handler",
        shown: &[
            "new", "build", "run", "test", "check", "list", "versions", "rollback", "unpin",
        ],
        examples: &["handler new pay_timeout", "handler rollback pay_timeout"],
    },
    EverydayCommandHelp {
        path: "handler new",
        shown: &["lang", "dir", "member"],
        examples: &[
            "handler new pay_timeout",
            "handler new order_close --lang sql",
        ],
    },
    EverydayCommandHelp {
        path: "handler build",
        shown: &["handlers"],
        examples: &[
            "handler build",
            "handler build jobs --handlers /var/lib/hourhand/handlers",
        ],
    },
    EverydayCommandHelp {
        path: "handler run",
        shown: &["payload", "kind"],
        examples: &[r#"handler run pay_timeout.wasm --payload '{"id": 7}'"#],
    },
    EverydayCommandHelp {
        path: "handler test",
        shown: &["only", "bless"],
        examples: &["handler test", "handler test --only unpaid"],
    },
    EverydayCommandHelp {
        path: "handler list",
        shown: &["handlers"],
        examples: &["handler list --handlers /var/lib/hourhand/handlers"],
    },
    EverydayCommandHelp {
        path: "handler rollback",
        shown: &["to", "handlers", "cache-dir"],
        examples: &[
            "handler rollback pay_timeout",
            "--service handler rollback pay_timeout",
        ],
    },
    EverydayCommandHelp {
        path: "dev",
        shown: &[],
        examples: &["dev", "dev pay_timeout send_mail"],
    },
    EverydayCommandHelp {
        path: "run",
        shown: &["handlers", "concurrency", "kinds", "http"],
        examples: &[
            "run",
            "run --handlers /srv/handlers --store redis://127.0.0.1:6379",
        ],
    },
    EverydayCommandHelp {
        path: "enqueue",
        shown: &["delay", "at", "id", "wait"],
        examples: &[r#"enqueue pay_timeout '{"id": 7}' --id order-7 --delay 30m"#],
    },
    EverydayCommandHelp {
        path: "job",
        shown: &[
            "list",
            "show",
            "logs",
            "cancel",
            "retry",
            "reschedule",
            "delete",
        ],
        examples: &["job show order-7", "job cancel order-7"],
    },
    EverydayCommandHelp {
        path: "job list",
        shown: &["kind", "state", "meta", "retrying", "limit"],
        examples: &["job list --kind pay_timeout --state scheduled"],
    },
    EverydayCommandHelp {
        path: "job show",
        shown: &["queue"],
        examples: &["job show order-7"],
    },
    EverydayCommandHelp {
        path: "job logs",
        shown: &["queue", "follow"],
        examples: &["job logs order-7 --follow"],
    },
    EverydayCommandHelp {
        path: "job cancel",
        shown: &["queue", "all", "kind", "meta", "dry-run"],
        examples: &[
            "job cancel order-7",
            "job cancel --all --meta customer=42 --dry-run",
        ],
    },
    EverydayCommandHelp {
        path: "job retry",
        shown: &["queue", "all", "state", "kind", "dry-run"],
        examples: &[
            "job retry order-7",
            "job retry --all --state dead --kind pay_timeout",
        ],
    },
    EverydayCommandHelp {
        path: "stats",
        shown: &[],
        examples: &["stats", "stats --store redis://127.0.0.1:6379 --json"],
    },
    EverydayCommandHelp {
        path: "dashboard",
        shown: &["http"],
        examples: &["dashboard"],
    },
];

const ABOUT_AND_USAGE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n";
const TIPS_MAX: usize = 3;
const LONG_HELP_HINT: &str = "--help has the rest, with --store and --json.";

/// Replaces clap's help with the grouped one, or adds tips to its error for an unknown command.
/// The help is built only here, so that it slows down no other command.
pub(super) fn customize_help_or_error(error: Error, args: &[OsString]) -> Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let is_long = args.iter().any(|arg| arg == "--help" || arg == "help");
            let command = if is_long {
                long_help_definition()
            } else {
                short_help_definition()
            };
            command.try_get_matches_from(args).err().unwrap_or(error)
        }
        ErrorKind::InvalidSubcommand => with_tips(error, args),
        _ => error,
    }
}

/// The command line for `--help`.
fn long_help_definition() -> Command {
    let mut root = definition();
    for everyday in &EVERYDAY_COMMANDS {
        root = modify_subcommand(root, everyday.path, &|subcommand| {
            add_examples(subcommand, everyday.examples)
        });
    }

    let mut template = ABOUT_AND_USAGE.to_owned();
    for group in [&EVERYDAY_GROUP].into_iter().chain(&OTHER_GROUPS) {
        template += &render_group(&root, group);
    }
    template += &render_heading(&root, "Flags of every command");
    template += "\n{options}{after-help}";
    add_examples(root, EXAMPLES).help_template(template)
}

/// The command line for `-h`, and for a missing command.
fn short_help_definition() -> Command {
    let mut root = definition()
        .disable_help_subcommand(true)
        .mut_args(|arg| arg.hide_short_help(true));
    for everyday in &EVERYDAY_COMMANDS {
        root = modify_subcommand(root, everyday.path, &|subcommand| {
            shorten_help(subcommand, everyday)
        });
    }

    let mut template = ABOUT_AND_USAGE.to_owned() + &render_group(&root, &EVERYDAY_GROUP);
    for CommandGroup { title, commands } in &OTHER_GROUPS {
        template += &format!("{} {}\n", render_heading(&root, title), commands.join(", "));
    }
    template = template.trim_end().to_owned() + "{after-help}";

    let after_help = render_examples(&root, EXAMPLES);
    root.help_template(template).after_help(after_help)
}

fn shorten_help(command: Command, everyday: &EverydayCommandHelp) -> Command {
    let is_shown = |name: &str| everyday.shown.contains(&name);
    let hide_rare = |arg: Arg| {
        let is_rare = arg.get_long().is_some_and(|long| !is_shown(long));
        arg.hide_short_help(is_rare).help_heading(None)
    };

    let after_help = format!(
        "{LONG_HELP_HINT}\n\n{}",
        render_examples(&command, everyday.examples)
    );
    command
        .mut_args(hide_rare)
        .mut_subcommands(|subcommand| {
            let is_rare = !is_shown(subcommand.get_name());
            subcommand.hide(is_rare)
        })
        .after_help(after_help)
}

/// Changes the command with this path, such as `job cancel`.
fn modify_subcommand(parent: Command, path: &str, modify: &dyn Fn(Command) -> Command) -> Command {
    match path.split_once(' ') {
        Some((name, rest)) => parent.mut_subcommand(name, |subcommand| {
            modify_subcommand(subcommand, rest, modify)
        }),
        None => parent.mut_subcommand(path, modify),
    }
}

/// The commands of a group with their descriptions, as clap prints them.
fn render_group(root: &Command, group: &CommandGroup) -> String {
    let mut list = Command::new("hourhand")
        .max_term_width(100)
        .disable_help_subcommand(true)
        .help_template("{subcommands}");
    for name in group.commands {
        let about = root.find_subcommand(name).and_then(Command::get_about);
        list = list.subcommand(Command::new(name).about(about.cloned().unwrap_or_default()));
    }

    format!(
        "{}\n{}\n",
        render_heading(root, group.title),
        list.render_help().ansi()
    )
}

fn add_examples(command: Command, lines: &[&str]) -> Command {
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n"));
    let after_help = notes.unwrap_or_default() + &render_examples(&command, lines);
    command.after_help(after_help)
}

fn render_examples(command: &Command, lines: &[&str]) -> String {
    let mut text = render_heading(command, "Examples");
    for line in lines {
        text += &format!("\n  hourhand {line}");
    }
    text
}

fn render_heading(command: &Command, title: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

/// Suggests `hourhand job cancel` for `hourhand cancel`, instead of similarly spelled commands.
fn with_tips(mut error: Error, args: &[OsString]) -> Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };

    // Below a command, clap's own tips stay within that command.
    let root = definition();
    let mut earlier_args = args.iter().take_while(|arg| *arg != word.as_str());
    let is_below_command = earlier_args.any(|arg| root.find_subcommand(arg).is_some());
    if is_below_command {
        return error;
    }

    let other_commands = OTHER_GROUPS.iter().flat_map(|group| group.commands);
    let mut tips: Vec<StyledStr> = Vec::new();
    for name in EVERYDAY_GROUP.commands.iter().chain(other_commands) {
        if let Some(command) = root.find_subcommand(name)
            && command.find_subcommand(word).is_some()
        {
            tips.push(format!("did you mean 'hourhand {name} {word}'?").into());
        }
    }

    tips.truncate(TIPS_MAX);
    if !tips.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::CliArgs;
    use super::*;

    /// The lines of a terminal.
    const SCREEN_LINES: usize = 24;

    fn arguments(line: &str) -> Vec<OsString> {
        let line = format!("hourhand {line}").replace(": ", ":");
        line.split_whitespace().map(OsString::from).collect()
    }

    fn help_or_error_text(line: &str) -> String {
        CliArgs::parse_args(&arguments(line))
            .expect_err(line)
            .to_string()
    }

    #[test]
    fn each_command_is_in_one_group() {
        let root = definition();
        let visible = root.get_subcommands().filter(|it| !it.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let groups = [&EVERYDAY_GROUP].into_iter().chain(&OTHER_GROUPS);
        let mut grouped: Vec<&str> = groups.flat_map(|it| it.commands).copied().collect();

        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_short_help_of_an_everyday_command_fits_a_screen_and_ends_with_examples() {
        for EverydayCommandHelp {
            path,
            shown,
            examples,
        } in &EVERYDAY_COMMANDS
        {
            let args = arguments(&format!("{path} -h"));
            let help = short_help_definition()
                .term_width(80)
                .try_get_matches_from(args);
            let help = help.expect_err(path).to_string();

            assert!(help.lines().count() <= SCREEN_LINES, "{help}");
            assert!(
                help.trim_end().ends_with(examples[examples.len() - 1]),
                "{help}"
            );
            let words =
                BTreeSet::from_iter(help.split_whitespace().map(|it| it.trim_start_matches('-')));
            assert!(shown.iter().all(|name| words.contains(name)), "{help}");
        }
    }

    #[test]
    fn the_first_help_fits_a_screen_and_ends_with_examples() {
        assert!(
            help_or_error_text("-h").lines().count() <= SCREEN_LINES,
            "{}",
            help_or_error_text("-h")
        );
        for line in ["", "-h", "--help", "help"] {
            let help = help_or_error_text(line);
            assert!(help.contains("Everyday:\n  handler "), "{help}");
            assert!(help.contains(EXAMPLES[2]), "{help}");
            assert!(help.trim_end().ends_with(EXAMPLES[3]), "{help}");
        }
    }

    #[test]
    fn the_long_help_has_what_the_short_one_leaves_out() {
        for (command, rare) in [
            ("run", "--lease"),
            ("handler", "canary"),
            ("stats", "--namespace"),
        ] {
            assert!(!help_or_error_text(&format!("{command} -h")).contains(rare));
            assert!(help_or_error_text(&format!("{command} --help")).contains(rare));
        }
    }

    #[test]
    fn each_example_is_a_valid_command() {
        let of_commands = EVERYDAY_COMMANDS.iter().flat_map(|it| it.examples);
        for example in EXAMPLES.iter().chain(of_commands) {
            let read = CliArgs::parse_args(&arguments(example));
            assert!(read.is_ok(), "{example}: {read:?}");
        }
    }

    #[test]
    fn a_wrong_subcommand_gets_no_tip_for_another_command() {
        assert!(!help_or_error_text("cron delete").contains("hourhand job delete"));
    }

    #[test]
    fn a_subcommand_without_its_command_gets_a_tip() {
        for (line, first_tip) in [
            ("cancel order-7", "'hourhand job cancel'"),
            ("--json logs", "'hourhand job logs'"),
            ("new x", "'hourhand handler new'"),
            ("rollback", "'hourhand handler rollback'"),
            ("enqeue", "'enqueue'"),
        ] {
            let error = help_or_error_text(line);
            let tip = error.lines().find(|line| line.contains("tip:"));
            assert!(tip.is_some_and(|tip| tip.contains(first_tip)), "{error}");
        }
    }
}
