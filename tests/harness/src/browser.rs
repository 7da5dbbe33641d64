//! A headless Chromium with a profile of its own, driven by `chromedriver` over plain HTTP (the WebDriver protocol).

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::api::ApiClient;
use super::not_tried::not_tried;
use super::waiting::eventually;

const DRIVER_LOG: &str = "driver.log";
/// The JSON key of an element reference in the WebDriver protocol.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
/// The Enter key.
pub const ENTER: &str = "\u{e007}";

/// Finds the visible button, link or label with this name.
const BY_LABEL: &str = "
    const name = (part) => (part.getAttribute('aria-label') || part.innerText).trim().replace(/\\s+/g, ' ');
    const parts = Array.from(document.querySelectorAll('button, a, summary, label'));
    return parts.find((part) => part.checkVisibility({ visibilityProperty: true }) && name(part) === arguments[0]) || null;";

/// Sends the next form a second time, just before the browser does, and with the line ends that a browser sends.
const SEND_TWICE: &str = r"
    document.addEventListener('submit', ({ target: form, submitter }) => {
        const fields = Array.from(new FormData(form, submitter), ([name, value]) => [name, value.replace(/\r?\n/g, '\r\n')]);
        const body = new URLSearchParams(fields);
        if (body.has('form')) fetch(form.getAttribute('action'), { method: 'POST', body, redirect: 'manual', keepalive: true });
    }, { once: true });";

/// A browser with one page. It ends when it is dropped.
pub struct HeadlessBrowser {
    process: Child,
    driver: ApiClient,
    session: String,
    runner_address: String,
    dir: TempDir,
}

impl HeadlessBrowser {
    /// Starts a browser that is signed in to this runner. Reports the test as not tried and returns `None` if no driver is installed.
    pub fn start(runner: &ApiClient) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a directory for the browser");
        let Ok(process) = spawn_driver(dir.path()) else {
            not_tried("chromedriver is missing (on Debian, `make setup` installs it)");
            return None;
        };

        let driver = ApiClient {
            address: String::new(),
            token: None,
        };
        let mut browser = Self {
            process,
            driver,
            session: String::new(),
            runner_address: runner.address.clone(),
            dir,
        };

        let port = browser.wait_for_driver_port();
        browser.driver.address = format!("127.0.0.1:{port}");

        let session = browser.call("POST", "/session", &browser.capabilities());
        browser.session = session.expect("a browser")["sessionId"]
            .as_str()
            .expect("a session")
            .to_owned();

        let link = runner.post("/v1/sign-in", "{}").json();
        browser.open(link["path"].as_str().expect("a path"));
        browser.wait_until("the first page", || browser.path() == "/");
        Some(browser)
    }

    fn wait_for_driver_port(&mut self) -> String {
        eventually("the driver is ready", || {
            // The driver chooses a port that is free in IPv6, and exits if another test has that port in IPv4.
            if matches!(self.process.try_wait(), Ok(Some(_))) {
                self.process = spawn_driver(self.dir.path()).expect("the driver starts again");
            }

            let log = fs::read_to_string(self.dir.path().join(DRIVER_LOG)).unwrap_or_default();
            let (_, rest) = log.split_once("successfully on port ")?;
            let (port, _) = rest.split_once('.')?;
            Some(port.to_owned())
        })
    }

    fn capabilities(&self) -> Value {
        let profile = format!(
            "--user-data-dir={}",
            self.dir.path().join("profile").display()
        );
        let mut args = vec![
            "--headless=new",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--no-first-run",
            &profile,
        ];

        // SAFETY: geteuid() has no effects.
        #[allow(unsafe_code, reason = "the standard library doesn't know the user")]
        if unsafe { libc::geteuid() } == 0 {
            // Chromium doesn't start as root with its sandbox.
            args.push("--no-sandbox");
        }

        let capabilities =
            json!({"goog:chromeOptions": {"args": args}, "goog:loggingPrefs": {"browser": "ALL"}});
        json!({"capabilities": {"alwaysMatch": capabilities}})
    }

    /// Sends one request to the driver. Returns its value or its error message.
    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let body = (method == "POST").then(|| body.to_string());
        let response = self.driver.send(
            method,
            path,
            &[("Content-Type", "application/json")],
            body.as_deref(),
        );

        let value = response.json()["value"].take();
        if response.status == 200 {
            Ok(value)
        } else {
            Err(format!("{}: {}", value["error"], value["message"]))
        }
    }

    fn command(&self, path: &str, body: &Value) -> Result<Value, String> {
        self.call("POST", &format!("/session/{}/{path}", self.session), body)
    }

    #[track_caller]
    fn expect_command(&self, path: &str, body: &Value) -> Value {
        self.command(path, body)
            .unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Waits until the condition holds.
    #[track_caller]
    pub fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        eventually(what, || condition().then_some(()));
    }

    /// Opens a page of the runner, and waits until it is loaded.
    #[track_caller]
    pub fn open(&self, path: &str) {
        self.expect_command(
            "url",
            &json!({"url": format!("http://{}{path}", self.runner_address)}),
        );
    }

    /// Path and query of the current page.
    #[track_caller]
    pub fn path(&self) -> String {
        self.try_run("return location.pathname + location.search", &[])
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Runs a script in the page, and returns its result. A promise is awaited.
    #[track_caller]
    pub fn run(&self, script: &str, args: &[Value]) -> Value {
        self.expect_command("execute/sync", &json!({"script": script, "args": args}))
    }

    /// Like [`run`](Self::run), but returns null on an error, for example during a navigation.
    pub fn try_run(&self, script: &str, args: &[Value]) -> Value {
        self.command("execute/sync", &json!({"script": script, "args": args}))
            .unwrap_or_default()
    }

    /// The visible text of the first element that matches the selector. Empty if none matches.
    #[track_caller]
    pub fn text(&self, selector: &str) -> String {
        let script = "return document.querySelector(arguments[0])?.innerText || ''";
        self.try_run(script, &[selector.into()])
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Waits until an element contains this text.
    #[track_caller]
    pub fn shows(&self, selector: &str, text: &str) {
        self.wait_until(&format!("{selector} shows {text:?}"), || {
            self.text(selector).contains(text)
        });
    }

    /// Clicks a button, a link or a label by its name, as soon as it can be clicked.
    #[track_caller]
    pub fn press(&self, label: &str) {
        self.wait_until(&format!("{label:?} can be pressed"), || {
            let found = self.try_run(BY_LABEL, &[label.into()]);
            found[ELEMENT]
                .as_str()
                .is_some_and(|element| self.click_on(element))
        });
    }

    /// Clicks a button that leads to another page, and waits until that page has loaded.
    ///
    /// A form that changes something is sent twice, as by a double click, and the page after it is reloaded.
    #[track_caller]
    pub fn press_and_load(&self, label: &str) {
        self.run(SEND_TWICE, &[]);
        self.load_by(label, || self.press(label));

        let script = "return performance.getEntriesByType('navigation')[0].redirectCount > 0";
        if self.run(script, &[]) == true {
            self.load_by("a reload", || {
                drop(self.call(
                    "POST",
                    &format!("/session/{}/refresh", self.session),
                    &json!({}),
                ))
            });
        }
    }

    /// Runs `navigate`, and waits for a newly loaded page.
    #[track_caller]
    pub fn load_by(&self, cause: &str, navigate: impl FnOnce()) {
        self.run("window.isOld = true", &[]);
        navigate();

        let script = "return !window.isOld && document.readyState === 'complete'";
        self.wait_until(&format!("{cause:?} leads to a page"), || {
            self.try_run(script, &[]) == true
        });
    }

    /// Clicks the element that matches the selector, as soon as it can be clicked.
    #[track_caller]
    pub fn click(&self, selector: &str) {
        self.wait_until(&format!("{selector} can be clicked"), || {
            self.find(selector)
                .is_some_and(|element| self.click_on(&element))
        });
    }

    fn find(&self, selector: &str) -> Option<String> {
        let found = self
            .command(
                "element",
                &json!({"using": "css selector", "value": selector}),
            )
            .ok()?;
        Some(found[ELEMENT].as_str()?.to_owned())
    }

    fn click_on(&self, element: &str) -> bool {
        self.command(&format!("element/{element}/click"), &json!({}))
            .is_ok()
    }

    /// Replaces the text of a field by typing.
    #[track_caller]
    pub fn fill(&self, selector: &str, text: &str) {
        let element = self
            .find(selector)
            .unwrap_or_else(|| panic!("no {selector}"));
        self.expect_command(&format!("element/{element}/clear"), &json!({}));
        self.expect_command(&format!("element/{element}/value"), &json!({"text": text}));
    }

    /// Sends keystrokes to the focused element.
    #[track_caller]
    pub fn keys(&self, keys: &str) {
        let down_and_up = |key: char| {
            ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key.to_string()}))
        };
        let strokes: Vec<Value> = keys.chars().flat_map(down_and_up).collect();
        self.expect_command(
            "actions",
            &json!({"actions": [{"type": "key", "id": "keys", "actions": strokes}]}),
        );
    }

    /// Sends a command of the DevTools protocol.
    #[track_caller]
    pub fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.expect_command(
            "goog/cdp/execute",
            &json!({"cmd": command, "params": parameters}),
        )
    }

    /// Sets the width of the page, and whether the viewer prefers dark pages.
    #[track_caller]
    pub fn emulate_screen(&self, width: u32, scheme: &str) {
        let size = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &size);

        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &scheme);
    }

    /// The console errors since the last call, including violations of the Content-Security-Policy.
    #[track_caller]
    pub fn errors(&self) -> Vec<String> {
        let log = self.expect_command("se/log", &json!({"type": "browser"}));
        let entries = log
            .as_array()
            .expect("entries")
            .iter()
            .filter(|entry| entry["level"] == "SEVERE");
        entries
            .map(|entry| entry["message"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    /// Waits for a download, deletes the file, and returns its content.
    #[track_caller]
    pub fn download(&self, name: &str) -> Vec<u8> {
        let path = self.dir.path().join("Downloads").join(name);
        // The browser reserves the name with an empty file.
        let bytes = eventually(&format!("{name} is saved"), || {
            fs::read(&path).ok().filter(|bytes| !bytes.is_empty())
        });
        fs::remove_file(path).expect("remove the file");
        bytes
    }
}

impl Drop for HeadlessBrowser {
    #[allow(clippy::print_stderr, reason = "a failed test's evidence")]
    fn drop(&mut self) {
        if !self.session.is_empty() {
            if std::thread::panicking() {
                let script = "return location.href + '\\n' + document.body.innerText";
                eprintln!(
                    "--- the page ---\n{}",
                    self.try_run(script, &[]).as_str().unwrap_or_default()
                );
            }
            let _ = self.call(
                "DELETE",
                &format!("/session/{}", self.session),
                &Value::Null,
            );
        }

        // The browser ends with its driver.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn spawn_driver(home: &Path) -> std::io::Result<Child> {
    Command::new("chromedriver")
        .arg("--port=0")
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("HOME", home)
        .env("TMPDIR", home)
        .stdin(Stdio::null())
        .stdout(File::create(home.join(DRIVER_LOG)).expect("a log file"))
        .stderr(Stdio::null())
        .spawn()
}

/// The script of axe-core, which is installed on the first call.
pub fn axe() -> String {
    let path = super::inputs::languages::npm_package("axe-core", "4.11.0");
    fs::read_to_string(path.join("axe.min.js")).expect("read axe-core")
}
