//! The tutorial for Django, followed in a project that exists already, and the tables of the Python package.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::blocks;
use super::terminals::{Dev, serves};
use hourhand_harness::inputs::languages::{link_packages, python};
use hourhand_harness::output::text;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::waiting::eventually_within;

/// What the reader has before step 1.
const PROJECT: &str = r#"export PATH="$PWD/venv/bin:$PATH"
python -m django startproject mysite .
mkdir shop && touch shop/__init__.py
echo 'INSTALLED_APPS += ["shop"]' >>mysite/settings.py
echo 'from django.db import models
class Order(models.Model):
    state = models.TextField()' >shop/models.py
python manage.py makemigrations shop"#;

/// Adds a block to the file in its first line. The tests have Django 5.2, and so the backport.
fn appends(reader: &Newcomer, code: &str) {
    let name = code
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("# "))
        .expect("a file's name");
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(reader.home.path().join(name))
        .expect(name);
    writeln!(file, "{}", code.replace("django.tasks", "django_tasks")).expect(name);
}

fn waits_for_orders(reader: &Newcomer, states: &str) {
    eventually_within(states, WITHIN, || {
        let rows = reader.runs("sqlite3 db.sqlite3 'select group_concat(state) from shop_order'");
        (text(&rows.stdout).trim_end() == states).then_some(())
    });
}

#[test]
fn the_tutorial_for_django_does_what_it_shows() {
    let (mut reader, mut receivers) = (Newcomer::new(), Vec::new());
    let mut dev: Option<Dev> = None;
    reader.types("touch requirements.txt");
    link_packages(reader.home.path());
    reader.types(PROJECT);
    for block in blocks("docs/guide/receiver-python.md", Some("Django")) {
        if block.language == "python" {
            appends(&reader, &block.text());
            continue;
        }
        if block.language == "text" {
            dev.as_mut().expect("dev runs").follows(&block.text());
            continue;
        }
        reader.types(r#"export PATH="$PWD/venv/bin:$PATH""#);
        for line in block.commands() {
            if line.ends_with("hourhand_serve") {
                receivers.push(serves(&mut reader, &line));
            } else if line.starts_with("hourhand dev") {
                dev = Some(Dev::start(&reader, &line));
            } else if line.starts_with("job=") {
                reader.types(&format!("{line}; export job"));
                eventually_within("the job is scheduled", WITHIN, || {
                    text(&reader.runs("hourhand job show $job").stdout)
                        .contains("scheduled")
                        .then_some(())
                });
                waits_for_orders(&reader, "unpaid");
            } else {
                reader.types(&line);
            }
        }
    }
    waits_for_orders(&reader, "closed");
    // The tutorial's last two blocks, which the running receiver hasn't loaded.
    let twice = "from mysite.urls import TaskReceiver\n\
                 for _ in 1, 2: TaskReceiver().run('app.shop.tasks.renew_subscription', id=1)";
    reader.types(&format!(
        ". ./hourhand.env; python manage.py shell -c \"{twice}\""
    ));
    waits_for_orders(&reader, "closed,unpaid");
}

#[test]
fn the_tables_of_django_and_sqlalchemy_are_those_of_the_runner() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for kind in [
        DatabaseKind::Sqlite,
        DatabaseKind::Postgres,
        DatabaseKind::MariaDb,
    ] {
        let mut database = kind.prepare();
        database.start();
        let output = Command::new(python())
            .arg(root.join("tests/clients/tables.py"))
            .args([env!("CARGO_BIN_EXE_hourhand"), &database.url()])
            .env("PYTHONPATH", root.join("sdk/python"))
            .output()
            .expect("run Python");
        assert!(
            output.status.success(),
            "{kind:?}: {}{}",
            text(&output.stdout),
            text(&output.stderr)
        );
    }
}
