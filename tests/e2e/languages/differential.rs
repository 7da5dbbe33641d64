//! Ordinary programs give the same output natively and in a job, or are refused with a remedy.
//!
//! A program is a top-level function in `differential/LANGUAGE/`. Never adapt one to the sandbox: mend the
//! difference, or list the refusal in `differential/refused.toml`.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::source;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::{build, link_packages, python};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually_within;

/// A text for each program's name.
type Texts = BTreeMap<String, String>;
/// The output or the error of each program.
type Outcomes = BTreeMap<String, Result<String, String>>;

#[test]
fn typescript_gives_the_output_of_node_or_a_remedy() {
    let project = Project::new("typescript", "ts", "export * from './NAME.ts';\n");
    let package =
        json!({"hourhand": {"locales": ["de-DE", "en-GB", "en-IN", "fr-FR", "ja-JP", "pt-BR"]}});
    fs::write(project.dir.path().join("package.json"), package.to_string()).expect("a file");
    link_packages(project.dir.path());
    compare(
        project,
        Command::new("node").args(["--import", "hourhand/register", "native.ts"]),
    );
}

#[test]
fn python_gives_the_output_of_cpython_or_a_remedy() {
    let project = Project::new("python", "py", "from NAME import NAME\n");
    compare(project, Command::new(python()).arg("native.py"));
}

fn compare(mut project: Project, native: &mut Command) {
    let web = MockHttpServer::start(echo);
    let expected = project.run_natively(native.arg(web.url("")));
    let (module, mut outcomes) = project.build();
    outcomes.extend(run_jobs(&module, &project.programs, &web.url("")));

    let lists: BTreeMap<String, Texts> =
        toml::from_str(&read(&source("differential/refused.toml"))).expect("TOML");
    let remedies = &lists[project.language];
    let mut differences = Vec::new();
    for (name, outcome) in &outcomes {
        let (Ok(text) | Err(text)) = outcome;
        match (outcome, remedies.get(name)) {
            (Ok(output), None) if *output == expected[name] => {}
            (Err(error), Some(remedy)) if error.contains(remedy) => {
                println!("refused {name}: {error}")
            }
            (_, None) => differences.push(format!(
                "{name}\n  native: {}\n  job:    {text}",
                expected[name]
            )),
            (_, Some(remedy)) => {
                differences.push(format!("{name}\n  remedy: {remedy}\n  job:    {text}"))
            }
        }
    }
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences.join("\n")
    );
    assert!(
        outcomes.keys().eq(expected.keys())
            && remedies.keys().all(|name| outcomes.contains_key(name))
    );
    let (refused, all) = (remedies.len(), outcomes.len());
    assert!(
        all >= 100 && refused * 10 <= all,
        "{refused} of {all} programs are refused"
    );
}

/// Has a file for each program, so that an error of the build names the program.
struct Project {
    dir: tempfile::TempDir,
    language: &'static str,
    extension: &'static str,
    /// A line of the file `programs`.
    import: &'static str,
    programs: Texts,
}

impl Project {
    fn new(language: &'static str, extension: &'static str, import: &'static str) -> Self {
        let topics = fs::read_dir(source("differential").join(language)).expect("a directory");
        let mut programs = Texts::new();
        for (name, code) in topics.flat_map(|topic| split(&read(&topic.expect("a file").path()))) {
            assert!(
                programs.insert(name.clone(), code).is_none(),
                "two programs have the name {name}"
            );
        }
        let this = Self {
            dir: tempfile::tempdir().expect("a directory"),
            language,
            extension,
            import,
            programs,
        };
        for name in ["jobs", "native"] {
            fs::copy(
                source(&format!("differential/{name}.{extension}")),
                this.file(name),
            )
            .expect("a copy");
        }
        this.programs
            .iter()
            .for_each(|(name, code)| fs::write(this.file(name), code).expect("a file"));
        this.write_imports();
        this
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name).with_extension(self.extension)
    }

    fn write_imports(&self) {
        let imports: String = self
            .programs
            .keys()
            .map(|name| self.import.replace("NAME", name))
            .collect();
        fs::write(self.file("programs"), imports).expect("a file");
    }

    fn run_natively(&self, command: &mut Command) -> Texts {
        command.envs([
            ("TZ", "UTC"),
            ("LC_ALL", "C.UTF-8"),
            ("no_proxy", "127.0.0.1"),
            ("SHOP_REGION", "eu"),
        ]);
        let output = command
            .current_dir(self.dir.path())
            .output()
            .expect("run the interpreter");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_str(&read(&self.dir.path().join("native.json"))).expect("JSON")
    }

    /// Removes the programs that the build refuses, until it succeeds.
    fn build(&mut self) -> (PathBuf, Outcomes) {
        let mut refused = Outcomes::new();
        loop {
            let printed = match build(&self.file("jobs")) {
                Ok(module) => return (module, refused),
                Err(printed) => printed,
            };
            let before = refused.len();
            // An error begins with its place, and its further lines are indented.
            for error in printed.replace("\n  ", " ").lines() {
                let name = error
                    .trim_start_matches("error: ")
                    .split('.')
                    .next()
                    .unwrap_or_default();
                if self.programs.remove(name).is_some() {
                    refused.insert(name.to_owned(), Err(error.to_owned()));
                }
            }
            assert!(
                refused.len() > before,
                "the build names no program:\n{printed}"
            );
            self.write_imports();
        }
    }
}

/// The name and the code of each function, with the constants of its file and the imports that it uses.
fn split(topic: &str) -> Vec<(String, String)> {
    let mut parts = vec![String::new()];
    for line in topic.split_inclusive('\n') {
        if ["export ", "def ", "async def "]
            .iter()
            .any(|start| line.starts_with(start))
        {
            parts.push(String::new());
        }
        parts.last_mut().expect("a part").push_str(line);
    }
    // TypeScript drops unused imports by itself, and only its imports have quotes.
    let (imports, constants): (Vec<_>, Vec<_>) = parts[0]
        .lines()
        .partition(|line| line.contains("import ") && !line.contains('"'));
    let program = |function: &String| {
        let name = function
            .split('(')
            .next()
            .and_then(|head| words(head).last())
            .expect("a name");
        let code = format!("{}\n{function}", constants.join("\n"));
        let is_used = |line: &&str| {
            let mut names = words(line).skip_while(|word| *word != "import");
            names.any(|name| name != "as" && words(&code).any(|word| word == name))
        };
        let used: Vec<_> = imports.iter().copied().filter(is_used).collect();
        (name.to_owned(), format!("{}\n{code}", used.join("\n")))
    };
    parts[1..].iter().map(program).collect()
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("a text file")
}

fn run_jobs(module: &Path, programs: &Texts, echo: &str) -> Outcomes {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let job = |(name, code): (&String, &String)| {
        let kind = if code.contains("\nasync def ") {
            "run_async"
        } else {
            "run"
        };
        json!({"kind": kind, "id": name, "payload": [name, echo]}).to_string() + "\n"
    };
    fs::write(
        here.dir.path().join("jobs.ndjson"),
        programs.iter().map(job).collect::<String>(),
    )
    .expect("a file");
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8']");
    fs::copy(module, here.handlers().join("jobs.wasm")).expect("copy the module");
    here.manifest(
        "jobs",
        &format!("[allow]\nhttp = ['{echo}']\nenv.SHOP_REGION = 'eu'"),
    );
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let outcome = |job: &Value| match job["state"].as_str() {
        Some("completed") => Ok(text(&job["result"])),
        _ => Err(text(&job["error"]["message"])),
    };
    eventually_within("all jobs end", Duration::from_secs(600), || {
        let jobs = here.all_jobs(&["--state", "completed,dead"]);
        let ended: Outcomes = jobs
            .iter()
            .map(|job| (text(&job["id"]), outcome(job)))
            .collect();
        (ended.len() == programs.len()).then_some(ended)
    })
}

fn echo(seen: &ReceivedRequest) -> MockReply {
    let (status, fields, body) = match seen.target.as_str() {
        "/slow" => return MockReply::Stall(Vec::new()),
        "/status/204" => ("204 No Content", "", Vec::new()),
        "/status/404" => ("404 Not Found", "", b"gone".to_vec()),
        "/status/429" => ("429 Too Many Requests", "", b"slow down".to_vec()),
        "/status/503" => ("503 Service Unavailable", "", b"later".to_vec()),
        "/redirect" => ("302 Found", "Location: /moved\r\n", Vec::new()),
        "/bytes" => ("200 OK", "", vec![0, 1, 127, 128, 255]),
        "/gzip" => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(b"unpacked").expect("compress");
            (
                "200 OK",
                "Content-Encoding: gzip\r\n",
                encoder.finish().expect("compress"),
            )
        }
        path => {
            let headers: Texts = seen.headers.iter().cloned().collect();
            let body = String::from_utf8_lossy(&seen.body);
            let request =
                json!({"method": seen.method, "path": path, "headers": headers, "body": body});
            let fields = "Content-Type: application/json\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n";
            ("200 OK", fields, request.to_string().into_bytes())
        }
    };
    let head = format!(
        "HTTP/1.1 {status}\r\n{fields}Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    MockReply::Raw(
        [
            head.into_bytes(),
            if seen.method == "HEAD" {
                Vec::new()
            } else {
                body
            },
        ]
        .concat(),
    )
}
