//! The wheel and the npm tarball: each is installed outside the checkout, and used against a runner.

use std::fs;
use std::path::Path;
use std::process::Command;

use hourhand_sql::SqlDialect;
use serde_json::Value;

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::python;
use hourhand_harness::output::text;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::StoreKind;

#[track_caller]
fn succeeds(command: &mut Command) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{}{}",
        text(&output.stdout),
        text(&output.stderr)
    );
}

#[test]
fn the_installed_packages_enqueue_over_http_and_into_the_outbox_table() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let app = tempfile::tempdir().expect("a directory");
    let app = app.path();
    succeeds(Command::new(root.join("scripts/build/package-clients.sh")).arg(app));
    // Without a registry, a dependency would fail the installation.
    let version = env!("CARGO_PKG_VERSION");
    let pip = [
        "-m",
        "pip",
        "install",
        "--no-index",
        "--no-compile",
        "--target",
        "site",
    ];
    let distribution = format!("hourhand-{}", version.replace("-rc.", "rc"));
    let wheel = format!("{distribution}-py3-none-any.whl");
    succeeds(Command::new(python()).args(pip).arg(wheel).current_dir(app));
    fs::write(app.join("package.json"), "{}").expect("a file");
    let npm = ["install", "--offline", "--no-audit", "--cache", "cache"];
    succeeds(
        Command::new("npm")
            .args(npm)
            .arg(format!("./hourhand-{version}.tgz"))
            .current_dir(app),
    );

    let (py, js) = (app.join("site/hourhand"), app.join("node_modules/hourhand"));
    let read =
        |path: &Path| fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    for wit in [py.join("build/job.wit"), js.join("build/job.wit")] {
        assert!(
            !wit.is_symlink() && read(&wit) == read(&root.join("wit/job.wit")),
            "{}",
            wit.display()
        );
    }
    assert!(py.join("py.typed").is_file());
    let manifest: Value = serde_json::from_slice(&read(&js.join("package.json"))).expect("JSON");
    assert_eq!(manifest["license"], "Apache-2.0");
    let info = app.join(format!("site/{distribution}.dist-info"));
    assert!(text(&read(&info.join("METADATA"))).contains("\nLicense-Expression: Apache-2.0\n"));
    assert!(info.join("licenses/LICENSE").is_file() && js.join("LICENSE").is_file());
    for entry in [".", "./client", "./testing"] {
        let types = manifest["exports"][entry]["types"].as_str().expect(entry);
        assert!(js.join(types).is_file(), "{types}");
    }

    let (store, db) = (StoreKind::Sqlite.start(), DatabaseKind::Sqlite.start());
    db.sql(hourhand_sql::outbox::schema(SqlDialect::Sqlite));
    let here = Hourhand::new(&store.url(), &["echo"]);
    here.manifest("echo", "retention = { results = false }");
    let settings = db.settings() + "outbox = { kinds = ['echo'] }";
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
    let (_runner, api) = runner_with_api(&here, &["--lease", "5m"]);
    let api = api.with_token(&here, "app", &["--role", "enqueue,cancel,result"]);
    // Both use the ids `.` and `..`. The second names its queue.
    for (program, options, file) in [
        ("node", &[][..], "installed.mjs"),
        ("python3", &["-S"], "installed.py"),
    ] {
        fs::copy(root.join("tests/clients").join(file), app.join(file)).expect("a copy");
        succeeds(
            Command::new(program)
                .args(options)
                .arg(file)
                .current_dir(app)
                .env("PYTHONPATH", "site")
                .env("HOURHAND_URL", format!("http://{}", api.address))
                .env("HOURHAND_TOKEN", api.token.as_deref().expect("a token"))
                .env("OUTBOX_DB", db.url().trim_start_matches("sqlite:")),
        );
    }
}
