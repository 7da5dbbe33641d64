//! A session of the dashboard ends on every runner: when its browser signs out, and after seven days.

use super::dashboard::Browser;
use hourhand_harness::api::{api_of, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::test_store::{SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    signing_out_ends_only_that_session_on_every_runner
}

const DAY_S: i64 = 86_400;

fn signing_out_ends_only_that_session_on_every_runner(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_first, local) = runner_with_api(&here, &[]);
    let (_second, far) = runner_with_api(&here, &[]);
    let ada = local.with_token(&here, "ada", &["--role", "admin"]);

    for api in [&ada, &local] {
        let [leaving, staying] = [(); 2].map(|()| Browser::sign_in(api));
        let statuses =
            |browser: &Browser| [&local, &far].map(|api| browser.at(api).get("/jobs").status);
        here.ok(&["enqueue", "mail"]);
        let page = leaving.get("/jobs").text;

        assert_eq!(leaving.send("POST", "/sign-out", Some("")).status, 303);
        assert_eq!(
            [statuses(&leaving), statuses(&staying)],
            [[401; 2], [200; 2]]
        );
        let pause = leaving
            .at(&far)
            .submit_from(&page, "/", "action=pause&queue=mail", &[]);
        assert_eq!(pause.status, 401);
    }
}

#[test]
fn a_session_expires_after_seven_days() {
    let Some(clock) = FakeClock::new() else {
        return;
    };
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    let runner = here.runner_configured(&["--http", "127.0.0.1:0"], |command| {
        command.envs(clock.variables());
    });
    let browser = Browser::sign_in(&api_of(&runner, &here));

    clock.set(6 * DAY_S);
    assert_eq!(browser.get("/jobs").status, 200);
    clock.set(7 * DAY_S + 1);
    assert_eq!(browser.get("/jobs").status, 401);
}

#[test]
fn an_outage_does_not_revive_a_session() {
    let mut store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &["--spool"]);
    let browser = Browser::sign_in(&api);
    let form = browser.get("/new-job").text;
    assert_eq!(browser.send("POST", "/sign-out", Some("")).status, 303);

    store.begin_outage();
    eventually("the overview shows the outage", || {
        (!browser.get("/").text.contains("be checked")).then_some(())
    });
    let sent = browser.submit_from(&form, "/new-job", "kind=mail", &[]);
    for answer in [browser.get("/new-job"), sent] {
        assert!(
            answer.status == 503 && answer.text.contains("be checked"),
            "{answer:?}"
        );
    }
}
