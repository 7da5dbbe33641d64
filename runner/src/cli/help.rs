//! The help of the command line: commands in groups, examples, a `-h` of one screen, and tips for misplaced commands.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

use super::definition;

/// A heading of the list of commands.
struct Group {
    title: &'static str,
    commands: &'static [&'static str],
}

const EVERYDAY_GROUP: Group = Group {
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

const OTHER_GROUPS: [Group; 4] = [
    Group {
        title: "More on jobs",
        commands: &[
            "dead", "queue", "cron", "batch", "send", "state", "outbox", "spool",
        ],
    },
    Group {
        title: "Set up",
        commands: &["database", "init", "deploy", "token", "plan", "completions"],
    },
    Group {
        title: "Monitor",
        commands: &["doctor", "events", "runner", "watch", "alerts", "api"],
    },
    Group {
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
struct Everyday {
    path: &'static str,
    /// The flags or subcommands in its `-h`.
    shown: &'static [&'static str],
    examples: &'static [&'static str],
}

const EVERYDAY: [Everyday; 17] = [
    Everyday {
        path: "handler",
        shown: &[
            "new", "run", "test", "check", "list", "versions", "rollback", "unpin",
        ],
        examples: &["handler new pay_timeout", "handler rollback pay_timeout"],
    },
    Everyday {
        path: "handler new",
        shown: &["lang", "dir"],
        examples: &[
            "handler new pay_timeout",
            "handler new order_close --lang sql",
        ],
    },
    Everyday {
        path: "handler run",
        shown: &["payload", "kind"],
        examples: &[r#"handler run pay_timeout.wasm --payload '{"id": 7}'"#],
    },
    Everyday {
        path: "handler test",
        shown: &["only", "bless"],
        examples: &["handler test", "handler test --only unpaid"],
    },
    Everyday {
        path: "handler list",
        shown: &["handlers"],
        examples: &["handler list --handlers /var/lib/hourhand/handlers"],
    },
    Everyday {
        path: "handler rollback",
        shown: &["to", "handlers", "cache-dir"],
        examples: &["handler rollback pay_timeout"],
    },
    Everyday {
        path: "dev",
        shown: &[],
        examples: &["dev", "dev pay_timeout send_mail"],
    },
    Everyday {
        path: "run",
        shown: &["handlers", "concurrency", "kinds", "http"],
        examples: &[
            "run",
            "run --handlers /srv/handlers --store redis://127.0.0.1:6379",
        ],
    },
    Everyday {
        path: "enqueue",
        shown: &["delay", "at", "id", "wait"],
        examples: &[r#"enqueue pay_timeout '{"id": 7}' --id order-7 --delay 30m"#],
    },
    Everyday {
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
    Everyday {
        path: "job list",
        shown: &["kind", "state", "retrying", "limit"],
        examples: &["job list --kind pay_timeout --state scheduled"],
    },
    Everyday {
        path: "job show",
        shown: &["queue"],
        examples: &["job show order-7"],
    },
    Everyday {
        path: "job logs",
        shown: &["queue", "follow"],
        examples: &["job logs order-7 --follow"],
    },
    Everyday {
        path: "job cancel",
        shown: &["queue"],
        examples: &["job cancel order-7"],
    },
    Everyday {
        path: "job retry",
        shown: &["queue"],
        examples: &["job retry order-7"],
    },
    Everyday {
        path: "stats",
        shown: &[],
        examples: &["stats", "stats --store redis://127.0.0.1:6379 --json"],
    },
    Everyday {
        path: "dashboard",
        shown: &["http"],
        examples: &["dashboard"],
    },
];

const ABOUT_AND_USAGE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n";
const TIPS_MAX: usize = 3;
const MORE: &str = "--help has the rest, with --store and --json.";

/// Replaces clap's help with the grouped one, or adds tips to its error for an unknown command.
/// The help is built only here, so that it slows down no other command.
pub(super) fn improve(error: Error, args: &[OsString]) -> Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let is_long = args.iter().any(|arg| arg == "--help" || arg == "help");
            let command = if is_long { long() } else { short() };
            command.try_get_matches_from(args).err().unwrap_or(error)
        }
        ErrorKind::InvalidSubcommand => with_tips(error, args),
        _ => error,
    }
}

/// The command line for `--help`.
fn long() -> Command {
    let mut root = definition();
    for everyday in &EVERYDAY {
        root = change(root, everyday.path, &|subcommand| {
            add_examples(subcommand, everyday.examples)
        });
    }

    let mut template = ABOUT_AND_USAGE.to_owned();
    for group in [&EVERYDAY_GROUP].into_iter().chain(&OTHER_GROUPS) {
        template += &listed(&root, group);
    }
    template += &heading(&root, "Flags of every command");
    template += "\n{options}{after-help}";
    add_examples(root, EXAMPLES).help_template(template)
}

/// The command line for `-h`, and for a missing command.
fn short() -> Command {
    let mut root = definition()
        .disable_help_subcommand(true)
        .mut_args(|arg| arg.hide_short_help(true));
    for everyday in &EVERYDAY {
        root = change(root, everyday.path, &|subcommand| {
            shortened(subcommand, everyday)
        });
    }

    let mut template = ABOUT_AND_USAGE.to_owned() + &listed(&root, &EVERYDAY_GROUP);
    for Group { title, commands } in &OTHER_GROUPS {
        template += &format!("{} {}\n", heading(&root, title), commands.join(", "));
    }
    template = template.trim_end().to_owned() + "{after-help}";

    let after_help = examples(&root, EXAMPLES);
    root.help_template(template).after_help(after_help)
}

fn shortened(command: Command, everyday: &Everyday) -> Command {
    let is_shown = |name: &str| everyday.shown.contains(&name);
    let hide_rare = |arg: Arg| {
        let is_rare = arg.get_long().is_some_and(|long| !is_shown(long));
        arg.hide_short_help(is_rare).help_heading(None)
    };

    let after_help = format!("{MORE}\n\n{}", examples(&command, everyday.examples));
    command
        .mut_args(hide_rare)
        .mut_subcommands(|subcommand| {
            let is_rare = !is_shown(subcommand.get_name());
            subcommand.hide(is_rare)
        })
        .after_help(after_help)
}

/// Changes the command with this path, such as `job cancel`.
fn change(parent: Command, path: &str, modify: &dyn Fn(Command) -> Command) -> Command {
    match path.split_once(' ') {
        Some((name, rest)) => {
            parent.mut_subcommand(name, |subcommand| change(subcommand, rest, modify))
        }
        None => parent.mut_subcommand(path, modify),
    }
}

/// The commands of a group with their descriptions, as clap prints them.
fn listed(root: &Command, group: &Group) -> String {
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
        heading(root, group.title),
        list.render_help().ansi()
    )
}

fn add_examples(command: Command, lines: &[&str]) -> Command {
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n"));
    let after_help = notes.unwrap_or_default() + &examples(&command, lines);
    command.after_help(after_help)
}

fn examples(command: &Command, lines: &[&str]) -> String {
    let mut text = heading(command, "Examples");
    for line in lines {
        text += &format!("\n  hourhand {line}");
    }
    text
}

fn heading(command: &Command, title: &str) -> String {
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

    use super::super::Cli;
    use super::*;

    /// The lines of a terminal.
    const SCREEN: usize = 24;

    fn arguments(line: &str) -> Vec<OsString> {
        let line = format!("hourhand {line}").replace(": ", ":");
        line.split_whitespace().map(OsString::from).collect()
    }

    fn answer(line: &str) -> String {
        Cli::read(&arguments(line)).expect_err(line).to_string()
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
        for Everyday {
            path,
            shown,
            examples,
        } in &EVERYDAY
        {
            let args = arguments(&format!("{path} -h"));
            let help = short().term_width(80).try_get_matches_from(args);
            let help = help.expect_err(path).to_string();

            assert!(help.lines().count() <= SCREEN, "{help}");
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
        assert!(answer("-h").lines().count() <= SCREEN, "{}", answer("-h"));
        for line in ["", "-h", "--help", "help"] {
            let help = answer(line);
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
            assert!(!answer(&format!("{command} -h")).contains(rare));
            assert!(answer(&format!("{command} --help")).contains(rare));
        }
    }

    #[test]
    fn each_example_is_a_valid_command() {
        let of_commands = EVERYDAY.iter().flat_map(|it| it.examples);
        for example in EXAMPLES.iter().chain(of_commands) {
            let read = Cli::read(&arguments(example));
            assert!(read.is_ok(), "{example}: {read:?}");
        }
    }

    #[test]
    fn a_wrong_subcommand_gets_no_tip_for_another_command() {
        assert!(!answer("cron delete").contains("hourhand job delete"));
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
            let error = answer(line);
            let tip = error.lines().find(|line| line.contains("tip:"));
            assert!(tip.is_some_and(|tip| tip.contains(first_tip)), "{error}");
        }
    }
}
