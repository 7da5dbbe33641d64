//! `examples/rust-shop`, started by its own script and driven as its README shows.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use hourhand_harness::api::ApiClient;
use hourhand_harness::output::{check, text};
use hourhand_harness::paths::repository;
use hourhand_harness::waiting::eventually_within;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::blocks;

/// Beside other tests, the first build can take this long.
const BUILD: Duration = Duration::from_mins(40);

struct Shop {
    user: Newcomer,
    /// The example's ports are fixed, so each test has a loopback address of its own.
    host: String,
    script: Child,
    /// The host is made of its port.
    _reserved: TcpListener,
}

impl Shop {
    fn start() -> Self {
        let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
        let [high, low] = reserved.local_addr().unwrap().port().to_be_bytes();
        let host = format!("127.90.{high}.{low}");

        let mut user = Newcomer::new();
        let example = repository().join("examples/rust-shop");
        let left_by_a_run =
            "--exclude=target --exclude=hourhand-sdk --exclude=hourhand.env --exclude='*.pin'";
        user.types(&format!(
            "mkdir shop && cd shop && tar -cC {example:?} {left_by_a_run} . | tar -xm"
        ));
        user.types(&format!(
            "grep -rlI 127.0.0.1 . | xargs sed -i s/127.0.0.1/{host}/g"
        ));
        download_crates(&mut user);

        // The build shares dependencies with the other applications, and lints the example.
        let target = repository().join("target/applications");
        user.types(&format!(
            "export CARGO_TARGET_DIR={target:?} CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_INCREMENTAL=false \
             RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings HOURHAND_HTTP=off"
        ));

        let log = File::create(user.home.path().join("shop.log")).unwrap();
        let script = user
            .shell("exec ./start.sh 2>&1")
            .stdout(log)
            .spawn()
            .unwrap();

        let mut shop = Self {
            user,
            host,
            script,
            _reserved: reserved,
        };
        eventually_within("the shop is open", BUILD, || {
            assert_eq!(shop.script.try_wait().unwrap(), None);
            let log = shop.log();
            (log.contains("the shop is open") && log.contains("the runner serves")).then_some(())
        });
        shop
    }

    fn log(&self) -> String {
        fs::read_to_string(self.user.home.path().join("shop.log")).unwrap()
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = self
            .user
            .shell(&script.replace("127.0.0.1", &self.host))
            .output()
            .unwrap();
        check(&output, 0, "");
        text(&output.stdout)
    }

    fn query(&self, sql: &str) -> String {
        let rows = self.run(&format!(
            "psql -At postgres://shop@127.0.0.1:5490/postgres -c {sql:?}"
        ));
        rows.trim_end().to_owned()
    }

    #[track_caller]
    fn wait_for(&self, sql: &str, expected: &str) {
        eventually_within(sql, WITHIN, || (self.query(sql) == expected).then_some(()));
    }

    fn place_and_pay_order(&self) {
        let server = ApiClient {
            address: format!("{}:3090", self.host),
            token: None,
        };
        let id = server
            .post("/orders", r#"{"email": "eve@example.com", "cents": 100}"#)
            .json();
        assert_eq!(
            server.post(&format!("/orders/{id}/payment"), "").status,
            200
        );
    }
}

impl Drop for Shop {
    #[allow(clippy::print_stderr, reason = "a failed test's evidence")]
    fn drop(&mut self) {
        if let Ok(None) = self.script.try_wait() {
            _ = Command::new("sh")
                .args(["-c", &format!("kill {}", self.script.id())])
                .status();
            _ = self.script.wait();
        }
        if thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// The user's cargo is offline. The script must still find the example without its SDK.
fn download_crates(user: &mut Newcomer) {
    user.types("hourhand init --lang rust --client-only");

    let mut fetch = Command::new("cargo");
    fetch
        .args(["fetch", "--locked"])
        .current_dir(user.home.path().join("shop"));
    check(&fetch.output().unwrap(), 0, "");

    user.types("rm -r hourhand-sdk");
}

#[test]
fn the_shop_serves_through_a_hot_reload_and_a_rollback() {
    let readme = blocks("examples/rust-shop/README.md", None);
    let shop = Shop::start();

    assert_eq!(shop.run(&readme[0].text()), "12paid");
    shop.wait_for("select left(label, 7) from orders where id = 1", "parcel-");
    assert!(
        shop.run("hourhand job show timeout-1 | grep ^state")
            .contains("cancelled")
    );
    assert!(
        shop.run(&readme[1].text())
            .contains(r#"{"state":"shipped","orders":1,"cents":990}"#)
    );
    shop.wait_for("select state from orders where id = 2", "closed");

    let backfill =
        "hourhand enqueue nightly_report --meta hourhand.scheduled_for=2020-01-01T03:00:00Z --wait";
    assert!(shop.run(backfill).ends_with("\n[]\n"));

    let deploy = || {
        let newest_label =
            "select left(label, 3) from orders where label is not null order by id desc limit 1";
        shop.run(
            "sed -i 's/(&label, job.id)/(label.to_uppercase(), job.id)/' jobs/src/shipping.rs",
        );
        shop.run("sed -i 's/select state,/select upper(state) as state,/' jobs/src/reports.rs");
        assert_eq!(shop.run(&readme[2].text()).matches("replaced").count(), 2);
        shop.wait_for(newest_label, "PAR");

        shop.run("hourhand handler rollback ship_order");
        shop.wait_for(newest_label, "par");
    };
    let mut paid = 1;
    thread::scope(|scope| {
        let deploying = scope.spawn(deploy);
        while !deploying.is_finished() {
            shop.place_and_pay_order();
            paid += 1;
            thread::sleep(Duration::from_millis(100));
        }
    });

    // The report is still on the new version.
    let total = format!(r#"{{"state":"SHIPPED","orders":{paid},"#);
    eventually_within(&total, WITHIN, || {
        shop.run("hourhand enqueue nightly_report --wait")
            .contains(&total)
            .then_some(())
    });
    eventually_within("each paid order has a receipt", WITHIN, || {
        let log = shop.log();
        let receipts = log.lines().filter(|line| line.starts_with("mail: "));
        (BTreeSet::from_iter(receipts).len() == paid).then_some(())
    });
    shop.wait_for(
        "select count(*) from hourhand_outbox where result = 'cancelled'",
        &paid.to_string(),
    );
}
