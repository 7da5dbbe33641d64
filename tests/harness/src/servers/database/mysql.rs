//! A real MySQL in place of MariaDB. `HOURHAND_TEST_MYSQL` names the directory with its programs.

use std::path::PathBuf;
use std::process::Command;

use super::PASSWORD;
use super::directory::{ServerDirectory, ServerProcess, output_of};

const SETTINGS: [&str; 5] = [
    "--skip-name-resolve",
    "--skip-log-bin",
    "--mysqlx=off",
    "--performance-schema=off",
    "--innodb-flush-log-at-trx-commit=2",
];

fn program(name: &str) -> Option<PathBuf> {
    let directory = std::env::var_os("HOURHAND_TEST_MYSQL")?;
    Some(PathBuf::from(directory).join(name))
}

pub(super) fn is_chosen() -> bool {
    program("mysqld").is_some()
}

fn server(home: &ServerDirectory) -> Command {
    let mut command = home.command(&program("mysqld").expect("MySQL is chosen"));
    command.arg("--no-defaults");
    command.arg(format!("--datadir={}", home.path("data").display()));
    command.env("TMPDIR", home.path(""));
    command
}

pub(super) fn initialize(home: &ServerDirectory) {
    let mysqld = program("mysqld").expect("MySQL is chosen");

    home.provide_data(&mysqld, include_str!("mysql.rs"), || {
        let statements = format!(
            "create database shop;\ncreate user shop identified by '{PASSWORD}';\ngrant all on shop.* to shop;\n"
        );
        let init_file = home.write("init.sql", statements);

        let mut install = server(home);
        install.arg("--initialize-insecure");
        install.arg(format!("--init-file={}", init_file.display()));
        output_of(install, "");
    });
}

pub(super) fn start(
    home: &ServerDirectory,
    port: u16,
    settings: &[String],
) -> Result<ServerProcess, String> {
    let mut command = server(home);
    command.args(SETTINGS).args(settings);
    command.args([
        "--bind-address=127.0.0.1",
        &format!("--port={port}"),
        &socket(home),
    ]);

    home.serve(command, "ready for connections", libc::SIGKILL)
}

pub(super) fn client(home: &ServerDirectory) -> Command {
    let mut client = Command::new(program("mysql").expect("MySQL is chosen"));
    client.env_clear();
    client.args([
        "--no-defaults",
        &socket(home),
        "--user=root",
        "--default-character-set=utf8mb4",
    ]);
    client.args([
        "--batch",
        "--raw",
        "--unbuffered",
        "--skip-column-names",
        "shop",
    ]);
    client
}

fn socket(home: &ServerDirectory) -> String {
    format!("--socket={}", home.path("mysql.sock").display())
}
