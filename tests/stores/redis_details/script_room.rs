//! Lua allows 200 local names in a script. Each script leaves room for changes.

use hourhand_harness::servers::redis_server::RedisServer;

const SPARE_LOCALS_MIN: usize = 30;

#[test]
fn every_script_compiles_with_thirty_more_locals() {
    let server = RedisServer::start();
    let locals = "\nlocal spare".repeat(SPARE_LOCALS_MIN) + "\n";

    let scripts = hourhand_redis::script_texts();
    assert!(scripts.contains_key("commit"));
    for (name, text) in scripts {
        let loaded = redis::cmd("SCRIPT")
            .arg("LOAD")
            .arg(text.replacen('\n', &locals, 1))
            .query::<String>(&mut server.client());
        assert!(loaded.is_ok(), "{name}: {loaded:?}");
    }
}
