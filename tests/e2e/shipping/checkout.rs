//! The README of `examples/checkout`, typed as it stands. Only at full size does it download its packages.

use super::newcomer::Newcomer;
use super::pages::{Block, blocks};
use hourhand_harness::inputs::languages::link_packages;
use hourhand_harness::output::text;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::size::small_or_full;

#[test]
fn the_readme_of_the_example_application_does_what_it_shows() {
    let mut database = DatabaseKind::Postgres.prepare();
    database.start();
    let mut newcomer = Newcomer::with_the_source();
    let home = newcomer.home.path().to_owned();
    let (dir, port) = (database.dir(), database.port());
    newcomer.runs(&format!(
        "export PGHOST='{}' PGPORT={port} PGUSER=postgres",
        dir.display()
    ));

    let page = blocks("examples/checkout/README.md", None);
    let all = |language: &str| {
        let found = page.iter().filter(|block| block.language == language);
        found.map(Block::text).collect::<Vec<_>>().join("\n")
    };
    let mut script = all("sh");
    newcomer.ports.extend([(5432, port), (8000, free_port())]);
    if small_or_full(true, false) {
        link_packages(&home.join("examples/checkout"));
        newcomer.runs("export PYTHONPATH=$HOME/examples/python/vendor/hourhand");
        script = script
            .replace("python3 -m venv", ":")
            .replace("venv/bin/pip install", ":");
    }
    // As one script, because it starts processes in the background. The trap ends them after a failure.
    let output = newcomer.runs(&format!("trap 'kill $SHOP $!' EXIT\n{script}\ntrap - EXIT"));
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(
        text(&output.stdout).trim_end(),
        all("text"),
        "{}",
        text(&output.stderr)
    );
}
