//! `--service`, with a stand-in for systemd. `make service` tries it with the real one.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::machine::Machine;
use super::manual::Manual;
use hourhand_harness::guests::guest;
use hourhand_harness::output::text;
use hourhand_harness::waiting::eventually;

const HANDLERS: &str = "/var/lib/hourhand/handlers";

fn owner(machine: &Machine, path: &str) -> u32 {
    let metadata = fs::metadata(machine.path(path));
    metadata
        .unwrap_or_else(|error| panic!("{path}: {error}"))
        .uid()
}

/// Ships a module as `rsync -a` would for the administrator, who then owns the handlers directory.
fn ship(machine: &Machine, module: &str) {
    machine.prepare(&format!(
        r#"cd .{HANDLERS}
        chown "$OWNER_TEST" . && chmod 755 .
        install -m 644 '{}' .staged && mv .staged greet.wasm"#,
        guest(module).display()
    ));
}

/// Waits until a job whose payload only the administrator can read has this result.
fn await_greeting(machine: &Machine, is_first_version: bool) {
    eventually("the version serves", || {
        let result = machine.types("hourhand --service enqueue greet --payload-file name --wait");
        (result.contains("Hello, Ada") == is_first_version).then_some(())
    });
}

#[test]
fn the_administrator_rolls_back_and_unpins_whoever_owns_the_handlers_directory() {
    let manual = Manual::read();
    let machine = Machine::new(&manual);
    machine.write("/root/name", "\"Ada\"");
    machine.write("/root/hourhand.toml", "store = 'sqlite://other.db'");
    machine.types("export REDIS_URL=redis://127.0.0.1:6379");
    let service_user = owner(&machine, "/var/cache/hourhand");

    ship(&machine, "greet_v1");
    machine.types("hourhand --service enqueue greet '\"first\"'; systemctl start hourhand");
    assert_eq!(
        owner(&machine, "/var/lib/hourhand/hourhand.db"),
        service_user
    );
    await_greeting(&machine, true);
    ship(&machine, "greet_v2");
    await_greeting(&machine, false);

    machine.types("hourhand --service handler rollback greet");
    await_greeting(&machine, true);
    assert_eq!(
        owner(&machine, &format!("{HANDLERS}/greet.pin")),
        service_user
    );
    machine.prepare(r#"[ -z "$(find var/cache/hourhand ! -uid "${OWNER_HOURHAND%:*}")" ]"#);

    machine.types("hourhand --service handler unpin greet");
    await_greeting(&machine, false);
}

#[test]
fn the_store_of_the_service_is_found_in_its_variables_and_a_second_one_is_refused() {
    let manual = Manual::read();
    let machine = Machine::new(&manual);
    let warnings = |command| text(&machine.tries(command).stderr);
    assert!(!warnings("hourhand stats").contains("--service"));

    let url = machine.starts_redis("");
    machine.starts_runner_on(&url);
    assert!(
        machine
            .types("hourhand --service runner list")
            .contains("live")
    );
    assert!(warnings("hourhand stats").contains("`hourhand --service` reaches"));
    assert!(warnings("hourhand enqueue greet").contains("`hourhand --service` reaches"));
    assert!(!machine.path("/root/hourhand.db").exists());
    let named = warnings("hourhand enqueue greet --store sqlite://other.db");
    assert!(
        named.contains("the service doesn't run the jobs"),
        "{named}"
    );

    let overridden = warnings("HOURHAND_NAMESPACE=other hourhand --service stats");
    assert!(
        overridden.contains("HOURHAND_NAMESPACE overrides"),
        "{overridden}"
    );

    machine.write("/etc/hourhand/store", "sqlite://relative.db");
    let in_file = format!(
        "HOURHAND_STORE=@{}",
        machine.path("/etc/hourhand/store").display()
    );
    machine.write("/etc/hourhand/env", &in_file);
    let refusal = warnings("hourhand --service enqueue greet");
    assert!(refusal.contains("expected an absolute path"), "{refusal}");

    machine.write("/etc/hourhand/env", "HOURHAND_STORE=sqlite://relative.db");
    let refusal = warnings("hourhand --service enqueue greet");
    assert!(refusal.contains("expected an absolute path"), "{refusal}");
}
