//! How MariaDB is set up and started.

use std::fs;
use std::process::Command;

use super::PASSWORD;
use super::directory::{ServerDirectory, ServerProcess, output_of, program};

const SETTINGS: [&str; 14] = [
    "--skip-name-resolve",
    "--character-set-server=utf8mb4",
    "--innodb-buffer-pool-size=16M",
    "--innodb-log-file-size=4M",
    "--innodb-log-buffer-size=2M",
    "--innodb-data-file-path=ibdata1:6M:autoextend",
    "--innodb-autoextend-increment=1",
    "--innodb-undo-tablespaces=0",
    // A commit outlives the process, but not the machine.
    "--innodb-flush-log-at-trx-commit=2",
    "--debug-no-sync",
    "--innodb-doublewrite=0",
    "--innodb-use-native-aio=0",
    "--aria-pagecache-buffer-size=1M",
    "--key-buffer-size=64K",
];

fn command(home: &ServerDirectory, name: &str) -> Command {
    let mut command = home.command(&program(name));
    command
        .arg("--no-defaults")
        .arg(format!("--datadir={}", home.path("data").display()));
    // At its start, a server deletes all temporary tables in this directory, even those of other servers.
    command.env("TMPDIR", home.path("")).args(SETTINGS);
    command
}

pub(super) fn initialize(home: &ServerDirectory) {
    home.provide_data(&program("mariadbd"), include_str!("mariadb.rs"), || {
        let mut install = command(home, "mariadb-install-db");
        install.args(["--auth-root-authentication-method=normal", "--skip-test-db"]);
        output_of(install, "");

        let mut bootstrap = command(home, "mariadbd");
        bootstrap.arg("--bootstrap");
        let statements = format!(
            "flush privileges;
            delete from mysql.global_priv where host <> 'localhost';
            drop database if exists sys;
            create database shop;
            create user shop identified by '{PASSWORD}';
            grant all on shop.* to shop;"
        );
        output_of(bootstrap, &statements);
        let _ = fs::remove_file(home.path("data/ibtmp1"));
    });
}

pub(super) fn start(
    home: &ServerDirectory,
    port: u16,
    settings: &[String],
) -> Result<ServerProcess, String> {
    let mut command = command(home, "mariadbd");
    command
        .args([
            "--bind-address=127.0.0.1",
            &format!("--port={port}"),
            &socket(home),
        ])
        .args(settings);
    home.serve(command, "ready for connections", libc::SIGKILL)
}

pub(super) fn client(home: &ServerDirectory) -> Command {
    let mut client = Command::new(program("mariadb"));
    client
        .env_clear()
        .args(["--no-defaults", &socket(home), "--user=root", "--skip-ssl"]);
    client.args([
        "--default-character-set=utf8mb4",
        "--batch",
        "--raw",
        "--unbuffered",
        "--skip-column-names",
        "shop",
    ]);
    client
}

pub(super) fn dumper(home: &ServerDirectory) -> Command {
    let mut dumper = Command::new(program("mariadb-dump"));
    dumper.env_clear().args([
        "--no-defaults",
        &socket(home),
        "--user=root",
        "--skip-ssl",
        "--compact",
        "--routines",
    ]);
    dumper.args([
        "--ignore-table=shop.hourhand_receipts",
        "--databases",
        "shop",
        "archive",
    ]);
    dumper
}

fn socket(home: &ServerDirectory) -> String {
    format!("--socket={}", home.path("mysql.sock").display())
}
