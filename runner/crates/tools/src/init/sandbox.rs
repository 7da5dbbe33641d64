//! `init --sandbox`: a crate of handlers, and a crate of job types that it shares with the application.

use std::path::Path;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::local::cargo::WasmTarget;
use hourhand_core::names::Name;

use crate::handler::new::member::{SDK_DEPENDENCY, WorkspaceChanges};
use crate::handler::new::names::NewHandlerNames;

const MANIFEST: &str = include_str!("../../templates/common/manifest.toml.txt");
const HANDLERS_CARGO_TOML: &str = include_str!("../../templates/member/Cargo.toml.txt");

/// The paths and texts of the other files.
const FILES: [(&str, &str); 4] = [
    (
        "{{crate}}/src/lib.rs",
        include_str!("../../templates/sandbox/handlers.rs.txt"),
    ),
    (
        "{{crate}}/fixtures/greet.toml",
        include_str!("../../templates/sandbox/greet.toml.txt"),
    ),
    (
        "{{crate}}_types/Cargo.toml",
        include_str!("../../templates/sandbox/types.toml.txt"),
    ),
    (
        "{{crate}}_types/src/lib.rs",
        include_str!("../../templates/sandbox/types.rs.txt"),
    ),
];

/// The two crates, before anything is written.
pub(super) struct SandboxCrates {
    /// The name of the crate of handlers.
    pub(super) name: String,
}

impl SandboxCrates {
    pub(super) fn named(name: &Name) -> Result<Self, ActionError> {
        let names = NewHandlerNames::for_kind(name).map_err(ActionError::usage)?;
        if names.identifier != name.as_str().replace('-', "_") {
            return Err(ActionError::usage(format!(
                "--sandbox: expected a name that a crate can have, such as jobs, got {name}"
            )));
        }

        Ok(Self {
            name: names.identifier,
        })
    }

    pub(super) fn workspace_changes(&self) -> Result<WorkspaceChanges, ActionError> {
        let changes =
            WorkspaceChanges::plan(&self.name, Path::new(&self.name), WasmTarget::Preview1)?;
        changes.with_types_crate(&format!("{}_types", self.name))
    }

    /// Their paths and texts. With a database, the manifest grants it.
    pub(super) fn files(&self, has_database: bool) -> Vec<(String, String)> {
        let cargo_toml = HANDLERS_CARGO_TOML.replace("{{sdk}}", SDK_DEPENDENCY)
            + "{{crate}}_types = { path = \"../{{crate}}_types\" }\n";
        let mut manifest = MANIFEST.replace("{{kinds_line}}\n", "");
        if has_database {
            manifest = manifest.replace(
                "# [allow]\n",
                "[allow]\nsql = { app = \"write\" }       # each job is one transaction\n",
            );
        }

        let adapted = [
            ("{{crate}}/Cargo.toml", cargo_toml.as_str()),
            ("{{crate}}/manifests/{{crate}}.toml", manifest.as_str()),
        ];
        let fill = |text: &str| text.replace("{{crate}}", &self.name);
        adapted
            .iter()
            .chain(&FILES)
            .map(|(path, text)| (fill(path), fill(text)))
            .collect()
    }
}
