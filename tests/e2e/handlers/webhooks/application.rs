//! A real receiver under a supervisor, and a real nginx in front of it.

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use hourhand_harness::hourhand::Runner;
use hourhand_harness::inputs::applications::rust_application;
use hourhand_harness::paths::repository;

use super::*;

/// The path `/impatient` has a timeout of a second, in place of nginx's minute. `/limited` has a rate limit without a burst.
const NGINX_SETTINGS: &str = "
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    access_log off;
    limit_req_zone $server_addr zone=all:1m rate=2r/s;
    server {
        listen FRONT;
        location / { proxy_pass http://BACK; proxy_read_timeout 1h; }
        location /impatient { proxy_pass http://BACK; proxy_read_timeout 1s; }
        location /limited { proxy_pass http://BACK; limit_req zone=all; }
    }
}";

#[derive(Debug, Clone, Copy)]
pub(super) enum Language {
    Python,
    JavaScript,
    Rust,
}

pub(super) struct Application<'a> {
    here: &'a Hourhand,
    language: Language,
    /// While this listens on 127.0.0.1, no other test gets its port. The servers have that port on other addresses.
    reserved: TcpListener,
    receiver: Option<Runner>,
    /// Receivers that finish their jobs.
    stopping: Vec<Runner>,
    nginx: Option<Runner>,
}

impl<'a> Application<'a> {
    pub(super) fn start(here: &'a Hourhand, language: Language) -> Self {
        let mut application = Self {
            here,
            language,
            reserved: TcpListener::bind("127.0.0.1:0").unwrap(),
            receiver: None,
            stopping: Vec::new(),
            nginx: None,
        };
        application.supervise();
        application
    }

    pub(super) fn start_nginx(&mut self) {
        let front = self.address(3);
        let settings = NGINX_SETTINGS
            .replace("FRONT", &front)
            .replace("BACK", &self.address(2));
        fs::write(self.file("nginx.conf"), settings).unwrap();

        let mut nginx = Command::new("/usr/sbin/nginx");
        nginx.args(["-c", "nginx.conf", "-p"]);
        nginx.arg(self.here.dir.path());
        self.nginx = Some(self.here.spawn_logged(nginx, |_| {}));
        eventually("nginx listens", || TcpStream::connect(&front).ok());
    }

    pub(super) fn url(&self, path: &str) -> String {
        let host = if self.nginx.is_some() { 3 } else { 2 };
        format!("http://{}{path}", self.address(host))
    }

    /// Starts the receiver unless it is running.
    pub(super) fn supervise(&mut self) {
        let receiver = self.receiver.as_mut();
        if receiver.is_some_and(|it| it.child.try_wait().unwrap().is_none()) {
            return;
        }

        let mut command = self.command();
        command.args(["--listen", &self.address(2)]);
        command.env("HOURHAND_WEBHOOK_SECRET", SECRETS[0].1);
        command.current_dir(self.here.dir.path());
        let receiver = self.here.spawn_logged(command, |_| {});
        receiver.logs("receiving jobs at");
        self.receiver = Some(receiver);
    }

    /// Sends SIGTERM, and waits until the port is free.
    pub(super) fn stop(&mut self) {
        self.supervise();
        let receiver = self.receiver.take().unwrap();
        receiver.signal(libc::SIGTERM);
        eventually("the port is free", || {
            TcpStream::connect(self.address(2)).err()
        });
        self.stopping.push(receiver);
    }

    /// How often a job's function has started, by the application's own count.
    pub(super) fn runs(&self, id: &str) -> usize {
        let runs = fs::read_to_string(self.file("runs")).unwrap_or_default();
        runs.lines().filter(|line| *line == id).count()
    }

    pub(super) fn let_slow_function_end(&self) {
        fs::write(self.file("slow-may-end"), "").unwrap();
    }

    fn command(&self) -> Command {
        let root = repository();
        let mut command;
        match self.language {
            Language::Python => {
                let paths = [root.join("sdk/python"), root.join("tests/clients")];
                command = Command::new("python3");
                command.args(["-B", "-m", "hourhand.receiver", "application:receiver"]);
                command.env("PYTHONPATH", std::env::join_paths(paths).unwrap());
            }
            Language::Rust => command = rust_application("outcomes"),
            Language::JavaScript => {
                command = Command::new("node");
                command.arg(root.join("sdk/js/src/receiver/cli.js"));
                command.arg(root.join("tests/clients/application.mjs"));
            }
        }
        command
    }

    fn address(&self, host: u8) -> String {
        let port = self.reserved.local_addr().unwrap().port();
        format!("127.0.0.{host}:{port}")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.here.dir.path().join(name)
    }
}
