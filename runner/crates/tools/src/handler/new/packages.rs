//! The package `hourhand` for JavaScript and for Python. A new project gets a copy of the source that this binary was
//! built with: it needs no registry, and always matches the runner's version.

use super::template::{File, Lang};

/// Where the copy lies in the project.
const DIRECTORY: &str = "vendor/hourhand";

/// The files of a package, by their paths in its directory.
macro_rules! package {
    ($language:literal: $($path:literal),* $(,)?) => {
        [$(($path, include_str!(concat!("../../../templates/packages/", $language, "/", $path)))),*]
    };
}

const JS: &[File] = &package!["js":
    "build/bundle.js",
    "build/cli.js",
    "build/engine.js",
    "build/glue.js",
    "build/guest/console.js",
    "build/guest/fetch.js",
    "build/guest/job.js",
    "build/guest/lines.js",
    "build/guest/message.js",
    "build/guest/redirects.js",
    "build/guest/stack.js",
    "build/guest/standard.js",
    "build/guest/start.js",
    "build/guest/timers.js",
    "build/guest/warm.js",
    "build/hooks.js",
    "build/imports.d.ts",
    "build/job.wit",
    "build/lines.js",
    "build/options.js",
    "build/refusals.js",
    "build/register.js",
    "build/tools.js",
    "build/unicode.js",
    "package.json",
    "src/checks.js",
    "src/client/calls.js",
    "src/client/client.js",
    "src/client/errors.js",
    "src/client/http.js",
    "src/client/index.js",
    "src/client/outbox.js",
    "src/enqueue.js",
    "src/errors.js",
    "src/handler.js",
    "src/index.js",
    "src/job.js",
    "src/log.js",
    "src/runtime.js",
    "src/settings.js",
    "src/sql.js",
    "src/state.js",
    "src/testing/client.js",
    "src/testing/fetch.js",
    "src/testing/index.js",
    "src/testing/rules.js",
    "src/testing/sql.js",
    "src/values.js",
    "types/client.d.ts",
    "types/index.d.ts",
    "types/runtime.d.ts",
    "types/testing.d.ts",
];

const PYTHON: &[File] = &package!["python":
    "hourhand/__init__.py",
    "hourhand/_failures.py",
    "hourhand/_handler.py",
    "hourhand/_host.py",
    "hourhand/_job.py",
    "hourhand/_log.py",
    "hourhand/_rules.py",
    "hourhand/_runtime.py",
    "hourhand/_settings.py",
    "hourhand/_sql.py",
    "hourhand/_state.py",
    "hourhand/_values.py",
    "hourhand/build/__init__.py",
    "hourhand/build/__main__.py",
    "hourhand/build/engine.py",
    "hourhand/build/glue.py",
    "hourhand/build/inside/__init__.py",
    "hourhand/build/inside/boot.py",
    "hourhand/build/inside/files.py",
    "hourhand/build/inside/refusals.py",
    "hourhand/build/inside/start.py",
    "hourhand/build/job.wit",
    "hourhand/build/packages.py",
    "hourhand/build/project.py",
    "hourhand/client/__init__.py",
    "hourhand/client/_async.py",
    "hourhand/client/_client.py",
    "hourhand/client/_connections.py",
    "hourhand/client/_errors.py",
    "hourhand/client/_fake.py",
    "hourhand/client/_jobs.py",
    "hourhand/client/_outbox.py",
    "hourhand/http/__init__.py",
    "hourhand/http/_client.py",
    "hourhand/http/_error.py",
    "hourhand/http/_exchange.py",
    "hourhand/http/_response.py",
    "hourhand/http/_ssl.py",
    "hourhand/http/_transports.py",
    "hourhand/http/_url.py",
    "hourhand/http/adapters.py",
    "hourhand/http/testing.py",
    "hourhand/py.typed",
    "hourhand/testing/__init__.py",
    "hourhand/testing/_fakes.py",
    "hourhand/testing/_run.py",
    "pyproject.toml",
];

/// The files of the language's package, if it has one: paths in the project, and texts.
pub(super) fn vendored(lang: Lang) -> impl Iterator<Item = (String, String)> {
    let files = match lang {
        Lang::Ts | Lang::Js => JS,
        Lang::Python => PYTHON,
        Lang::Rust | Lang::Plain | Lang::Sql | Lang::Webhook => &[],
    };
    files.iter().map(|&(path, text)| (format!("{DIRECTORY}/{path}"), text.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};

    use super::*;

    #[test]
    fn a_copy_has_every_file_of_its_package() {
        let packages: [(_, _, &[&str]); 2] = [
            (JS, "js", &["package.json", "build", "src", "types"]),
            (PYTHON, "python", &["pyproject.toml", "hourhand"]),
        ];
        for (listed, language, parts) in packages {
            let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk").join(language);
            let mut pending: Vec<PathBuf> = parts.iter().map(|part| root.join(part)).collect();
            let mut found = BTreeSet::new();
            while let Some(path) = pending.pop() {
                if path.is_file() {
                    found.insert(path);
                } else if !path.ends_with("__pycache__") {
                    let entries = std::fs::read_dir(path).expect("a directory");
                    pending.extend(entries.map(|entry| entry.expect("an entry").path()));
                }
            }
            let listed: BTreeSet<PathBuf> = listed.iter().map(|(path, _)| root.join(path)).collect();
            let missing: Vec<_> = found.difference(&listed).collect();
            assert!(missing.is_empty(), "add these files to the list in {}: {missing:#?}", file!());
        }
    }
}
