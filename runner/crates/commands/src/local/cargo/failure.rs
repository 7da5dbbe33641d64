//! Explains a failed build whose cause is not in the user's code.

use std::process::Stdio;

use super::{CargoWorkspace, WasmTarget, cargo};

/// How cargo begins the line that names a crate which has failed.
const FAILURE_PREFIXES: [&str; 2] = [
    "could not compile `",
    "failed to run custom build command for `",
];
const MISSING_TARGET: &str = "target may not be installed";

const SANDBOX_LIMITS_ADVICE: &str = "The sandbox has no sockets and no threads, and a crate with C code needs a C compiler for WebAssembly. \
    Turn off the features that need those, or use ctx.http() and ctx.sql() in place of the crate. \
    A driver of PostgreSQL needs the SDK's feature \"postgres\", and no TLS. \
    If the job needs it, run the job in your application, through a receiver";

impl CargoWorkspace {
    /// The cause and the way out, from what cargo has printed. `None` if the compiler's own message is enough.
    pub(in crate::local) fn explain_failure(
        &self,
        build_output: &str,
        target: WasmTarget,
    ) -> Option<String> {
        let target = target.name();
        if build_output.contains(MISSING_TARGET) {
            return Some(format!(
                "the Rust target is missing: run `rustup target add {target}`"
            ));
        }

        let (_, rest) = FAILURE_PREFIXES
            .iter()
            .find_map(|prefix| build_output.split_once(prefix))?;
        let name = rest.split(['`', ' ']).next()?;
        if self.is_own_crate(name) {
            return None;
        }

        let through = match self.direct_dependencies_with(name, target) {
            names if names.is_empty() || names == [name] => String::new(),
            names => format!(", which comes with {},", names.join(" and ")),
        };
        Some(format!(
            "the crate {name}{through} doesn't build for {target}. {SANDBOX_LIMITS_ADVICE}"
        ))
    }

    fn is_own_crate(&self, name: &str) -> bool {
        self.packages.iter().any(|package| {
            let mut path_dependencies = package
                .dependencies
                .iter()
                .filter(|dependency| dependency.path.is_some());
            package.name == name || path_dependencies.any(|dependency| dependency.name == name)
        })
    }

    /// The direct dependencies of the handlers that are this crate, or need it.
    fn direct_dependencies_with(&self, name: &str, target: &str) -> Vec<&str> {
        let handlers = self.built_crates();
        let tree = cargo()
            .args([
                "tree",
                "--target",
                target,
                "--edges=normal,build",
                "--prefix=none",
                "--invert",
                name,
            ])
            .args(
                handlers
                    .iter()
                    .map(|package| format!("--package={}", package.id)),
            )
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .output();
        let tree = tree.map(|output| output.stdout).unwrap_or_default();
        let tree = String::from_utf8_lossy(&tree);

        let direct = handlers.iter().flat_map(|package| &package.dependencies);
        let mut names: Vec<&str> = direct.map(|dependency| dependency.name.as_str()).collect();
        names.retain(|name| {
            tree.lines()
                .any(|line| line.split(' ').next() == Some(name))
        });
        names.sort_unstable();
        names.dedup();
        names
    }
}
