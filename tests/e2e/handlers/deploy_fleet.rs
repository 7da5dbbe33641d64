//! `hourhand deploy` against three runners with their own disks, while jobs run: whatever goes wrong, a runner serves a whole
//! set.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use hourhand_core::job::NewJob;
use hourhand_handlers::sha256_of;
use serde_json::json;
use wasm_encoder::{CustomSection, Section};

use hourhand_harness::api::{ApiClient, api_of};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::output::text;
use hourhand_harness::servers::proxy::{Proxy, RequestAction};
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests::{self as guests, Guest};

const KINDS: [&str; 2] = ["large", "small"];

on_both_stores! {
    interrupted_deploys_never_expose_a_partial_set_to_jobs
}

/// A module that compiles fast, as a version of its own, with so many bytes more.
pub(super) fn module(guest: &Guest, mark: &str, padding: usize) -> Vec<u8> {
    let mut bytes = guest.build();
    // A period that divides no size of a piece, so that pieces in the wrong place show.
    let mut data = Vec::from_iter(0..=250).repeat(padding / 251);
    data.extend(mark.as_bytes());
    CustomSection {
        name: "mark".into(),
        data: data.into(),
    }
    .append_to(&mut bytes);
    bytes
}

/// A module that only the compiler or the linker rejects.
pub(super) fn unloadable() -> Vec<u8> {
    module(&guests::echo().import("env", "nowhere", &[], &[]), "", 0)
}

/// Makes a directory with these files alone.
pub(super) fn write_set(here: &Hourhand, dir: &str, files: &[(&str, &[u8])]) {
    let dir = here.dir.path().join(dir);
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir(&dir).expect("a directory");
    for (name, bytes) in files {
        fs::write(dir.join(name), bytes).expect("a file");
    }
}

/// Starts a runner that takes its handlers from the store, and has a cache of its own.
pub(super) fn store_runner(here: &Hourhand, name: &str) -> (Runner, ApiClient) {
    let flags =
        "run --handlers-from store --cache-dir cache --concurrency 1 --http 127.0.0.1:0 --name";
    let runner = here.spawn_logged(
        here.command(&Vec::from_iter(flags.split(' ').chain([name]))),
        |_| (),
    );
    let api = api_of(&runner, here);
    (runner, api)
}

/// `hourhand deploy` over HTTP, on a machine that can't reach the store.
pub(super) fn over_http(here: &Hourhand, api: &ApiClient, args: &[&str]) -> Command {
    let mut command = here.command(
        &[
            &["deploy"],
            args,
            &["--url", &format!("http://{}", api.address)],
        ]
        .concat(),
    );
    command
        .env_remove("HOURHAND_STORE")
        .envs(api.token.as_ref().map(|token| ("HOURHAND_TOKEN", token)));
    command
}

/// A proxy before an API, and the API behind it.
pub(super) fn behind_proxy(api: &ApiClient) -> (ProxyGroup, ApiClient) {
    let links = ProxyGroup::to(
        api.address
            .rsplit(':')
            .next()
            .and_then(|port| port.parse().ok())
            .expect("a port"),
        1,
    );
    let address = format!("127.0.0.1:{}", links.proxy(0).port());
    (
        links,
        ApiClient {
            address,
            ..api.clone()
        },
    )
}

/// Starts a deploy, and returns when the proxy holds back the third part of its upload.
pub(super) fn held_upload(here: &Hourhand, proxy: &Proxy, command: Command) -> Runner {
    let mut parts = 0;
    proxy.filter_requests(move |piece| {
        let is_part =
            piece.starts_with(b"POST") && text(&piece[..piece.len().min(60)]).contains("/parts");
        parts += usize::from(is_part);
        if is_part && parts == 3 {
            RequestAction::Hold
        } else {
            RequestAction::Forward
        }
    });
    let deploy = here.spawn_logged(command, |_| ());
    eventually("the upload is held back", || proxy.holds().then_some(()));
    deploy
}

#[track_caller]
pub(super) fn prints(process: &Runner, words: &str) {
    eventually(words, || process.log().contains(words).then_some(()));
}

/// Waits for the end of a process with this exit code, and checks that it has printed each of these texts.
#[track_caller]
pub(super) fn ends(mut process: Runner, code: i32, words: &[&str]) -> String {
    let (status, printed) = (process.wait(), process.log());
    let has_all = words.iter().all(|words| printed.contains(words));
    assert!(
        status.code() == Some(code) && has_all,
        "expected {code} and {words:?}, got {status}:\n{printed}"
    );
    printed
}

fn interrupted_deploys_never_expose_a_partial_set_to_jobs(on: StoreKind) {
    let store = on.start();
    let ci = Hourhand::patient(&store.url(), &[]);
    let machines = ["a", "b", "c"].map(|name| (name, Hourhand::patient(&store.url(), &[])));
    for (_, here) in &machines[..2] {
        here.settings("[secrets]\nkey = { env = 'PATH' }\n");
    }
    let runners = machines
        .each_ref()
        .map(|(name, here)| store_runner(here, name));
    let local = &runners[0].1;
    let api = local.with_token(&ci, "ci", &["--role", "deploy"]);
    let (links, proxied) = behind_proxy(&api);
    let proxy = links.proxy(0);

    // Each set is a directory, in which both modules differ from those of all other sets.
    let mut set_of: BTreeMap<String, &str> = BTreeMap::new();
    let large = small_or_full(800_000, 19_000_000);
    for (set, padding) in [
        ("first", 0),
        ("cut", large),
        ("won", large),
        ("lost", 0),
        ("broken", 0),
        ("secret", 0),
    ] {
        let modules = [
            module(&guests::echo(), set, padding),
            module(&guests::echo(), &format!("{set}!"), 0),
        ];
        write_set(
            &ci,
            set,
            &[("large.wasm", &modules[0]), ("small.wasm", &modules[1])],
        );
        set_of.extend(modules.map(|module| (sha256_of(&module)[..12].to_owned(), set)));
    }
    fs::write(ci.dir.path().join("broken/third.wasm"), unloadable()).expect("a file");
    fs::write(
        ci.dir.path().join("secret/large.toml"),
        "[allow]\nsecrets = ['key']\n",
    )
    .expect("a file");
    let start = |command: Command| ci.spawn_logged(command, |_| ());
    let direct = |args: &[&str]| start(ci.command(&[&["deploy"], args].concat()));
    let pending = || api.get("/v1/releases").json()["pending"]["id"].as_u64();
    let serves = |set: &str, check: &str| {
        for kind in KINDS {
            let id = format!("{check}-{kind}");
            ci.ok(&["enqueue", kind, "--id", &id]);
            let job = ci.job_in(&id, "completed");
            assert_eq!(
                set_of[job["handler"].as_str().expect("a hash")],
                set,
                "{job}"
            );
        }
    };
    assert_eq!(
        ci.json(&["deploy", "first"])["runners"],
        json!(["a", "b", "c"])
    );

    let (stop, stopped) = channel::<()>();
    let opened = store.open();
    let load = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let jobs = KINDS.map(|kind| NewJob::new(kind.parse().expect("a name")));
        while stopped.recv_timeout(Duration::from_millis(small_or_full(200, 25)))
            == Err(RecvTimeoutError::Timeout)
        {
            runtime
                .block_on(opened.enqueue(&jobs))
                .expect("the store takes jobs");
        }
    });

    let enqueue = local.with_token(&ci, "shop", &["--role", "enqueue"]);
    ends(
        start(over_http(&ci, &enqueue, &["lost"])),
        2,
        &["403", "it needs the role deploy"],
    );

    // An upload is cut by SIGTERM, which frees the slot, and by SIGKILL, which can't.
    let cut = held_upload(&ci, proxy, over_http(&ci, &proxied, &["cut"]));
    cut.signal(libc::SIGTERM);
    proxy.hold(false, false);
    ends(cut, 1, &["uploading ", "interrupted", "no switch was made"]);
    assert_eq!(pending(), None);
    held_upload(&ci, proxy, over_http(&ci, &proxied, &["cut"])).kill();
    proxy.reset_all();
    proxy.hold(false, false);
    let broken = direct(&["broken"]);
    prints(&broken, "waiting for the deploy by http:ci");
    // At full size, the lease ends by itself.
    if let Some(id) = pending().filter(|_| small_or_full(true, false)) {
        assert_eq!(
            api.send("DELETE", &format!("/v1/deploys/{id}"), &[], None)
                .status,
            200
        );
    }

    // No runner loads the first of these two sets, and only one runner lacks the secret of the second.
    ends(
        broken,
        1,
        &[
            "cannot load the release: third.wasm: ",
            "nowhere",
            "no switch was made",
        ],
    );
    ends(
        direct(&["secret"]),
        1,
        &[
            "runner c cannot load the release: large.wasm: ",
            "no switch was made",
        ],
    );
    serves("first", "after-failures");

    // Of two deploys at once, the one with the slot wins, although its connection breaks.
    let won = held_upload(&ci, proxy, over_http(&ci, &proxied, &["won"]));
    let lost = direct(&["lost"]);
    prints(&lost, "waiting for the deploy by http:ci");
    proxy.reset_all();
    proxy.hold(false, false);
    ends(lost, 4, &["error: the deploy by http:ci "]);
    ends(
        won,
        0,
        &["changed: large, small", "release 2 serves on 3 runners"],
    );
    serves("won", "after-two");

    drop(stop);
    load.join().expect("the load");
    let waiting = || ci.all_jobs(&["--state", "scheduled,ready,running"]);
    eventually("all jobs have ended", || waiting().is_empty().then_some(()));
    // Each runner runs one job at a time. With half a set, it would go back from the new set to the old one.
    let mut runs = BTreeMap::<String, Vec<(String, usize)>>::new();
    for job in ci.all_jobs(&[]) {
        let field = |key: &str| job[key].as_str().unwrap_or_default().to_owned();
        assert_eq!(job["state"], "completed", "{job}");
        let set = ["first", "won"]
            .iter()
            .position(|set| *set == set_of[&field("handler")]);
        let set = set.unwrap_or_else(|| panic!("a set that was never switched to has run {job}"));
        runs.entry(field("runner"))
            .or_default()
            .push((field("started_at"), set));
    }
    for (runner, mut runs) in runs {
        runs.sort();
        assert!(runs.is_sorted_by_key(|(_, set)| *set), "{runner}: {runs:?}");
    }
}
