//! The files of a new project, by language.

use super::language::HandlerLanguage;
use super::names::NewHandlerNames;
use super::packages::{EmbeddedTemplateFile, vendored_files};

/// A file in the templates directory.
macro_rules! template {
    ($name:literal) => {
        include_str!(concat!("../../../templates/", $name, ".txt"))
    };
}

/// The values for the templates.
#[derive(Debug, Clone, Copy)]
pub(super) struct TemplateVariables<'a> {
    /// The handler's names.
    pub(super) names: &'a NewHandlerNames,
    /// The value after `hourhand-sdk = ` in Cargo.toml.
    pub(super) sdk: Option<&'a str>,
}

/// A file in the templates directory that the examples or the tests use too.
macro_rules! shared {
    ($name:literal) => {
        include_str!(concat!("../../../templates/", $name))
    };
}

/// The module in the build script of the Python example.
const EXAMPLE_MODULE: &str = "order_charge.wasm";

const CARGO_CONFIG: &str = concat!(
    template!("rust/flags.toml"),
    "\n",
    template!("rust/alias.toml")
);

pub(super) const POSTGRES_FLAGS: &str = template!("postgres/flags.toml");

const RUST: [EmbeddedTemplateFile; 7] = [
    ("Cargo.toml", template!("rust/Cargo.toml")),
    (".cargo/config.toml", CARGO_CONFIG),
    ("src/lib.rs", template!("rust/lib.rs")),
    ("README.md", template!("rust/README.md")),
    ("fixtures/hello.toml", template!("common/hello.toml")),
    ("fixtures/no_name.toml", template!("common/no_name.toml")),
    (
        "fixtures/wrong_payload.toml",
        template!("rust/wrong_payload.toml"),
    ),
];

const MEMBER: [EmbeddedTemplateFile; 6] = [
    ("Cargo.toml", template!("member/Cargo.toml")),
    ("src/lib.rs", template!("rust/lib.rs")),
    (
        "manifests/{{crate}}.toml",
        template!("common/manifest.toml"),
    ),
    ("fixtures/hello.toml", template!("common/hello.toml")),
    ("fixtures/no_name.toml", template!("common/no_name.toml")),
    (
        "fixtures/wrong_payload.toml",
        template!("rust/wrong_payload.toml"),
    ),
];

const PLAIN: [EmbeddedTemplateFile; 6] = [
    ("Cargo.toml", template!("plain/Cargo.toml")),
    (".cargo/config.toml", CARGO_CONFIG),
    ("src/main.rs", template!("plain/main.rs")),
    ("README.md", template!("plain/README.md")),
    ("fixtures/hello.toml", template!("plain/hello.toml")),
    ("fixtures/no_name.toml", template!("plain/no_name.toml")),
];

const TS_HANDLER: EmbeddedTemplateFile = ("handler.ts", template!("js/handler.ts"));
const JS_HANDLER: EmbeddedTemplateFile = ("handler.js", template!("js/handler.js"));
const NPM: [EmbeddedTemplateFile; 7] = [
    ("handler.test.{{ending}}", template!("js/handler.test")),
    ("package.json", template!("js/package.json")),
    ("package-lock.json", shared!("js/package-lock.json")),
    ("tsconfig.json", shared!("js/tsconfig.json")),
    ("README.md", template!("js/README.md")),
    ("fixtures/hello.toml", template!("common/hello.toml")),
    ("fixtures/no_name.toml", template!("common/no_name.toml")),
];

const PYTHON: [EmbeddedTemplateFile; 8] = [
    ("handlers.py", template!("python/handlers.py")),
    ("test_handlers.py", template!("python/test_handlers.py")),
    ("requirements.txt", template!("python/requirements")),
    ("build.sh", shared!("python/build.sh")),
    ("pyrightconfig.json", shared!("python/pyrightconfig.json")),
    ("README.md", template!("python/README.md")),
    ("fixtures/hello.toml", template!("common/hello.toml")),
    ("fixtures/no_name.toml", template!("common/no_name.toml")),
];

const SQL: [EmbeddedTemplateFile; 3] = [
    ("{{kind}}.sql", template!("sql/handler.sql")),
    ("README.md", template!("sql/README.md")),
    ("fixtures/unpaid.toml", template!("sql/unpaid.toml")),
];

const WEBHOOK: [EmbeddedTemplateFile; 3] = [
    ("hourhand.toml", template!("webhook/hourhand.toml")),
    ("README.md", template!("webhook/README.md")),
    ("fixtures/done.toml", template!("webhook/done.toml")),
];

/// The files of a new project: paths and texts.
pub(super) fn project_files(
    lang: HandlerLanguage,
    values: &TemplateVariables<'_>,
) -> Vec<(String, String)> {
    let files: &[&[EmbeddedTemplateFile]] = match lang {
        HandlerLanguage::Rust => &[&RUST],
        HandlerLanguage::Plain => &[&PLAIN],
        HandlerLanguage::Ts => &[&[TS_HANDLER], &NPM],
        HandlerLanguage::Js => &[&[JS_HANDLER], &NPM],
        HandlerLanguage::Python => &[&PYTHON],
        HandlerLanguage::Sql => &[&SQL],
        HandlerLanguage::Webhook => &[&WEBHOOK],
    };

    // The manifest has the name of the module.
    let module = match lang {
        HandlerLanguage::Rust | HandlerLanguage::Plain => &values.names.identifier,
        HandlerLanguage::Ts
        | HandlerLanguage::Js
        | HandlerLanguage::Python
        | HandlerLanguage::Sql
        | HandlerLanguage::Webhook => &values.names.kind,
    };
    let manifest_path = format!("{module}.toml");
    let manifest_text = match lang {
        HandlerLanguage::Sql => template!("sql/manifest.toml"),
        HandlerLanguage::Webhook => template!("webhook/manifest.toml"),
        _ => template!("common/manifest.toml"),
    };
    let common = [
        (".gitignore", template!("common/gitignore")),
        (&manifest_path, manifest_text),
    ];

    let templates = files.concat().into_iter().chain(common);
    templates
        .map(|(path, text)| {
            (
                fill_template(path, lang, values),
                fill_template(text, lang, values),
            )
        })
        .chain(vendored_files(lang))
        .collect()
}

/// The files of a new crate in an existing workspace: paths and texts.
pub(super) fn member_files(values: &TemplateVariables<'_>) -> Vec<(String, String)> {
    let fill = |text| fill_template(text, HandlerLanguage::Rust, values);
    MEMBER.map(|(path, text)| (fill(path), fill(text))).into()
}

/// Turns the files of a Rust project or a member into those of a handler with sqlx.
pub(super) fn use_sqlx(files: &mut Vec<(String, String)>, values: &TemplateVariables<'_>) {
    const SQLX: &str = r#"sqlx = { version = "0.9", default-features = false, features = ["postgres", "runtime-tokio"] }"#;
    let manifest_name = format!("{}.toml", values.names.identifier);
    files.retain(|(path, _)| !path.starts_with("fixtures/") || path == "fixtures/hello.toml");

    for (path, text) in files {
        let template = match path.as_str() {
            "Cargo.toml" => {
                let with_feature = text.replace(r#"["log"]"#, r#"["log", "postgres"]"#);
                *text =
                    with_feature.replace("[dependencies]\n", &format!("[dependencies]\n{SQLX}\n"));
                continue;
            }
            ".cargo/config.toml" => POSTGRES_FLAGS,
            "README.md" => template!("postgres/README.md"),
            "src/lib.rs" => template!("postgres/lib.rs"),
            "fixtures/hello.toml" => template!("postgres/hello.toml"),
            path if path.trim_start_matches("manifests/") == manifest_name => {
                template!("postgres/manifest.toml")
            }
            _ => continue,
        };
        *text = fill_template(template, HandlerLanguage::Rust, values);
    }
}

/// Replaces the `{{placeholders}}` in a template's path or text.
fn fill_template(text: &str, lang: HandlerLanguage, values: &TemplateVariables<'_>) -> String {
    let names = values.names;
    let kind_setting = if names.identifier_is_kind() {
        String::new()
    } else {
        format!("(kind = \"{}\")", names.kind)
    };

    // A module that uses the SDK declares its kind. Any other module serves the kind in its file name.
    let needs_kinds_line = lang == HandlerLanguage::Plain && !names.identifier_is_kind();
    let kinds_line = if needs_kinds_line {
        format!("kinds = [\"{}\"]\n", names.kind)
    } else {
        String::new()
    };
    let extension = if lang == HandlerLanguage::Ts {
        "ts"
    } else {
        "js"
    };

    text.replace("{{kinds_line}}\n", &kinds_line)
        .replace(EXAMPLE_MODULE, "{{kind}}.wasm")
        .replace("{{ending}}", extension)
        .replace("{{kind_setting}}", &kind_setting)
        .replace("{{kind}}", &names.kind)
        .replace("{{crate}}", &names.identifier)
        .replace("{{function}}", &names.identifier)
        .replace("{{sdk}}", values.sdk.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;
    use hourhand_core::names::Name;

    use super::*;

    #[test]
    fn a_project_builds_its_own_handler() {
        let names =
            NewHandlerNames::for_kind(&Name::new("order.close").expect("a name")).expect("names");
        for (lang, file, command) in [
            (
                HandlerLanguage::Ts,
                "package.json",
                "\"hourhand-build handler.ts order.close.wasm\"",
            ),
            (
                HandlerLanguage::Js,
                "package.json",
                "\"hourhand-build handler.js order.close.wasm\"",
            ),
            (
                HandlerLanguage::Python,
                "build.sh",
                "hourhand.build handlers order.close.wasm ",
            ),
        ] {
            let files = project_files(
                lang,
                &TemplateVariables {
                    names: &names,
                    sdk: None,
                },
            );
            let (_, text) = files.iter().find(|(path, _)| path == file).expect(file);
            assert!(text.contains(command), "{text}");
        }
    }

    #[test]
    fn a_crate_with_sqlx_has_the_feature_and_the_grant() {
        let names =
            NewHandlerNames::for_kind(&Name::new("order.close").expect("a name")).expect("names");
        let values = TemplateVariables {
            names: &names,
            sdk: Some(super::super::member::SDK_DEPENDENCY),
        };

        for mut files in [
            project_files(HandlerLanguage::Rust, &values),
            member_files(&values),
        ] {
            use_sqlx(&mut files, &values);
            let parse = |name: &str| -> toml::Table {
                let (_, text) = files
                    .iter()
                    .find(|(path, _)| path.ends_with(name))
                    .expect(name);
                toml::from_str(text).expect(name)
            };

            let dependencies = &parse("Cargo.toml")["dependencies"];
            assert_eq!(
                dependencies["hourhand-sdk"]["features"][1].as_str(),
                Some("postgres")
            );
            assert!(dependencies.get("sqlx").is_some());
            assert_eq!(
                parse("order_close.toml")["allow"]["sql"]["app"].as_str(),
                Some("write")
            );
        }
    }

    #[test]
    fn all_placeholders_are_filled_and_all_toml_files_parse() {
        for kind in ["greet", "order.close"] {
            let names =
                NewHandlerNames::for_kind(&Name::new(kind).expect("a name")).expect("names");
            let values = TemplateVariables {
                names: &names,
                sdk: Some("\"0.1\""),
            };
            for lang in HandlerLanguage::value_variants() {
                let own = project_files(*lang, &values)
                    .into_iter()
                    .filter(|(path, _)| !path.starts_with("vendor/"));
                for (path, text) in own {
                    // Types in JSDoc have double braces too.
                    let mut lines = text
                        .lines()
                        .chain([path.as_str()])
                        .filter(|line| !line.contains("* @"));
                    assert!(
                        !lines.any(|line| line.contains("{{")),
                        "{lang:?} {path}: {text}"
                    );
                    assert!(text.ends_with('\n'), "{lang:?} {path}");
                    if path.ends_with(".toml") {
                        let parsed: Result<toml::Table, _> = toml::from_str(&text);
                        assert!(parsed.is_ok(), "{lang:?} {path}: {parsed:?}");
                    }
                }
            }
        }
    }
}
