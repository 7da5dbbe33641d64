//! The runner in a container. No test runs Kubernetes: they lay out the volumes of examples/kubernetes as a kubelet does.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use hourhand_harness::api::{ApiClient, api_of_unready};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::not_tried::not_tried;
use hourhand_harness::test_store::{SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_pod_of_the_manifests_serves_a_release_and_keeps_its_cache_and_token_over_a_new_mount
}

/// A user without a name or a home, as OpenShift gives one, and the pod's `fsGroup`.
const USER: u32 = 1_000_650_000;

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{command:?}: {said}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    said
}

fn text(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("expected a text in the manifests, got {value}"))
}

fn list(value: &Value) -> &[Value] {
    value
        .as_array()
        .unwrap_or_else(|| panic!("expected a list in the manifests, got {value}"))
}

/// The pod of the Deployment, with its volumes below a directory.
struct Pod<'a> {
    here: &'a Hourhand,
    /// The manifests by their kinds.
    all: Value,
    root: PathBuf,
    /// Only root can be another user.
    user: Option<u32>,
    store: String,
}

impl<'a> Pod<'a> {
    fn new(here: &'a Hourhand, store: &str) -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/test/kubernetes.sh");
        let all = serde_json::from_str(&output(Command::new(script).arg("--json"))).expect("JSON");
        fs::set_permissions(here.dir.path(), Permissions::from_mode(0o755)).expect("a mode");
        let user = here
            .command(&["--version"])
            .uid(USER)
            .gid(USER)
            .output()
            .is_ok()
            .then_some(USER);
        if user.is_none() {
            not_tried("a pod of another user: the test runs it as its own");
        }
        let mut pod = Self {
            here,
            all,
            root: here.dir.path().join("pod"),
            user,
            store: String::new(),
        };
        pod.store = pod.moved(store);
        list(&pod.container()["volumeMounts"])
            .iter()
            .for_each(|mount| pod.make_volume(mount));
        pod
    }

    fn spec(&self) -> &Value {
        &self.all["Deployment"]["spec"]["template"]["spec"]
    }

    fn container(&self) -> &Value {
        &self.spec()["containers"][0]
    }

    /// A text of the container, with its paths below the root. The test's own paths are in /tmp, which stays.
    fn moved(&self, original: &str) -> String {
        let paths = list(&self.container()["volumeMounts"])
            .iter()
            .map(|mount| text(&mount["mountPath"]));
        let moved =
            |all: String, path: &str| all.replace(path, &format!("{}{path}", self.root.display()));
        paths
            .filter(|path| *path != "/tmp")
            .fold(original.to_owned(), moved)
    }

    fn path_of(&self, mount: &Value) -> PathBuf {
        self.root.join(&text(&mount["mountPath"])[1..])
    }

    /// An empty directory for all users, or the files of a ConfigMap or a Secret behind two links each.
    fn make_volume(&self, mount: &Value) {
        let volume = list(&self.spec()["volumes"])
            .iter()
            .find(|volume| volume["name"] == mount["name"]);
        let (volume, dir) = (
            volume.expect("a volume for each mount"),
            self.path_of(mount),
        );
        fs::create_dir_all(&dir).expect("a directory");
        let (files, mode) = match (&volume["configMap"], &volume["secret"]) {
            (Value::Null, Value::Null) => {
                return fs::set_permissions(&dir, Permissions::from_mode(0o777)).expect("a mode");
            }
            (source, Value::Null) => (
                &self.named("ConfigMap", &source["name"])["data"],
                &source["defaultMode"],
            ),
            (_, source) => (
                &self.named("Secret", &source["secretName"])["stringData"],
                &source["defaultMode"],
            ),
        };
        fs::create_dir(dir.join("..2026_01_01")).expect("a directory");
        symlink("..2026_01_01", dir.join("..data")).expect("a link");
        for (name, content) in files.as_object().expect("files") {
            let file = dir.join("..data").join(name);
            let content = match name.as_str() {
                "store" => self.store.clone(),
                _ => self.moved(text(content)),
            };
            fs::write(&file, content).expect("a file");
            let mode = Permissions::from_mode(mode.as_u64().unwrap_or(0o644) as u32);
            fs::set_permissions(&file, mode).expect("a mode");
            symlink(format!("..data/{name}"), dir.join(name)).expect("a link");
        }
    }

    fn named(&self, kind: &str, name: &Value) -> &Value {
        assert_eq!(
            &self.all[kind]["metadata"]["name"], name,
            "the name of the {kind}"
        );
        &self.all[kind]
    }

    /// What `fsGroup` does at each mount: the group gets every file, and directories pass it on.
    fn mount(&self) {
        for mount in list(&self.container()["volumeMounts"]) {
            let dir = self.path_of(mount);
            if let Some(group) = self.user {
                output(
                    Command::new("chgrp")
                        .args(["-R", &group.to_string()])
                        .arg(&dir),
                );
            }
            let rights = if mount["readOnly"] == true {
                "ug+rX"
            } else {
                "ug+rwX"
            };
            output(Command::new("chmod").args(["-R", rights]).arg(&dir));
            output(
                Command::new("find")
                    .arg(&dir)
                    .args("-type d -exec chmod g+s {} +".split(' ')),
            );
        }
    }

    /// Puts a command into the container. Only the address differs from the manifests.
    fn enter<'c>(&self, command: &'c mut Command, address: &str) -> &'c mut Command {
        command
            .env_clear()
            .env("HOME", "/")
            .env("TMPDIR", self.root.join("tmp"))
            .env("HOURHAND_HTTP", address);
        for variable in list(&self.container()["env"]) {
            let value = match variable["valueFrom"]["resourceFieldRef"]["resource"].as_str() {
                Some("requests.cpu") => {
                    text(&self.container()["resources"]["requests"]["cpu"]).to_owned()
                }
                _ => self.moved(text(&variable["value"])),
            };
            command.env(text(&variable["name"]), value);
        }
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        command
    }

    /// Mounts the volumes, and starts the container.
    fn launch(&self) -> (Runner, ApiClient) {
        self.mount();
        let args: Vec<&str> = list(&self.container()["args"]).iter().map(text).collect();
        let runner = self.here.spawn_logged(self.here.command(&args), |command| {
            _ = self.enter(command, "127.0.0.1:0")
        });
        let open = eventually("the API is open", || {
            logged(&runner, "the HTTP API is open")
        });
        let api = ApiClient {
            address: text(&open["address"]).to_owned(),
            token: None,
        };
        (runner, api)
    }

    /// The same, and waits for the startup probe.
    fn start(&self) -> (Runner, ApiClient) {
        let (runner, api) = self.launch();
        eventually("the startup probe", || {
            (self.probe(&api, "startupProbe") == 200).then_some(())
        });
        (runner, api)
    }

    /// A kubelet calls the pod by its address, without a token.
    fn probe(&self, api: &ApiClient, probe: &str) -> u16 {
        let get = &self.container()[probe]["httpGet"];
        assert_eq!(get["port"], self.container()["ports"][0]["name"]);
        api.send(
            "GET",
            text(&get["path"]),
            &[("Host", "10.244.1.7:7676")],
            None,
        )
        .status
    }

    /// `kubectl exec`.
    fn exec(&self, api: &ApiClient, args: &[&str]) -> Command {
        let mut command = self.here.command(args);
        self.enter(&mut command, &api.address);
        command
    }

    /// The doctor's findings about the two directories.
    fn refused(&self, api: &ApiClient, private_volumes: &str) -> Vec<Value> {
        let said = output(
            self.exec(api, &["doctor", "--json"])
                .env("HOURHAND_PRIVATE_VOLUMES", private_volumes),
        );
        let found: Value = serde_json::from_str(&said).expect("JSON");
        list(&found["items"])
            .iter()
            .filter(|item| text(&item["check"]).ends_with("-dir"))
            .cloned()
            .collect()
    }
}

/// The first line of a JSON log with this message.
fn logged(runner: &Runner, message: &str) -> Option<Value> {
    serde_json::from_str(runner.log().lines().find(|line| line.contains(message))?).ok()
}

/// What the manifests must agree on among themselves.
fn assert_consistent(pod: &Pod<'_>) {
    let settings: toml::Table = text(&pod.all["ConfigMap"]["data"]["hourhand.toml"])
        .parse()
        .expect("TOML");
    let (port, service) = (&pod.container()["ports"][0], &pod.all["Service"]["spec"]);
    assert_eq!(
        settings["http"].as_str(),
        Some(&*format!("0.0.0.0:{}", port["containerPort"]))
    );
    assert_eq!(
        settings["http_plain"].as_str(),
        Some("on"),
        "or the runner refuses that address"
    );
    assert_eq!(service["ports"][0]["targetPort"], port["name"]);
    assert_eq!(
        service["selector"],
        pod.all["Deployment"]["spec"]["template"]["metadata"]["labels"]
    );
    pod.named(
        "Deployment",
        &pod.all["HorizontalPodAutoscaler"]["spec"]["scaleTargetRef"]["name"],
    );
    let grace =
        hourhand_util::units::parse_duration_ms(settings["grace"].as_str().expect("a text"))
            .expect("a duration");
    let pause = pod.container()["lifecycle"]["preStop"]["sleep"]["seconds"]
        .as_u64()
        .expect("seconds");
    assert!(
        pod.spec()["terminationGracePeriodSeconds"].as_u64() >= Some(pause + grace / 1_000 + 15)
    );
}

fn a_pod_of_the_manifests_serves_a_release_and_keeps_its_cache_and_token_over_a_new_mount(
    on: StoreKind,
) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let is_file = store.url().starts_with("sqlite:");
    let pod = Pod::new(
        &here,
        &if is_file {
            "sqlite:///var/lib/hourhand/hourhand.db".to_owned()
        } else {
            store.url()
        },
    );
    assert_consistent(&pod);

    let (mut first, api) = pod.start();
    let token = output(&mut pod.exec(&api, &["token", "add", "ci", "--role", "deploy"]));
    let url = format!("http://{}", api.address);
    output(
        here.command(&["deploy", "handlers", "--url", &url])
            .env("HOURHAND_TOKEN", token.trim()),
    );
    output(&mut pod.exec(&api, &["enqueue", "echo", "1", "--wait"]));
    assert_eq!(first.stop().code(), Some(0));

    let (second, api) = pod.start();
    output(&mut pod.exec(&api, &["enqueue", "echo", "2", "--wait"]));
    assert_eq!(
        [
            pod.probe(&api, "readinessProbe"),
            pod.probe(&api, "livenessProbe")
        ],
        [200; 2]
    );
    let handlers: Value =
        serde_json::from_str(&output(&mut pod.exec(&api, &["api", "/v1/handlers"]))).expect("JSON");
    assert_eq!(handlers["items"][0]["from_cache"], true, "{handlers:#}");
    for log in [first.log(), second.log()] {
        assert!(
            !log.contains("Permission denied") && !log.contains("private_volumes"),
            "{log}"
        );
    }
    let service = [(
        "Host",
        &*format!("{}:7676", text(&pod.all["Service"]["metadata"]["name"])),
    )];
    assert_eq!(
        api.send("GET", "/v1/queues", &service, None).status,
        401,
        "its name is known"
    );
    let metric =
        &pod.all["HorizontalPodAutoscaler"]["spec"]["metrics"][0]["external"]["metric"]["name"];
    eventually("the metric, read with the token in the volume", || {
        output(&mut pod.exec(&api, &["api", "/metrics"]))
            .contains(&format!("\n{}{{", text(metric)))
            .then_some(())
    });

    // Without the setting, both guards hold, and the doctor names the fix.
    assert_eq!(pod.refused(&api, "on"), [Value::Null; 0]);
    let refused = pod.refused(&api, "off");
    assert_eq!(
        refused
            .iter()
            .map(|item| text(&item["check"]))
            .collect::<Vec<_>>(),
        ["cache-dir", "state-dir"]
    );
    assert!(
        refused
            .iter()
            .all(|item| text(&item["fix"]).contains("private_volumes")),
        "{refused:#?}"
    );

    // A new pod that can't serve the release must not replace the old ones.
    let settings = pod.root.join("etc/hourhand/hourhand.toml");
    let key = here.json(&["deploy", "key", "new.key"]);
    let strict = format!(
        "deploy_keys = [{}]\n{}",
        key["public_key"],
        fs::read_to_string(&settings).expect("a file")
    );
    fs::write(&settings, strict).expect("a file");
    let (_third, api) = pod.launch();
    eventually("it says why it is not ready", || {
        let answer = pod
            .exec(&api, &["api", "/readyz"])
            .output()
            .expect("it runs")
            .stdout;
        String::from_utf8_lossy(&answer)
            .contains("the current release does not load")
            .then_some(())
    });
    assert_eq!(
        [
            pod.probe(&api, "startupProbe"),
            pod.probe(&api, "livenessProbe")
        ],
        [503, 200]
    );
}

/// The files of the cgroup are the test's own, in a mount namespace. One of them is a pipe, which holds the compiler back.
#[test]
fn it_is_not_ready_while_it_compiles_or_the_memory_limit_leaves_no_room_for_that() {
    const CONTAINER: [&str; 6] = [
        "--user",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        r#"mount --bind cgroup /sys/fs/cgroup && exec "$0" "$@""#,
    ];
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let cgroup = here.dir.path().join("cgroup");
    fs::create_dir(&cgroup).expect("a directory");
    let contained = || {
        let mut command = Command::new("unshare");
        command
            .args(CONTAINER)
            .current_dir(here.dir.path())
            .stdin(Stdio::null());
        command
    };
    if !contained()
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return not_tried("a memory limit: no mount namespace can be made");
    }
    fs::write(cgroup.join("memory.max"), format!("{}\n", 256 << 20)).expect("a file");
    output(Command::new("mkfifo").arg(cgroup.join("memory.stat")));
    let inner = here.command(&["run", "--http", "127.0.0.1:0", "--cache-dir", "off"]);
    let mut command = contained();
    command.arg(inner.get_program()).args(inner.get_args());
    command.envs(
        inner
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    let runner = here.spawn_logged(command, |_| ());
    let api = api_of_unready(&runner, &here);
    let answers = |status, reason: &str| {
        let is_it = || {
            Some(api.get("/readyz")).filter(|it| it.status == status && it.text.contains(reason))
        };
        eventually(reason, is_it);
        assert_eq!(api.get("/healthz").status, 200);
    };
    answers(503, "the runner is loading its handlers");
    assert!(!runner.log().contains("the runner serves"));

    let (pipe, uses) = (
        cgroup.join("memory.stat"),
        format!("anon {}\nfile 99999999\n", 230 << 20),
    );
    // A write to a pipe waits for a reader.
    std::thread::spawn(move || fs::write(pipe, uses));
    answers(503, "the handler echo does not load");
    let why = "stopped just below the memory limit of 256 MiB: raise the limit";
    eventually(why, || runner.log().contains(why).then_some(()));

    // The retry may wait at the pipe already.
    fs::rename(cgroup.join("memory.stat"), cgroup.join("pipe")).expect("a new name");
    drop(
        fs::File::options()
            .read(true)
            .write(true)
            .open(cgroup.join("pipe")),
    );
    answers(200, "true");
    here.ok(&["enqueue", "echo", "1", "--wait"]);
}
