//! The parsers of files: manifests, `schedules.toml`, settings, modules with their sections, and `.sql` handlers.

use hourhand_config::SettingLayers;
use hourhand_config::machine::MachineInfo;
use hourhand_handlers::manifest::{self, MANIFEST_BYTES_MAX, Manifest, RuntimeOperatorSettings};
use hourhand_handlers::schedules_file;
use hourhand_sandbox::{
    HandlerMetadata, SCRIPT_BYTES_MAX, check_script, check_sections, read_handler_metadata,
};
use hourhand_util::text::decode_text;
use wasm_encoder::CustomSection;

use crate::{Target, USUAL};

const MANIFEST: &str = include_str!("../../../tests/released/2dd5fd4/files/handlers/echo.toml");

/// What the TOML files have in common. The parser of TOML takes a kilobyte for each table, and `a.` makes one.
const TOML: Target = Target {
    words: &[
        "\"\"\"",
        "''",
        "[[",
        "]]",
        "a.",
        " = ",
        "0x",
        "_",
        "inf",
        "1979-05-27T07:32:00Z",
        "\"none\"",
        "\"*\"",
    ],
    bytes_max: MANIFEST_BYTES_MAX as usize,
    memory: 800,
    micros: 100,
    ..USUAL
};

/// Combines a manifest with a module's handlers, for an operator who has the secrets that it names.
fn applied(declared: &[HandlerMetadata], manifest: &Manifest) -> Result<(), String> {
    let operator = RuntimeOperatorSettings {
        uses_placeholders: true,
        ..RuntimeOperatorSettings::default()
    };
    let kinds = manifest::served_kinds("k", declared, Some(manifest))
        .map_err(|problems| problems.to_string())?;
    let effective =
        manifest::effective_settings_by_kind(&kinds, declared, Some(manifest), &operator);
    effective.map(drop).map_err(|problems| problems.to_string())
}

pub(crate) const MANIFESTS: Target = Target {
    parse: |input| {
        let manifest = manifest::parse("k.toml", &decode_text(input)?)
            .map_err(|problems| problems.to_string())?;
        // Each kind gets its own copy of the grants.
        applied(
            &[],
            &Manifest {
                kinds: None,
                ..manifest
            },
        )
    },
    texts: &[
        "record = 'all'\nrecord_without = [«'/a/§',»]\n[canary]\nramp = [1, 50, 100]\ndwell = '1m'\n[fleet]\nrate = '5/s'\n\
         burst = 2\non_dead = 'hold'\n[fleet.key]\nfrom = '/id'\nconcurrency = 1\n",
        "[allow]\nhttp = ['https://*.a.test', «'https://§.a.test', »]\n[allow.secrets]\n\
         «s§ = { to = 'https://*.a.test', header = 'x-key' }\n»",
        "[allow]\ndirs = [«{ host = '/a', guest = '/in/a/long/path/§' },\n»]\n",
        "kinds = [«'k§',»]",
        "«key§ = 1\n»",
        "«a§.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a=1\n»",
        "«key» = 1\nrecord = '«x»'\nweight = 1«0»",
        "a = «{a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a=»1«}»",
    ],
    files: &[MANIFEST.as_bytes()],
    ..TOML
};

pub(crate) const SCHEDULE_FILES: Target = Target {
    parse: |input| {
        let problems = schedules_file::parse(&decode_text(input)?).problems();
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems.join("\n"))
        }
    },
    texts: &[
        "«[s§]\ncron = '0 2 * * *'\ntz = 'Europe/Berlin'\nkind = 'k'\nmissed = 'all'\njitter = '30s'\n\
         until = '2030-01-01 00:00'\npayload = { all = true, days = [1, 0x10], rate = 0.5, at = 07:32:00 }\n»",
        "«s§.tz = 'Berlin'\n»",
        "«s§.cron = '0 0 30 2 *'\n»",
        "«s§.cron = '0 0 29 2 +1'\n»",
        "[s]\ncron = '@daily'\npayload = «[{a.b=»1«}]»",
    ],
    micros: 300,
    ..TOML
};

pub(crate) const SETTINGS: Target = Target {
    parse: |input| {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("hourhand.toml"), input).expect("a file");
        // These two can name a file to read. The flags hide whatever the input has for them.
        let flags = [
            ("alert_webhook", "https://hook.invalid".to_owned()),
            ("alert_secret", "s".to_owned()),
        ];
        let layers = SettingLayers::new(flags.into(), [])
            .and_then(|layers| layers.with_file(None, dir.path()));
        let (host, user, cache_dir, state_dir) = Default::default();
        let machine = MachineInfo {
            host,
            pid: 1,
            user,
            memory_bytes: 1 << 30,
            cores: 2,
            cache_dir,
            state_dir,
        };
        let checked = layers
            .and_then(|layers| hourhand_config::all_problems(&layers, &machine).into_result(()));
        checked.map_err(|problems| problems.to_string())
    },
    texts: &[
        "store = 'redis://one.invalid/1'\nhttp = 'localhost:7676'\nhttp_hosts = [«'h§.test',»]\nhttp_rate = 10\n\
         share = '50%'\nalert_after = '1m'\n",
        "[secrets]\n«s§ = { file = '/run/secrets/key' }\n\n\n»",
        "lease = '«9»'\nname = '«x»'\nlog = '«a§=debug,»info'\nstore = '«x»'\nhttp = '«x»'",
        "«key§ = 1\n»",
    ],
    files: &[include_bytes!(
        "../../../tests/released/2dd5fd4/files/hourhand.toml"
    )],
    bytes_max: 1 << 20,
    ..TOML
};

pub(crate) const MODULES: Target = Target {
    parse: |input| check_sections(input).map_err(|error| error.to_string()),
    texts: &[
        // A command that imports proc_exit and a function of WASI 0.2, with many custom sections.
        "\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\
         \x02\x3e\x02\x16wasi_snapshot_preview1\x09proc_exit\0\0\x13wasi:cli/exit@0.2.0\x03foo\0\0\
         \x07\x0a\x01\x06_start\0\0«\0\x1e\x09producers\x01\x08language\x01\x04Rust\x03one»",
        "\0asm\x01\0\0\0«\0\x24\x11hourhand.handlers{\"kind\":\"k§\"}»",
        // A component with many core modules.
        "\0asm\x0d\0\x01\0«\x01\x08\0asm\x01\0\0\0»\x0b\x18\x01\0\x12wasi:cli/run@0.2.0\x05\0\0",
    ],
    files: &[include_bytes!(
        "../../../tests/released/2dd5fd4/handlers/echo.wasm"
    )],
    words: &[
        "\0asm\x0d\0\x01\0",
        "\x07linking",
        "\x0ecomponent-type",
        "\x7f",
        "env",
    ],
    bytes_max: 4 << 20,
    ..USUAL
};

pub(crate) const SQL_FILES: Target = Target {
    parse: |input| check_script(input).map_err(|error| error.to_string()),
    texts: &[
        "«-- it's\r\n»update \"t\" set a = 'b''«c\\\\»' /* «;» */ where id = :order.id::int and d = $e$«$»$e$;\n(select a[1:n])",
        "«select :k§, :hourhand.job_id;»",
        "select «(»«1,»:«a.»é«)»",
        "select «$a»«$ »«/**/»«;»",
        "«# it's\n»DELIMITER $$\ncreate procedure `p`() begin «do 'a\\'';» end$$",
        "create trigger t after insert on [a] begin «select 1;» end; select «/*»«*/»",
    ],
    words: &[
        "\u{feff}", "\u{a0}", "’", "\\'", "/*!", "#>", "$1", "= ?", ":=", "begin", "where",
    ],
    bytes_max: SCRIPT_BYTES_MAX as usize,
    memory: 100,
    ..USUAL
};

/// The content of the section `hourhand.handlers`.
pub(crate) const HANDLER_SECTIONS: Target = Target {
    parse: |input| {
        let mut module = wasm_encoder::Module::new();
        module.section(&CustomSection {
            name: "hourhand.handlers".into(),
            data: input.into(),
        });
        let declared =
            read_handler_metadata(&module.finish()).map_err(|error| error.to_string())?;
        let manifest = manifest::parse("k.toml", MANIFEST).expect("a manifest");
        applied(
            &declared,
            &Manifest {
                kinds: None,
                ..manifest
            },
        )
    },
    texts: &[
        "«{\"kind\":\"k§\",\"timeout_ms\":3000,\"max_attempts\":2,\"backoff\":{\"base_ms\":1,\"max_ms\":9,\"jitter\":0.5},\
         \"memory_bytes\":1048576,\"http\":[\"https://*.example.com\",\"http://[2001:db8::1]:80\"],\"env\":[\"MODE\"],\
         \"secrets\":[\"api_key\"],\"state\":true,\"enqueue\":[\"order_*\"],\"cron\":\"0 2 * * *\",\"tz\":\"Asia/Tokyo\"}\n»",
        r#"{"kind":"k","cron":"@daily","tz":"UTC«x»"}"#,
        r#"{"kind":"k","http":["https://a«a».test/«b»"]}"#,
        r#"{"kind":"k","newer":«[»«]»,"state":"«a »"}"#,
    ],
    bytes_max: 256 << 10,
    micros: 100,
    ..USUAL
};
