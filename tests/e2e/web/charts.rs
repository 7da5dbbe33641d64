//! A week of charts: how runners keep it, and what the page makes of it.

use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_store::records::minutes::{OTHERS, StoredMinuteCounts, bucket_of, lines};
use hourhand_store::{KindMinuteCounts, SessionId, Store};
use hourhand_util::units::rfc3339;
use tokio::runtime::Runtime;

use super::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores, on_one_store};

const BUCKET: &str = "hourhand.charts";
const DAY: u64 = 24 * 60;

on_both_stores! {
    runners_keep_each_run_once_in_a_ring_of_bounded_steps
}

on_one_store! {
    Sqlite:
        the_page_shows_a_week_for_a_kind_or_a_queue;
}

/// A store's minutes and steps.
struct Counts {
    io: Runtime,
    store: Arc<dyn Store>,
    /// The first minute of the current step.
    now: u64,
}

impl Counts {
    fn of(store: &TestStore) -> Self {
        store.initialize();
        let (io, store) = (Runtime::new().expect("a runtime"), store.open());
        let now = io.block_on(store.counts()).expect("counts").now_ms / 600_000 * 10;
        Self { io, store, now }
    }

    fn report(&self, session: &str, counts: &[KindMinuteCounts]) {
        self.io
            .block_on(
                self.store
                    .add_minute_counts(&SessionId(session.into()), 1, counts),
            )
            .expect("counted");
    }

    fn set_entry(&self, minute: u64, text: &str) {
        let bucket = Name::new(BUCKET).expect("a name");
        self.io
            .block_on(self.store.set_state(&bucket, &key(minute), text.as_bytes()))
            .expect("set");
    }

    fn set_step(&self, kinds: &[KindMinuteCounts]) {
        self.set_entry(
            kinds[0].minute,
            &format!("{}\n{}", kinds[0].minute, lines(kinds.iter())),
        );
    }

    /// The text and the version of a step's entry.
    fn entry(&self, minute: u64) -> Option<(String, u64)> {
        let bucket = Name::new(BUCKET).expect("a name");
        let found = self
            .io
            .block_on(self.store.read_state(&bucket, &[key(minute)]))
            .expect("read");
        let found = found.values.into_iter().next()??;
        Some((
            String::from_utf8(found.value.to_vec()).expect("text"),
            found.version,
        ))
    }

    fn step(&self, minute: u64) -> Vec<KindMinuteCounts> {
        let text = self.entry(minute).map(|(text, _)| text).unwrap_or_default();
        assert!(
            text.is_empty() || text.starts_with(&format!("{minute}\n")),
            "{minute}: {text}"
        );
        StoredMinuteCounts::read(minute, &text).into_kinds()
    }
}

fn key(minute: u64) -> String {
    (minute / 10 % 1_008).to_string()
}

/// Runs that started after 1 ms and took `ms`.
fn runs(minute: u64, kind: &str, (completed, failed): (u64, u64), ms: u64) -> KindMinuteCounts {
    let mut counts = KindMinuteCounts::new(minute, kind, "");
    (counts.outcomes[0], counts.outcomes[1]) = (completed, failed);
    counts.start_delay[0] = completed + failed;
    counts.run[bucket_of(ms * 1_000)] = completed + failed;
    counts
}

fn runners_keep_each_run_once_in_a_ring_of_bounded_steps(on: StoreKind) {
    let store = on.start();
    let counts = Counts::of(&store);
    let [plain, crowded, expiring] = [20, 30, 40].map(|ago| counts.now - ago);
    let of_version = |minute, handler: &str| KindMinuteCounts {
        handler: handler.into(),
        ..runs(minute, "mail", (2, 1), 5)
    };
    // What a runner of an earlier version has left: two versions of a handler, and a canary's second count.
    let versions = [(0, "0123456789ab"), (9, "ba9876543210"), (9, "c1")];
    counts.report(
        "a",
        &versions.map(|(later, handler)| of_version(plain + later, handler)),
    );
    counts.set_step(&[runs(plain - 7 * DAY, "old", (1_000, 0), 5)]);
    let busy = (0..400).map(|n| runs(crowded + 1, &format!("{n:0100}"), (10, 0), 5));
    counts.report(
        "b",
        &busy
            .chain([runs(crowded, "rare", (0, 1), 5)])
            .collect::<Vec<_>>(),
    );
    counts.set_step(&[runs(expiring, "mail", (50, 0), 5)]);
    counts.report("c", &[runs(expiring + 9, "mail", (5, 0), 5)]);

    let here = Hourhand::new(&store.url(), &["echo"]);
    here.ok(&["enqueue", "echo", "1"]);
    here.ok(&["run", "--until-idle"]);
    assert_eq!(
        counts.step(plain),
        [runs(plain, "mail", (4, 2), 5)],
        "it replaces the step of a week before"
    );
    assert_eq!(
        counts.step(expiring),
        [runs(expiring, "mail", (50, 0), 5)],
        "expired minutes stay counted"
    );
    let kinds = counts.step(crowded);
    assert_eq!(
        (&*kinds[0].kind, &*kinds[kinds.len() - 1].kind),
        ("rare", OTHERS)
    );
    assert_eq!(kinds.iter().map(KindMinuteCounts::runs).sum::<u64>(), 4_001);
    assert!(counts.entry(crowded).expect("an entry").0.len() <= 8_100);
    let own = [counts.now, counts.now + 10]
        .map(|minute| counts.step(minute))
        .concat();
    assert_eq!(
        own.iter()
            .map(|it| (&*it.kind, it.runs()))
            .collect::<Vec<_>>(),
        [("echo", 1)]
    );

    let entries = || [0, 10, 20, 30, 40].map(|ago| counts.entry(counts.now - ago));
    let before = entries();
    assert_eq!(before[1], None, "a step without runs has no entry");
    here.ok(&["run", "--until-idle"]);
    assert_eq!(entries(), before, "a second runner writes nothing");

    assert!(!here.ok(&["state", "list"]).contains(BUCKET));
    let refused = here.run(&["state", "delete", BUCKET, "--yes"]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("reserved for charts"),
        "{refused:?}"
    );
}

/// The text between two marks, without tags.
fn text(page: &str, from: &str, to: &str) -> String {
    let part = page
        .split_once(from)
        .and_then(|(_, rest)| rest.split(to).next());
    let part = part.unwrap_or_else(|| panic!("no {from} in {page}"));
    let words = part.split('<').flat_map(|piece| {
        piece
            .split_once('>')
            .map_or("", |it| it.1)
            .split_whitespace()
    });
    words.collect::<Vec<_>>().join(" ")
}

fn the_page_shows_a_week_for_a_kind_or_a_queue(on: StoreKind) {
    let store = on.start();
    let counts = Counts::of(&store);
    let (recent, night, earlier) = (counts.now - 20, counts.now - 600, counts.now - 3 * DAY);
    // The store's minutes are ahead of the stored step.
    counts.set_step(&[runs(recent, "mail", (1, 0), 5)]);
    counts.report("a", &[runs(recent + 3, "mail", (3, 0), 5)]);
    counts.set_step(&[
        runs(night, "mail", (20, 0), 5),
        runs(night, "pay", (1, 15), 2_000),
    ]);
    counts.set_step(&[
        runs(earlier, "mail", (100, 1), 200),
        runs(earlier, OTHERS, (400, 0), 5),
    ]);
    // From before the clock was set back, and damaged.
    counts.set_step(&[runs(counts.now + DAY, "mail", (7, 7), 5)]);
    counts.set_entry(counts.now - 200, "foreign");

    let here = Hourhand::patient(&store.url(), &[]);
    for (kind, queue) in [("mail", "letters"), ("pay", "money"), ("pay", "refunds")] {
        here.ok(&["enqueue", kind, "--queue", queue, "--delay", "1h"]);
    }
    let (_runner, local) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&local.with_token(&here, "reader", &["--role", "read"]));
    let page = |query: &str| {
        let answer = browser.get(&format!("/charts?{query}"));
        assert_eq!(answer.status, 200, "{query}: {answer:?}");
        answer.text
    };
    let until = |minute: u64| format!("range=6h&until={}", rfc3339(minute * 60_000));
    for (query, completed, failed) in [
        ("range=1h", 3, 0),
        ("range=6h", 3, 0),
        ("", 24, 15),
        ("range=7d", 524, 16),
        ("range=7d&kind=mail", 123, 1),
        ("range=7d&queue=money", 1, 15),
        ("range=7d&queue=money&kind=mail", 0, 0),
        ("queue=unknown", 0, 0),
        ("kind=unknown", 0, 0),
        (&until(night + 10), 21, 15),
        (&until(night), 0, 0),
        (&until(0), 0, 0),
        (&until(counts.now + DAY + 10), 3, 0),
    ] {
        let caption = text(&page(query), "id=\"chart-jobs\"", "</figcaption>");
        assert!(
            caption.ends_with(&format!(" {completed} completed, {failed} failed")),
            "{query}: {caption}"
        );
    }

    let week = page("range=7d");
    assert_eq!(
        text(&week, "<tbody>", "</tbody>"),
        "mail 124 1 (0.8 %) 250 ms 250 ms 1 ms 1 ms pay 16 15 (93 %) 2.5 s 2.5 s 1 ms 1 ms Not counted by kind 400 0 5 ms 5 ms 1 ms 1 ms"
    );
    assert!(
        week.contains("href=\"./charts?kind=pay&amp;range=7d\""),
        "{week}"
    );
    // The bar with the failures leads to six hours that have them.
    let bar = week
        .split("<a href=\".")
        .find(|bar| bar.contains(": 15 failed"))
        .expect("the bar");
    let closer = browser
        .get(
            &bar.split('"')
                .next()
                .expect("an address")
                .replace("&amp;", "&"),
        )
        .text;
    assert!(
        closer.contains("per 10 minutes") && closer.contains(": 15 failed"),
        "{closer}"
    );

    // A zero is not the same as a time before the first step, or as a kind that may be among the others.
    for (query, has_no_data, may_be_low) in [
        ("range=24h", false, false),
        ("range=7d&kind=mail", true, false),
        ("range=7d&kind=pay", true, true),
    ] {
        let page = page(query);
        let gaps = (
            page.contains(": no data"),
            page.contains("not counted by kind"),
        );
        assert_eq!(gaps, (has_no_data, may_be_low), "{query}");
    }
    let about = |queue| {
        text(
            &page(&format!("queue={queue}")),
            "id=\"about-queue\"",
            "</p>",
        )
    };
    assert!(
        about("money").contains("also their runs in refunds") && !about("letters").contains("also")
    );

    for wrong in [
        "range=2d",
        "until=yesterday",
        "range=1h&until=2026-01-01T00:00:00Z",
        "kind=%3Cb%3E",
        "queue=a+b",
    ] {
        assert_eq!(
            browser.get(&format!("/charts?{wrong}")).status,
            400,
            "{wrong}"
        );
    }
    let bound = local.with_token(&here, "bound", &["--role", "read", "--queues", "money"]);
    assert_eq!(
        Browser::sign_in(&bound).get("/charts?queue=money").status,
        403
    );
}
