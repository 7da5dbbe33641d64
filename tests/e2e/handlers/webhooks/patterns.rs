//! One manifest for all kinds and environments of an application.

use super::*;

on_both_stores! {
    a_pattern_serves_new_kinds_at_the_url_of_a_variable
}

fn a_pattern_serves_new_kinds_at_the_url_of_a_variable(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let web = MockHttpServer::start(|seen| {
        MockReply::text(format!(
            "{} {}",
            seen.target,
            job_of(seen)["kind"].as_str().unwrap()
        ))
    });
    let manifest = |kinds: &str, path| {
        format!(
            "kinds = ['{kinds}']\nrecord = 'all'\n{}",
            table(&web.url(path))
        )
    };
    settings(&here, "ceiling.env = ['SHOP_URL']");
    put(
        &here,
        "shop.toml",
        "kinds = ['shop.*']\n[webhook]\nrequire_outcome = false\nurl = { env = 'SHOP_URL' }\nsecret = 'key'",
    );
    put(&here, "mail.toml", manifest("shop.mail.*", "/mail"));
    put(&here, "exact.toml", manifest("shop.mail.bill", "/exact"));
    put(&here, "shop.broken.wasm", "no module");
    put(
        &here,
        "pay.toml",
        manifest("shop.pay", "/pay").replace("'key'", "'lost'"),
    );
    for kind in ["shop.broken", "shop.pay", "shopping", "shop.early"] {
        here.ok(&["enqueue", kind, "--id", kind]);
    }
    let mut unset = here.runner(&[]);
    unset.logs("expected a URL in SHOP_URL, which is not set");
    unset.stop();

    let _runner = here.runner_with(&[], &[("SHOP_URL", &web.url("/shop"))]);
    assert_eq!(
        here.job_in("shop.early", "completed")["result"],
        "/shop shop.early"
    );
    for (kind, path) in [
        ("shop.a.b", "/shop"),
        ("shop.mail.news", "/mail"),
        ("shop.mail.bill", "/exact"),
    ] {
        assert_eq!(
            here.json(&["enqueue", kind, "--id", kind, "--wait"])["result"],
            format!("{path} {kind}")
        );
    }
    assert_eq!(
        ["shop.broken", "shop.pay", "shopping"].map(|id| here.job(id)["state"].clone()),
        ["ready"; 3]
    );
    assert_eq!(
        here.json(&["job", "replay", "shop.mail.news"])["same"],
        true
    );
    let run = here.json(&[
        "handler",
        "run",
        "handlers/mail.toml",
        "--kind",
        "shop.mail.x",
    ]);
    assert_eq!(run["result"], "/mail shop.mail.x");

    put(&here, "mail.next.toml", manifest("shop.mail.*", "/next"));
    let canary = ["handler", "canary", "mail", "--percent", "100"];
    eventually("the canary begins", || {
        here.run(&canary).status.success().then_some(())
    });
    eventually("the candidate serves", || {
        (here.json(&["enqueue", "shop.mail.news", "--wait"])["result"] == "/next shop.mail.news")
            .then_some(())
    });
    eventually("its run is counted", || {
        (here.json(&canary[..3])["runs"][0]["runs"].as_u64()? > 0).then_some(())
    });
}
