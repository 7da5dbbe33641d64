//! The buttons of the page of handlers: who may press them, and that they act only on what the page showed.

use super::dashboard::Browser;
use hourhand_harness::api::{api_of, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn a_candidate_is_promoted_and_its_release_rolled_back() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let run = here.command(&["run", "--handlers-from", "store", "--http", "127.0.0.1:0"]);
    let runner = here.spawn_logged(run, |_| ());
    let local = api_of(&runner, &here);
    here.ok(&["deploy", "handlers", "--message", "a1b2c3 <first>"]);
    here.manifest(
        "echo",
        "timeout = '9s'\n[canary]\nramp = [10, 100]\ndwell = '1h'",
    );
    here.ok(&["deploy", "handlers", "--candidate"]);
    let with = |name, rights: &[&str]| Browser::sign_in(&local.with_token(&here, name, rights));
    let (admin, deployer) = (
        Browser::sign_in(&local),
        with("ci", &["--role", "read,deploy"]),
    );
    let (reader, tenant) = (
        with("eve", &["--role", "read"]),
        with("own", &["--role", "admin", "--queues", "echo"]),
    );
    let page_with = |browser: &Browser, text: &str| {
        eventually(text, || {
            Some(browser.get("/handlers").text).filter(|page| page.contains(text))
        })
    };
    let actions = |page: &str| {
        let values = page.split("name=\"action\" value=\"").skip(1);
        Vec::from_iter(values.filter_map(|rest| rest.split('"').next())).join(" ")
    };
    let press = |browser: &Browser, page: &str, action: &str| {
        browser
            .submit_from(
                page,
                "/handlers",
                &format!("action={action}"),
                &["kind", "mark", "release"],
            )
            .status
    };

    let running = page_with(&deployer, "echo: 10 % of the jobs, step 1 of 2");
    assert!(
        running.contains("on 1 of 1 runner.") && running.contains("Since <time"),
        "{running}"
    );
    assert_eq!(actions(&running), "rollback promote abort restart");
    let (of_admin, of_reader) = (
        page_with(&admin, "echo: 10 %"),
        page_with(&reader, "echo: 10 %"),
    );
    assert_eq!(
        [actions(&of_admin), actions(&of_reader)],
        ["rollback abort", ""]
    );
    assert!(
        of_admin.contains("canary echo promote</code> or <code>restart"),
        "{of_admin}"
    );
    for action in ["promote", "restart"] {
        assert_eq!(press(&admin, &of_admin, action), 403, "{action}");
    }
    for fields in ["action=abort", "action=rollback&release=2"] {
        assert_eq!(
            [&reader, &tenant].map(|browser| browser.submit("/handlers", fields).status),
            [403; 2]
        );
    }
    for text in [
        "deploy “a1b2c3 &lt;first&gt;”",
        ">release 2</a> beside <a href=\"#release-1\"",
    ] {
        assert!(of_reader.contains(text), "{text}: {of_reader}");
    }
    assert_eq!(
        deployer
            .submit_from(&running, "/", "action=pause&queue=echo", &[])
            .status,
        403
    );

    assert_eq!(press(&deployer, &running, "promote"), 200);
    let promoted = page_with(&deployer, "Roll back release 3?");
    assert!(promoted.contains("echo: promoted"), "{promoted}");
    // Pages from before the promotion.
    assert_eq!(
        [
            press(&admin, &of_admin, "abort"),
            press(&deployer, &running, "rollback")
        ],
        [409; 2]
    );
    // Both answers lead to the result of one rollback.
    assert_eq!(
        [0; 2].map(|_| press(&deployer, &promoted, "rollback")),
        [200; 2]
    );
    let releases = local.get("/v1/releases").json();
    let [now, .., first] = &releases["items"].as_array().expect("releases")[..] else {
        panic!("{releases}")
    };
    assert_eq!(
        (&now["number"], &now["by"]),
        (&4.into(), &"http:ci".into()),
        "{releases:#}"
    );
    assert_eq!(releases["items"][1]["by"], "http:ci", "the promotion");
    assert_eq!(now["modules"][0]["version"], first["modules"][0]["version"]);
    assert!(releases["pending"].is_null(), "{releases:#}");

    here.ok(&["deploy", "handlers"]);
    assert_eq!(press(&admin, &of_admin, "rollback"), 409);
    assert_eq!(
        press(
            &admin,
            &page_with(&admin, "Roll back release 5?"),
            "rollback"
        ),
        200
    );
    page_with(&admin, "Release 6 is the rollback");
}

#[test]
fn each_file_that_does_not_serve_is_listed_and_a_broken_update_marks_its_row() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo", "nap"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    here.ok(&["enqueue", "echo", "--wait"]);

    here.manifest("echo", "timeout = 'soon'");
    here.install_backdated("nap.next.wasm", "no module");
    let page = eventually("both files are listed", || {
        let page = browser.get("/handlers").text;
        (page.contains("serves in its place") && page.contains("<b>nap.next.wasm</b>"))
            .then_some(page)
    });

    let is_marked = |kind| {
        let (_, row) = page.split_once(&format!("id=\"handler-{kind}\"")).unwrap();
        row.split("</tr>")
            .next()
            .unwrap()
            .contains("an update doesn’t load")
    };
    assert_eq!(["echo", "nap"].map(is_marked), [true, false], "{page}");
}

#[test]
fn attempts_belong_to_the_release_with_their_manifest() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let run = here.command(&["run", "--handlers-from", "store", "--http", "127.0.0.1:0"]);
    let runner = here.spawn_logged(run, |_| ());
    let browser = Browser::sign_in(&api_of(&runner, &here));

    for (timeout, id, state) in [("1m", "good", "completed"), ("50ms", "bad", "dead")] {
        here.manifest("nap", &format!("timeout = '{timeout}'\nretry.attempts = 1"));
        here.ok(&["deploy", "handlers"]);
        here.ok(&["enqueue", "nap", r#"{"ms": 200}"#, "--id", id]);
        here.job_in(id, state);
    }

    eventually("each release has its own attempt", || {
        let page = browser.get("/handlers").text;
        let has_line = |failed, release| {
            page.contains(&format!(
                ">{failed} failed</span> <span class=\"dim\">with <a href=\"#release-{release}\""
            ))
        };
        (has_line(0, 1) && has_line(1, 2)).then_some(())
    });
}

#[test]
fn limits_name_their_runner_if_several_serve_the_kind() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let runners = ["r1", "r2"].map(|name| (name, runner_with_api(&here, &["--name", name])));

    for (name, (_, api)) in &runners {
        let browser = Browser::sign_in(api);
        let cell = format!("nothing <span class=\"dim\">on {name}<");
        eventually(&cell, || browser.get("/handlers").text.find(&cell));
    }
}
