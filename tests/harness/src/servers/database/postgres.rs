//! How PostgreSQL and PgBouncer are set up and started.

use std::path::PathBuf;
use std::process::Command;

use super::PASSWORD;
use super::directory::{ServerDirectory, ServerProcess, output_of, program};

const SETTINGS: [&str; 9] = [
    "--listen_addresses=127.0.0.1",
    "--fsync=off",
    "--full_page_writes=off",
    "--shared_buffers=8MB",
    "--min_wal_size=2MB",
    "--autovacuum=off",
    "--jit=off",
    // In the data directory, so that nothing stays behind in /dev/shm.
    "--dynamic_shared_memory_type=mmap",
    "--max_parallel_workers=0",
];

/// A program of the same version as the server. Debian's `psql` in `PATH` is a slow wrapper.
fn beside_server(name: &str) -> PathBuf {
    program("postgres")
        .canonicalize()
        .expect("a file")
        .with_file_name(name)
}

pub(super) fn initialize(home: &ServerDirectory) {
    let server = program("postgres");
    home.provide_data(&server, include_str!("postgres.rs"), || {
        let mut init = home.command(&beside_server("initdb"));
        init.args([
            "-D",
            "data",
            "-U",
            "postgres",
            "-E",
            "UTF8",
            "--locale=C",
            "--wal-segsize=1",
            "--no-sync",
        ]);
        output_of(init, "");

        let run_single_user = |database: &str, statements: &str| {
            let mut command = home.command(&server);
            command.args([
                "--single",
                "-D",
                "data",
                "--fsync=off",
                "--exit_on_error=on",
                database,
            ]);
            output_of(command, statements);
        };
        run_single_user("template1", "alter database postgres rename to shop");

        // Without the templates, a third of the files is left to copy.
        let statements = format!(
            "set password_encryption = 'scram-sha-256'
            create user shop password '{PASSWORD}'
            alter database shop owner to shop
            update pg_database set datistemplate = false
            drop database template0
            drop database template1"
        );
        run_single_user("shop", &statements);
    });

    set_logins(home, "host all all 127.0.0.1/32 scram-sha-256");
}

pub(super) fn set_logins(home: &ServerDirectory, rules: &str) {
    home.write(
        "data/pg_hba.conf",
        format!("local all postgres trust\n{rules}\n"),
    );
}

pub(super) fn start(
    home: &ServerDirectory,
    port: u16,
    settings: &[String],
) -> Result<ServerProcess, String> {
    let mut command = home.command(&program("postgres"));
    command
        .args(["-D", "data", "-p", &port.to_string(), "-k"])
        .arg(home.path(""))
        .args(SETTINGS)
        .args(settings);
    // With SIGQUIT it ends its other processes too, and writes no checkpoint.
    home.serve(command, "ready to accept connections", libc::SIGQUIT)
}

pub(super) fn start_pooler(
    home: &ServerDirectory,
    port: u16,
    server: u16,
    lines: &[String],
) -> Result<ServerProcess, String> {
    home.write("users.txt", format!("\"shop\" \"{PASSWORD}\"\n"));
    let settings = format!(
        "[databases]
shop = host=127.0.0.1 port={server}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = users.txt
pool_mode = transaction
server_login_retry = 1
{}
",
        lines.join("\n")
    );

    let mut command = home.command(&program("pgbouncer"));
    command.arg(home.write("pgbouncer.ini", settings));
    home.serve(command, "process up", libc::SIGKILL)
}

pub(super) fn client(home: &ServerDirectory, port: u16) -> Command {
    let mut client = Command::new(beside_server("psql"));
    client
        .env_clear()
        .env("PGOPTIONS", "-c role=shop")
        .env("PGCLIENTENCODING", "UTF8")
        .env("PGTZ", "UTC");

    client.args([
        "-XqAt",
        "-F",
        "\t",
        "-P",
        "null=NULL",
        "-v",
        "ON_ERROR_STOP=1",
        "-U",
        "postgres",
        "-d",
        "shop",
    ]);
    client
        .args(["-p", &port.to_string(), "-h"])
        .arg(home.path(""));
    client
}

pub(super) fn dumper(home: &ServerDirectory, port: u16) -> Command {
    let mut dumper = Command::new(beside_server("pg_dump"));
    dumper.env_clear().args([
        "-U",
        "postgres",
        "-T",
        "hourhand_receipts",
        "-p",
        &port.to_string(),
        "-h",
    ]);
    dumper.arg(home.path("")).arg("shop");
    dumper
}
