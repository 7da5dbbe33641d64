//! Settings from all layers, and the messages about what is wrong with them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;

use hourhand_sqlite::Durability;

use super::*;

fn machine() -> MachineInfo {
    MachineInfo {
        host: "host".to_owned(),
        pid: 7,
        user: "user".to_owned(),
        memory_bytes: 8 << 30,
        cores: 64,
        cache_dir: "/cache/hourhand".into(),
        state_dir: "/state/hourhand".into(),
    }
}

fn layers(
    flags: &[(&'static str, &str)],
    variables: &[(&str, &str)],
    file: &str,
) -> Result<SettingLayers, ValidationErrors> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    if !file.is_empty() {
        let mut out = std::fs::File::create(dir.path().join("hourhand.toml")).expect("a file");
        out.write_all(file.as_bytes()).expect("written");
    }

    let flags = flags
        .iter()
        .map(|(key, value)| (*key, (*value).to_owned()))
        .collect::<BTreeMap<_, _>>();
    let variables = variables
        .iter()
        .map(|(key, value)| (OsString::from(key), OsString::from(value)));
    SettingLayers::new(flags, variables.collect::<Vec<_>>())?.with_file(None, dir.path())
}

fn resolve_runner(
    flags: &[(&'static str, &str)],
    variables: &[(&str, &str)],
    file: &str,
) -> Result<RunnerSettings, ValidationErrors> {
    RunnerSettings::resolve(&layers(flags, variables, file)?, &machine())
}

#[test]
fn without_any_setting_everything_has_its_default() {
    let settings = resolve_runner(&[], &[], "").expect("valid");
    assert_eq!(settings.store.url.expose(), "sqlite://hourhand.db");
    assert_eq!(settings.store.durability, Durability::Full);
    assert_eq!(settings.store.namespace.as_str(), "hourhand");
    assert_eq!(settings.handlers, PathBuf::from("handlers"));
    assert_eq!(settings.name, "host:7");
    assert_eq!(settings.concurrency, 128);
    assert_eq!(settings.lease, Duration::from_secs(5));
    assert_eq!(settings.grace, Duration::from_secs(35));
    assert_eq!(settings.kinds, None);
    assert_eq!(settings.retention, RetentionSettings::default());
    assert_eq!(
        settings.store.id_memory,
        hourhand_store::IdRetention::default()
    );
    assert_eq!(settings.memory_bytes_total, 4 << 30);
    assert_eq!(settings.cores, 64);
    assert_eq!(settings.cache_dir, Some("/cache/hourhand".into()));
    assert_eq!(settings.state_dir, PathBuf::from("/state/hourhand"));
}

#[test]
fn a_flag_beats_a_variable_beats_the_file() {
    let url = |flags, variables, file| {
        resolve_runner(flags, variables, file)
            .expect("valid")
            .store
            .url
            .to_string()
    };
    let file = "store = 'redis://file'";
    let both = [
        ("HOURHAND_STORE", "redis://variable"),
        ("REDIS_URL", "redis://shared"),
    ];

    assert_eq!(
        url(&[("store", "redis://flag")], &both, file),
        "redis://flag"
    );
    assert_eq!(url(&[], &both, file), "redis://variable");
    assert_eq!(url(&[], &both[1..], file), "redis://file");
    assert_eq!(
        url(&[], &[("HOURHAND_STORE", "")], file),
        "redis://file",
        "empty is unset"
    );
}

#[test]
fn redis_url_is_refused_until_the_user_names_a_store() {
    let cache = ("REDIS_URL", "redis://:S3cr3t@cache");
    let packaged = ("HOURHAND_DEFAULT_STORE", "sqlite:///lib/h.db");

    for (variables, advice) in [
        (&[cache][..], "\"sqlite://hourhand.db\""),
        (&[cache, packaged], "\"sqlite:///lib/h.db\""),
    ] {
        let problems = resolve_runner(&[], variables, "").expect_err("unclear");
        let text = problems.to_string();
        assert!(text.starts_with("REDIS_URL is set"), "{text}");
        assert!(text.contains(advice) && !text.contains("S3cr3t"), "{text}");
    }
}

#[test]
fn a_misspelled_variable_for_the_store_is_refused() {
    let file = "store = 'redis://development'";
    for (ending, meant) in [
        ("STORE_URL", "STORE"),
        ("STROE", "STORE"),
        ("store", "STORE"),
        ("STORAGE", "STORE"),
        ("REDIS_URL", "STORE"),
        ("NAME_SPACE", "NAMESPACE"),
    ] {
        let name = format!("HOURHAND_{ending}");
        let misspelled = (name.as_str(), "redis://production");
        let problems = resolve_runner(&[], &[misspelled], file).expect_err(ending);
        let expected = format!("{name} is not a setting: expected HOURHAND_{meant}.");
        assert!(problems.to_string().starts_with(&expected), "{problems}");

        let right = [("HOURHAND_STORE", "redis://h"), ("HOURHAND_NAMESPACE", "n")];
        assert!(resolve_runner(&[], &[misspelled, right[0], right[1]], file).is_ok());
    }

    // Users' own variables, and those that Kubernetes derives from the names of services.
    for ending in [
        "DATABASE_URL",
        "STAGE",
        "APP_STORE_KEY",
        "REDIS_PORT",
        "DEV_STORE",
        "URL",
    ] {
        let name = format!("HOURHAND_{ending}");
        assert!(resolve_runner(&[], &[(&name, "x")], file).is_ok(), "{name}");
    }
}

#[test]
fn the_defaults_of_a_package_come_last() {
    let packaged = [
        ("HOURHAND_DEFAULT_STORE", "sqlite:///lib/h.db"),
        ("HOURHAND_DEFAULT_HANDLERS", "/lib/handlers"),
        ("HOURHAND_DEFAULT_STATE_DIR", "/lib"),
        ("HOURHAND_DEFAULT_CACHE_DIR", "/lib/cache"),
    ];
    let settings = resolve_runner(&[], &packaged, "").expect("valid");
    assert_eq!(settings.store.url.to_string(), "sqlite:///lib/h.db");
    assert_eq!(
        (settings.handlers, settings.state_dir),
        ("/lib/handlers".into(), "/lib".into())
    );
    assert_eq!(settings.cache_dir, Some("/lib/cache".into()));

    let file = "store = 'redis://h'\nhandlers = '/h'\nstate_dir = '/s'\ncache_dir = 'off'\n";
    let settings = resolve_runner(&[], &packaged, file).expect("valid");
    assert_eq!(settings.store.url.to_string(), "redis://h");
    assert_eq!(
        (settings.handlers, settings.state_dir, settings.cache_dir),
        ("/h".into(), "/s".into(), None)
    );
}

#[test]
fn a_stray_line_end_or_space_is_no_part_of_a_value() {
    for stray in ["\r", "\n", "\r\n", " ", "\t ", "\u{a0}"] {
        let variables = [
            ("HOURHAND_STORE", "sqlite://x.db"),
            ("HOURHAND_SPOOL_DIR", "/spool"),
            ("HOURHAND_SPOOL", "ON"),
        ]
        .map(|(key, value)| (key, format!("{value}{stray}")));
        let variables = variables
            .each_ref()
            .map(|(key, value)| (*key, value.as_str()));

        let settings =
            resolve_runner(&[("handlers", &format!("/h{stray}"))], &variables, "").expect("valid");
        assert_eq!(
            settings.store.url.file(),
            Some(std::path::Path::new("x.db")),
            "{stray:?}"
        );
        assert_eq!(
            (settings.spool.dir, settings.spool.is_enabled),
            ("/spool".into(), true)
        );
        assert_eq!(settings.handlers, PathBuf::from("/h"));
        assert_eq!(
            resolve_runner(&[], &[("HOURHAND_LEASE", stray)], "")
                .expect("unset")
                .lease,
            Duration::from_secs(5)
        );
    }
}

#[test]
fn keywords_are_case_insensitive() {
    let file = "durability = 'Normal'\nlog = 'INFO'\nlog_format = 'JSON'\nhandlers_events = 'Off'\ndead_age = 'None'\n\
                cache_dir = 'OFF'\n";
    let layers = layers(&[], &[], file).expect("TOML");
    let settings = RunnerSettings::resolve(&layers, &machine()).expect("valid");
    assert_eq!(
        (settings.store.durability, settings.handlers_events),
        (Durability::Normal, false)
    );
    assert_eq!(
        (settings.retention.dead.age_ms, settings.cache_dir),
        (None, None)
    );

    let log = LogSettings::resolve(&layers, "warn", LogFormat::Text).expect("valid");
    assert_eq!((log.filter.as_str(), log.format), ("info", LogFormat::Json));
}

#[test]
fn the_file_sets_what_flags_set() {
    let file = "store = 'redis://h'\nconcurrency = 4\nkinds = ['b', 'a']\nlease = \"2s\"\ncompleted_age = 'none'\n\
                completed_count = 5\ndead_bytes = '1MiB'\nid_memory_age = '0'\ncache_dir = 'off'\nmemory_total = '1GiB'\ncores = 3\n";
    let settings = resolve_runner(&[], &[], file).expect("valid");
    assert_eq!(settings.concurrency, 4);
    assert_eq!(
        settings
            .kinds
            .expect("kinds")
            .iter()
            .map(Name::as_str)
            .collect::<Vec<_>>(),
        ["a", "b"]
    );
    assert_eq!(settings.lease, Duration::from_secs(2));
    assert_eq!(
        settings.retention.finished,
        Retention {
            age_ms: None,
            count: Some(5),
            bytes: Some(64 << 20)
        }
    );
    assert_eq!(settings.retention.dead.bytes, Some(1 << 20));
    assert_eq!(settings.store.id_memory.age_ms, 0);
    assert_eq!(settings.cache_dir, None);
    assert_eq!(settings.memory_bytes_total, 1 << 30);
    assert_eq!(settings.cores, 3);
}

#[test]
fn every_setting_takes_effect_from_a_variable_and_from_the_file() {
    // A key that is parsed and then ignored would change nothing.
    let values = [
        "/x",
        "9s",
        "90MiB",
        "9",
        "off",
        "on",
        "trace",
        "json",
        "normal",
        "x",
        "sqlite://x",
        "http://h",
    ];
    // Only Redis has replicas, and only a webhook is signed.
    let redis = [("HOURHAND_STORE", "redis://h")];
    let webhook = [("HOURHAND_ALERT_WEBHOOK", "http://h")];
    // These work only together. The tests in http.rs cover them.
    let interdependent = ["http_cert", "http_key", "http_plain"];
    let special_values = [
        "store",
        "slack",
        "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=",
    ];

    for setting in settings::all().filter(|setting| !interdependent.contains(&setting.key)) {
        let base = match setting.key {
            "wait_replicas" => &redis[..],
            "alert_secret" | "alert_format" => &webhook,
            "deploy_keys" => &[("HOURHAND_HANDLERS_FROM", "store")],
            "no_proxy" | "proxy_resolves" => &[("HOURHAND_PROXY", "http://h")],
            _ => &[],
        };
        let read = |more: &[(&str, &str)], file: &str| {
            let layers = layers(&[], &[base, more].concat(), file).ok()?;
            let run = RunnerSettings::resolve(&layers, &machine()).ok()?;
            let log = LogSettings::resolve(&layers, "info", LogFormat::Text).ok()?;
            Some((run, log, resolve_private_volumes(&layers).ok()?))
        };

        let defaults = read(&[], "");
        assert!(defaults.is_some());
        let changes = |value: &str| {
            let line = if setting.is_list() {
                format!("['{value}']")
            } else {
                format!("'{value}'")
            };
            let by_variable = read(&[(&*setting.variable(), value)], "");
            assert_eq!(
                by_variable,
                read(&[], &format!("{} = {line}", setting.key)),
                "{} {value}",
                setting.key
            );
            by_variable.is_some() && by_variable != defaults
        };

        assert!(
            values.into_iter().chain(special_values).any(changes),
            "{} is ignored",
            setting.key
        );
    }
}

#[test]
fn a_spool_is_drained_when_it_is_on_or_its_directory_is_set() {
    let spool = |flags: &[(&'static str, &str)], file| {
        resolve_runner(flags, &[], file).expect("valid").spool
    };
    let plain = spool(&[], "");
    assert_eq!(
        (
            plain.is_enabled,
            plain.should_drain,
            plain.jobs_max,
            plain.bytes_max
        ),
        (false, false, 100_000, 256 << 20)
    );
    assert_eq!(plain.dir, PathBuf::from("/state/hourhand/spool"));
    assert_eq!(
        spool(&[("state_dir", "/s")], "").dir,
        PathBuf::from("/s/spool")
    );

    let named = spool(&[("spool_dir", "/x")], "");
    assert_eq!(
        (named.is_enabled, named.should_drain, named.dir),
        (false, true, PathBuf::from("/x"))
    );

    let on = spool(&[], "spool = 'on'");
    assert!(on.is_enabled && on.should_drain);
    let off = spool(&[("spool_dir", "/x")], "spool = 'off'");
    assert!(!off.is_enabled && !off.should_drain, "off is off");
}

#[test]
fn an_invalid_spool_setting_names_its_key() {
    for (file, part) in [
        (
            "spool = 'yes'",
            "hourhand.toml:1: spool: expected on or off, got \"yes\"",
        ),
        ("spool = true", "spool: expected a text in quotes"),
        (
            "spool_dir = ''",
            "spool_dir: expected a directory, got nothing",
        ),
        (
            "spool_jobs = 0",
            "spool_jobs: expected a number of jobs from 1 to 100000000, got \"0\"",
        ),
        (
            "spool_jobs = 'many'",
            "spool_jobs: expected a number of jobs",
        ),
        ("spool_jobs = -1", "spool_jobs: expected a number of jobs"),
        (
            "spool_bytes = '1B'",
            "spool_bytes: expected 1KiB to 1TiB, got \"1B\"",
        ),
        ("spool_bytes = 9", "spool_bytes: expected a size"),
    ] {
        let layers = layers(&[], &[], file).expect("TOML");
        for text in [
            RunnerSettings::resolve(&layers, &machine())
                .expect_err(file)
                .to_string(),
            SpoolSettings::resolve(&layers, &machine())
                .expect_err(file)
                .to_string(),
        ] {
            assert!(text.contains(part), "{part} is missing in:\n{text}");
        }
    }
}

#[test]
fn rereading_the_file_finds_the_changed_keys() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("hourhand.toml");
    let write = |text: &str| std::fs::write(&path, text).expect("written");
    write("lease = '2s'\nspool = 'on'\n");
    let flags = BTreeMap::from([("grace", "3s".to_owned())]);
    let first = SettingLayers::new(flags, [])
        .expect("flags")
        .with_file(None, dir.path())
        .expect("TOML");

    write("lease = '3s'\ngrace = '9s'\n[ceiling]\nmemory = '1MiB'\n");
    let second = first.reread().expect("TOML");
    assert_eq!(
        first.changed_keys(&second),
        ["lease", "spool", "ceiling"],
        "a flag beats the file"
    );
    assert_eq!(second.find("lease").expect("lease").text, "3s");

    write("lease =");
    assert!(first.reread().is_err());
    std::fs::remove_file(&path).expect("gone");
    assert_eq!(
        first.changed_keys(&first.reread().expect("no file")),
        ["lease", "spool"]
    );
}

#[test]
fn all_problems_are_reported_together_with_their_origins() {
    let error = resolve_runner(
        &[("lease", "5")],
        &[("HOURHAND_CONCURRENCY", "0")],
        "namespace = 'a b'\nmemory_total = '1KiB'\nkinds = ['a', 'b c']\n",
    )
    .expect_err("many problems");
    let text = error.to_string();
    for part in [
        "--lease: expected a duration",
        "as in 5s",
        "HOURHAND_CONCURRENCY: expected a number of slots from 1 to 4096, got \"0\"",
        "hourhand.toml:1: namespace: invalid name \"a b\"",
        "hourhand.toml:2: memory_total: expected at least 16MiB",
        "hourhand.toml:3: kinds: invalid name \"b c\"",
    ] {
        assert!(text.contains(part), "{part} is missing in:\n{text}");
    }
    assert_eq!(error.0.len(), 5, "{text}");
}

#[test]
fn unknown_keys_and_bad_values_are_reported_together() {
    let file = "leese = '5s'\nlease = '5'\nkinds = 3\nlog = 'loud'\nconcurrency = 0\n";
    let layers = layers(&[], &[], file).expect("TOML");
    let all = all_problems(&layers, &machine());

    for (line, part) in [
        (1, "unknown key"),
        (2, "lease: "),
        (3, "kinds: "),
        (4, "log: "),
        (5, "concurrency: "),
    ] {
        let found = all
            .0
            .iter()
            .filter(|p| p.starts_with(&format!("hourhand.toml:{line}: {part}")))
            .count();
        assert_eq!(found, 1, "{part}: {all}");
    }
    assert_eq!(all.0.len(), 5, "{all}");
    assert_eq!(
        StoreSettings::resolve(&layers).expect_err("strict").0.len(),
        2,
        "unknown, and a list"
    );
}

#[test]
fn unknown_keys_wrong_types_and_invalid_toml_are_rejected() {
    let cases = [
        (
            "\nleese = '5s'\n",
            "hourhand.toml:2: unknown key \"leese\": expected one of accept_lossy_redis, ",
        ),
        (
            "[run]\nlease = '5s'\n",
            "hourhand.toml:1: unknown key \"run\"",
        ),
        (
            "lease = true\n",
            "hourhand.toml:1: lease: expected a text in quotes or a whole number, got true or false",
        ),
        ("lease = ['5s']\n", "got a list"),
        (
            "kinds = 3\n",
            "kinds: expected a list of texts, got a number",
        ),
        ("kinds = [1]\n", "expected a list of texts"),
        (
            "lease = '1s'\nlease = '2s'\n",
            "hourhand.toml:2: not valid TOML",
        ),
        ("\n\nlease =\n", "hourhand.toml:3: not valid TOML"),
    ];
    for (file, part) in cases {
        let text = resolve_runner(&[("store", "redis://h")], &[], file)
            .expect_err(file)
            .to_string();
        assert!(text.contains(part), "{part} is missing in:\n{text}");
    }
}

#[test]
fn only_a_missing_default_file_is_skipped_without_an_error() {
    let empty = || SettingLayers::new(BTreeMap::new(), Vec::new()).expect("nothing");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let error = empty()
        .with_file(Some("/nowhere/h.toml"), dir.path())
        .expect_err("missing")
        .to_string();
    assert!(
        error.starts_with("/nowhere/h.toml: cannot be read"),
        "{error}"
    );
    let error = empty()
        .with_file(dir.path().to_str(), dir.path())
        .expect_err("a directory")
        .to_string();
    assert!(error.contains("not a file"), "{error}");

    let path = dir.path().join(layers::FILE_DEFAULT);
    let text = "\u{feff}lease = '3s'\n";
    for bytes in [
        text.as_bytes().to_vec(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ] {
        std::fs::write(&path, bytes).expect("written");
        let layers = empty().with_file(None, dir.path()).expect("valid");
        assert_eq!(layers.find("lease").expect("lease").text, "3s");
    }

    std::fs::write(&path, b"lease = '3s'\n# fr\xfch\n").expect("written");
    let error = empty()
        .with_file(None, dir.path())
        .expect_err("Latin-1")
        .to_string();
    assert!(
        error.starts_with("hourhand.toml: cannot be read: line 2: expected UTF-8"),
        "{error}"
    );

    std::fs::remove_file(&path).expect("gone");
    assert!(
        empty().with_file(None, dir.path()).is_ok(),
        "there need not be one"
    );
    std::os::unix::fs::symlink("nowhere.toml", &path).expect("a link");
    let error = empty()
        .with_file(None, dir.path())
        .expect_err("a dangling link")
        .to_string();
    assert!(
        error.starts_with("hourhand.toml: cannot be read: it is a link to nowhere.toml"),
        "{error}"
    );
}

#[test]
fn an_invalid_store_url_is_rejected_with_the_expected_form() {
    for (url, part) in [
        ("http://h", "expected sqlite://path, redis://"),
        ("hourhand.db", "expected sqlite://path, redis://"),
        (
            "redis://",
            "expected redis://host:port/db or rediss://host:port/db, got \"redis://\": there is no host",
        ),
        (
            "sqlite://",
            "expected sqlite://path, got \"sqlite://\": there is no path",
        ),
        ("localhost:6379", "got \"localhost:6379\""),
        (
            "redis://h:x",
            "expected redis://host:port/db or rediss://host:port/db, got \"redis://h:x\": check the host, the port",
        ),
        ("redis://h/abc", "the database"),
        ("redis://::1:6379", "in brackets"),
        ("redis://:a#b@h", "got \"redis://***@h\": check"),
    ] {
        let text = resolve_runner(&[("store", url)], &[], "")
            .expect_err(url)
            .to_string();
        assert!(
            text.starts_with("--store: ") && text.contains(part),
            "{url}: {text}"
        );
    }
}

#[test]
fn a_url_or_a_file_over_its_limit_is_refused_in_few_words() {
    let refused = StoreUrl::new(&format!("redis+cluster://{}h", "h,".repeat(9_000)))
        .expect_err("too long")
        .to_string();
    assert!(
        refused.ends_with("it is longer than 16 KiB") && refused.len() < 1_200,
        "{refused}"
    );

    let refused = layers(&[], &[], &"#".repeat((1 << 20) + 1))
        .expect_err("too large")
        .to_string();
    assert_eq!(
        refused,
        "hourhand.toml: cannot be read: too large: expected at most 1048576 bytes, got 1048577"
    );
}

#[test]
fn an_embedded_store_is_a_file_in_the_working_directory_or_anywhere() {
    for (url, file) in [
        ("sqlite://a b/@x.db", "a b/@x.db"),
        ("sqlite:///srv/h.db", "/srv/h.db"),
    ] {
        let store = StoreSettings::resolve(&layers(&[("store", url)], &[], "").expect("valid"));
        let store = store.expect("valid");
        assert_eq!(store.url.file(), Some(std::path::Path::new(file)), "{url}");
        assert_eq!(
            (store.url.to_string().as_str(), store.url.has_secret()),
            (url, false)
        );
    }
    let redis = StoreUrl::new("redis://h").expect("valid");
    assert_eq!(redis.file(), None);
}

#[test]
fn a_durability_that_the_store_cannot_keep_is_refused() {
    let text = resolve_runner(&[("durability", "some")], &[], "")
        .expect_err("no level")
        .to_string();
    assert!(
        text.starts_with("--durability: expected full or normal"),
        "{text}"
    );

    let text = resolve_runner(
        &[],
        &[("HOURHAND_STORE", "redis://:S3cr3t@h")],
        "durability = 'full'\n",
    )
    .expect_err("Redis");
    let text = text.to_string();
    assert!(
        text.starts_with("hourhand.toml:1: durability: only the embedded store"),
        "{text}"
    );
    assert!(
        text.contains("the store is redis://***@h (by HOURHAND_STORE)"),
        "{text}"
    );
}

#[test]
fn wait_replicas_needs_redis_and_a_number_up_to_100() {
    let redis = ("HOURHAND_STORE", "redis://h");
    let settings = resolve_runner(&[], &[redis], "wait_replicas = 2\n").expect("valid");
    assert_eq!(settings.store.wait_replicas, Some(2));

    for text in ["some", "-1", "101", "1.5", ""] {
        let problems = resolve_runner(&[("wait_replicas", text)], &[redis], "")
            .expect_err(text)
            .to_string();
        assert!(
            problems
                .starts_with("--wait-replicas: expected a whole number of replicas from 0 to 100"),
            "{problems}"
        );
    }

    assert!(
        resolve_runner(&[], &[], "wait_replicas = 0\n").is_ok(),
        "there is nobody to wait for"
    );
    let text = resolve_runner(&[], &[], "wait_replicas = 1\n")
        .expect_err("embedded")
        .to_string();
    assert!(
        text.starts_with("hourhand.toml:1: wait_replicas: only a Redis store has replicas"),
        "{text}"
    );
    assert!(
        text.contains("the store is sqlite://hourhand.db (by default)"),
        "{text}"
    );
}

#[test]
fn the_url_of_sentinels_is_read_and_shown_without_its_secrets() {
    for (url, shown) in [
        (
            "redis+sentinel://a,b:1/mymaster",
            "redis+sentinel://a,b:1/mymaster",
        ),
        (
            "rediss+sentinel://u:S3cr3t@a/m/2",
            "rediss+sentinel://***@a/m/2",
        ),
        (
            "redis+sentinel://a/m?sentinel_password=S3cr3t",
            "redis+sentinel://a/m?***",
        ),
        (
            "redis+sentinel://u:S3cr3t@a/m/2?sentinel_user=x&sentinel_password=S3cr3t",
            "redis+sentinel://***@a/m/2?***",
        ),
    ] {
        let store = StoreUrl::new(url).expect("valid");
        assert_eq!(
            (store.to_string().as_str(), store.has_secret()),
            (shown, url != shown)
        );
        assert_eq!(store.file(), None);
    }

    for (url, expected) in [
        (
            "redis+sentinel://",
            "expected redis+sentinel://host:port,host:port/master-name/db",
        ),
        (
            "redis+sentinel://a,b",
            "expected /master-name after the sentinels",
        ),
        ("redis+sentinel://a/m?sentinel_password=x@S3cr3t", "%40"),
        ("redis+sentinel://:x?S3cr3t@a/m", "%3F"),
        (
            "redis+sentinel://a/m&sentinel_password=S3cr3t",
            "got \"redis+sentinel://a/m***\"",
        ),
        (
            "redis+sentinel://a/m;sentinel_user=u?sentinel_password=S3cr3t",
            "got \"redis+sentinel://a/m***\"",
        ),
        (
            "rediss+sentinel://a/m/sentinel_password=S3cr3t",
            "got \"rediss+sentinel://***\"",
        ),
        (
            "redis+sentinel://a/m/sentinel_password/S3cr3t",
            "got \"redis+sentinel://***\"",
        ),
        (
            "redis+sentinel://a&sentinel_password=S3cr3t",
            "got \"redis+sentinel://a***\"",
        ),
        (
            "redis+sentinel://a,sentinel_password:S3cr3t",
            "got \"redis+sentinel://***\"",
        ),
        (
            "redis+sentinel://a&auth=S3cr3t/m",
            "got \"redis+sentinel://a***\"",
        ),
        (
            "redis+sentinel://a/m=S3cr3t",
            "got \"redis+sentinel://a/m***\"",
        ),
        ("redis://:S3cr3t@a:1,b:2/0", "redis+sentinel://"),
        (
            "sentinel://a/m",
            "redis+sentinel://host:port,host:port/master-name/db",
        ),
    ] {
        let problem = StoreUrl::new(url)
            .map(|url| url.to_string())
            .expect_err(url);
        assert!(
            problem.to_string().contains(expected) && !problem.to_string().contains("S3cr3t"),
            "{url}: {problem}"
        );
    }
}

#[test]
fn no_message_holds_a_password() {
    let secret = "S3cr3t@x/y?z";
    for url in [
        format!("redis://:{secret}@host:1/0"),
        format!("rediss://user:{secret}@host"),
        format!("sqlite://:{secret}@host"),
        format!("redis://:a#{secret}@host"),
        format!("redis://:{secret}@host:port"),
        format!("user:{secret}@host"),
        format!("redis:{secret}"),
        "redis:S3cr3t".to_owned(),
        "redis:/S3cr3t@host".to_owned(),
    ] {
        for layered in [
            layers(&[("store", &url)], &[], ""),
            layers(&[], &[], &format!("store = '{url}'")),
        ] {
            let layered = layered.expect("valid layers");
            let text = match StoreSettings::resolve(&layered) {
                Ok(settings) => format!("{settings:?} {} {layered:?}", settings.url),
                Err(problems) => format!("{problems} {problems:?} {layered:?}"),
            };
            assert!(!text.contains("S3cr3t"), "{text}");
            assert!(text.contains("host") || !url.contains("://"), "{text}");
        }
    }

    let broken = layers(&[], &[], "store = 'redis://:S3cr3t@h' x")
        .expect_err("broken")
        .to_string();
    assert!(!broken.contains("S3cr3t"), "{broken}");
}

#[test]
fn only_variables_of_hourhand_must_be_utf8() {
    use std::os::unix::ffi::OsStringExt;
    let bytes = || OsString::from_vec(vec![0xff]);
    let flags = || BTreeMap::from([("store", "redis://h".to_owned())]);
    assert!(
        SettingLayers::new(flags(), [("OTHER".into(), bytes()), (bytes(), "x".into())]).is_ok()
    );
    let error =
        SettingLayers::new(flags(), [("HOURHAND_LEASE".into(), bytes())]).expect_err("not UTF-8");
    assert_eq!(
        error.to_string(),
        "HOURHAND_LEASE: expected UTF-8 text, got other bytes"
    );
}
