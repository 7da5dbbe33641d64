use super::*;

/// A histogram with these counts at these indexes.
fn buckets(counts: &[(usize, u64)]) -> [u64; BUCKETS] {
    let mut buckets = [0; BUCKETS];
    for (index, count) in counts {
        buckets[*index] = *count;
    }
    buckets
}

#[test]
fn steps_and_events_are_read_summed_and_written() {
    let mut counts = StoredMinuteCounts::read(7, "\nmail - 0:1 43:4 44:2\n")
        .into_kinds()
        .remove(0);
    counts.add(&counts.clone());
    assert_eq!(
        ([counts.steps, counts.events], counts.succeeded()),
        ([8, 4], 14)
    );
    assert_eq!(lines([&counts].into_iter()), "mail - 0:2 43:8 44:4\n");
}

#[test]
fn a_quantile_is_at_most_the_limit_of_its_bucket() {
    let hundred = buckets(&[(0, 50), (1, 49), (9, 1)]);
    for (quantile, limit) in [
        (0.0, 1_000),
        (0.5, 1_000),
        (0.51, 2_500),
        (0.99, 2_500),
        (0.991, 1_000_000),
        (1.0, 1_000_000),
    ] {
        assert_eq!(quantile_us(&hundred, quantile), Some(limit), "{quantile}");
    }

    assert_eq!(
        quantile_us(&buckets(&[(3, 1)]), 0.5),
        Some(10_000),
        "a single one"
    );
    assert_eq!(
        quantile_us(&buckets(&[(17, 1)]), 0.5),
        Some(u64::MAX),
        "longer than all limits"
    );
    assert_eq!(quantile_us(&buckets(&[]), 0.99), None);
}

#[test]
fn runs_and_failures_are_counted_apart_from_other_outcomes() {
    let kind = KindMinuteCounts {
        outcomes: [1, 2, 3, 4, 5, 6, 7],
        run: buckets(&[(0, 20), (17, 3)]),
        ..KindMinuteCounts::new(7, "mail", "0123456789ab")
    };
    assert_eq!((kind.runs(), kind.failed()), (23, 5));

    let mut both = kind.clone();
    both.add(&kind);
    assert_eq!((both.runs(), both.failed(), both.outcomes[6]), (46, 10, 14));
}

#[test]
fn a_minute_round_trips_and_ignores_a_repeated_report() {
    let session = SessionId("s1".into());
    let mut minute = StoredMinuteCounts::default();
    let mail = KindMinuteCounts {
        outcomes: [3, 0, 0, 0, 0, 0, 1],
        ..KindMinuteCounts::new(7, "mail", "0123456789ab")
    };
    let others = KindMinuteCounts {
        run: buckets(&[(17, u64::MAX)]),
        ..KindMinuteCounts::new(7, OTHERS, "")
    };

    assert!(minute.add((&session, 1), [&mail, &others].into_iter()));
    assert_eq!(
        minute.text(),
        format!(
            "s1 1\nmail 0123456789ab 0:3 6:1\n(other) - 42:{}\n",
            u64::MAX
        ),
        "lua/records/add_minute_counts.lua knows this form"
    );
    assert_eq!(StoredMinuteCounts::read(7, &minute.text()), minute);
    assert!(!minute.add((&session, 1), [&mail].into_iter()), "a repeat");
}

#[test]
fn malformed_parts_of_a_minute_are_skipped() {
    assert_eq!(
        StoredMinuteCounts::read(7, "foreign"),
        StoredMinuteCounts::default()
    );
    let odd = StoredMinuteCounts::read(7, "s\nmail\nmail - 0:x 99:1 1 2:5\n").into_kinds();
    assert_eq!(
        odd,
        [KindMinuteCounts {
            outcomes: [0, 0, 5, 0, 0, 0, 0],
            ..KindMinuteCounts::new(7, "mail", "")
        }]
    );
}

#[test]
fn causes_keep_their_places_in_the_stored_text() {
    let mut counts = KindMinuteCounts::new(7, "k", "");
    counts.count_expired(true);
    counts.count_expired(false);
    for reason in [
        FailureReason::Error,
        FailureReason::Timeout,
        FailureReason::Expired,
    ] {
        counts.count_reason(reason);
    }

    let text = lines([&counts].into_iter());
    assert_eq!(text, "k - 115:2 116:1 117:1 121:1 130:1\n");
    assert_eq!(
        StoredMinuteCounts::read(7, &format!("\n{text}")).into_kinds(),
        [counts]
    );
}

#[test]
fn every_stored_count_is_summed_and_written_back() {
    let line = |handler: &str, factor: usize| {
        let words: Vec<String> = (0..139)
            .map(|index| format!("{index}:{}", (index + 1) * factor))
            .collect();
        format!("k {handler} {}\n", words.join(" "))
    };

    for handler in ["-", "0123456789ab", "c1"] {
        let mut counts = parse_line(7, line(handler, 1).trim_end()).expect("a line");
        counts.add(&counts.clone());
        assert_eq!(lines([&counts].into_iter()), line(handler, 2));
    }
}

#[test]
fn short_runs_of_a_canary_are_not_steps() {
    let counts = parse_line(7, "k c1 43:4 44:2").expect("a line");

    assert_eq!((counts.steps, counts.events), (0, 0));
    assert_eq!(counts.fine.expect("histograms")[0][..2], [4, 2]);
}
