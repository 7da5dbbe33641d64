//! docs/reference/settings.md, from the rows of the settings.

use hourhand_config::settings::{ALL_COMMANDS, SECTIONS, SettingDeclaration, SettingsHelpSection};

use super::markdown::{codes, paragraph, prose, sentence, table};

const INTRODUCTION: &str = "\
# Settings

Each setting is a key of `hourhand.toml`, a flag and a variable. The file and the variables apply to all commands, and
[each command](commands.md) lists the flags that it takes. [Configuration](configuration.md#where-settings-come-from) explains which source wins.

Values are [durations and sizes](configuration.md#durations-sizes-and-times), whole numbers (`N`), lists (`A,B`), or as described.
The keys of [databases](configuration.md#databases) and [other variables](configuration.md#other-variables) have their own tables.

";

/// The heading of a section on the page.
pub(super) fn heading(section: &SettingsHelpSection) -> &'static str {
    if is_shared(section) {
        "Store and log"
    } else {
        section.heading.unwrap_or("Runner")
    }
}

fn is_shared(section: &SettingsHelpSection) -> bool {
    section
        .settings
        .iter()
        .all(|setting| setting.commands == ALL_COMMANDS)
}

/// Where the manual explains the subject of a section.
fn explanation(heading: &str) -> &'static str {
    match heading {
        "Store and log" => {
            "[store URLs](configuration.md#store-urls) and [durability](service.md#durability)"
        }
        "Runner" => "the [default directories](configuration.md#cache-and-state-directories)",
        "Releases" => "[deploying releases](../handlers/releases.md)",
        "Retention" => "[how these limits apply](configuration.md#retention)",
        "Alerts" => "[alerts](../operate/alerts.md)",
        "Proxy" => "[using a proxy](configuration.md#proxy)",
        "Spool" => "the [spool](../guide/spool.md)",
        "HTTP API" => "the [HTTP API](http-api.md)",
        _ => panic!("add a link for the section {heading}"),
    }
}

fn row(setting: &SettingDeclaration) -> [String; 4] {
    let SettingDeclaration {
        key,
        value_name: value,
        default,
        help,
        ..
    } = *setting;
    // `--queues all` would name a queue, and `--http-key none` a file.
    let is_described = default.contains(' ') || ["all", "none"].contains(&default);
    [
        codes([key]),
        if is_described {
            prose(default)
        } else {
            codes([default])
        },
        sentence(help),
        codes([
            format!("{} {value}", setting.flag()).replace("--spool ", "--spool="),
            setting.variable(),
        ]),
    ]
}

#[test]
fn the_page_has_every_setting() {
    let mut page = INTRODUCTION.to_owned();
    let mut sections = SECTIONS.each_ref();
    sections.sort_by_key(|section| !is_shared(section));
    for section in sections {
        page += &format!("## {}\n\n", heading(section));
        page += &table(
            ["key", "default", "meaning", "flag and variable"],
            section.settings.iter().map(row),
        );
        page += &paragraph(&format!("See also {}.", explanation(heading(section))));
    }
    super::matches_page("settings.md", &page);
}
