use serde_json::json;

use super::*;

const KEY: &str = "sk_live_0123456789abcdefghijklmnopqrstuv";

fn message(scrub: &SecretScrubber, text: &str) -> String {
    scrub.redact_and_truncate(text.to_owned(), 1_000)
}

#[test]
fn a_secret_is_found_however_it_is_written() {
    let redact =
        |secret: &str, text: &str| SecretScrubber::for_test(&[("k", secret)], &[]).redacted(text);
    for text in [
        "q1+Zx/9w==",
        r"q1+Zx\/9w==",
        "q1%2BZx/9w%3D%3D",
        "q1%2bZx%2f9w==",
        r"q1\u002BZx/9w\u003d=",
    ] {
        assert_eq!(
            redact("q1+Zx/9w==", &format!("a {text} b")),
            "a (secret k) b",
            "{text}"
        );
    }
    assert_eq!(
        redact("tok~en va\"l", r#"{"x":"tok~en va\"l"}"#),
        r#"{"x":"(secret k)"}"#
    );
    assert_eq!(
        redact("tok~en val", "?a=tok%7een+val&b=tok~en%20val"),
        "?a=(secret k)&b=(secret k)"
    );
    assert_eq!(
        redact(
            "grüße €😀",
            r"gr\u00fc\u00DFe \u20ac\ud83d\ude00, gr%C3%BC%c3%9fe+€😀, gr\xc3\xbc\u{df}e €😀"
        ),
        "(secret k), (secret k), (secret k)"
    );
    assert_eq!(redact("a\\b\\", r"a\\b\\ a\b\"), "(secret k) (secret k)");
    for text in [
        r#"{"m":"{\"k\":\"va l\\\"x\\\\y\"}"}"#,
        r#"{"m":"{\"k\":\"va l\\u0022x\\\\y\"}"}"#,
    ] {
        assert_eq!(
            redact("va l\"x\\y", text),
            r#"{"m":"{\"k\":\"(secret k)\"}"}"#,
            "JSON within JSON"
        );
    }
    assert_eq!(
        redact("a%41\"b", r#"a%41\"b a%2541%22b"#),
        "(secret k) (secret k)",
        "it has an escape itself"
    );
    assert_eq!(
        redact("+-+-", "a+-+-+-b %2b-%2B%2d"),
        "a(secret k)+-b (secret k)"
    );
    let others = r"abc abdc %61%62%63 \u0061 \u{ \ud83d \x4 % \";
    assert_eq!(redact("abcd", others), others);
    assert_eq!(redact("abc", "abc"), "abc", "too short");
}

#[test]
fn each_line_of_a_secret_is_found_in_texts_that_people_read() {
    let pem = "-----BEGIN KEY-----\nAAAAfirstline\r\nBBBBsecondline\n-----END KEY-----\n";
    let scrub = SecretScrubber::for_test(
        &[
            ("pem", pem),
            ("account", r#"{"key": "one\nCCCCinsideJSON\n"}"#),
        ],
        &["/to"],
    );
    scrub.learn_hidden_values(br#"{"to": "Ada\n12 St James Square"}"#);

    assert_eq!(message(&scrub, &format!("a {pem}")), "a (secret pem)");
    let indented = "| -----BEGIN KEY-----\n| AAAAfirstline\n| BBBBsecondline.";
    assert_eq!(
        message(&scrub, indented),
        "| (secret pem)\n| (secret pem)\n| (secret pem)."
    );

    // A journal keeps such a line of a hidden value in its inputs, and a replay must give the same message.
    assert_eq!(
        message(&scrub, "CCCCinsideJSON | 12 St James Square."),
        "(secret account) | 12 St James Square."
    );

    // A replay would put the whole secret in place of a line's mark.
    assert_eq!(scrub.redacted(indented), indented);

    let ruled = SecretScrubber::for_test(
        &[("k", &format!("the first line\n{}", "-".repeat(72)))],
        &[],
    );
    let table = format!("{}\n", "-".repeat(78)).repeat(400);
    assert_eq!(ruled.redacted(&table), table);
}

#[test]
fn the_longest_secret_wins_and_marks_are_left_alone() {
    let all = SecretScrubber::for_test(
        &[
            ("short", "topsecret"),
            ("long", "topsecret-and-more"),
            ("odd", "secret short"),
        ],
        &[],
    );
    let mut marked = all.redacted("topsecret-and-more, topsecret");
    assert_eq!(marked, "(secret long), (secret short)");
    assert_eq!(message(&all, &marked), marked);
    all.unredact(&mut marked);
    assert_eq!(marked, "topsecret-and-more, topsecret");
}

#[test]
fn a_secret_with_quotes_is_restored_in_json_and_in_plain_text() {
    let quoted = SecretScrubber::for_test(&[("k", "a \"quoted\" one")], &[]);
    for text in [r#"{"a":"a \"quoted\" one"}"#, "a \"quoted\" one"] {
        let mut back = quoted.redacted(text);
        assert!(back.contains("(secret k)"), "{back}");
        quoted.unredact(&mut back);
        assert_eq!(back, text);
    }
}

#[test]
fn a_secret_that_the_handler_has_cut_is_marked() {
    let scrub = SecretScrubber::for_test(&[("k", KEY)], &[]);
    for bytes in 8..=KEY.len() {
        for after in ["", "\nmore", "\" }", "... and more"] {
            let text = format!("status 401: {}{after}", &KEY[..bytes]);
            assert_eq!(
                message(&scrub, &text),
                format!("status 401: (secret k){after}")
            );
        }
    }

    let other = "sk_live_ begins the keys of that server";
    assert_eq!(message(&scrub, other), other);
    assert_eq!(
        scrub.redacted(&KEY[..20]),
        KEY[..20],
        "data keeps what a replay could not restore"
    );
}

#[test]
fn the_limit_of_a_message_never_splits_a_secret() {
    let scrub = SecretScrubber::for_test(&[("k", KEY)], &[]);
    for before in 50..110 {
        let cut = scrub.redact_and_truncate(
            format!("{}{KEY}{}", "x".repeat(before), "x".repeat(50)),
            100,
        );
        assert!(cut.len() <= 100 && !cut.contains("sk"), "{cut}");
    }
}

#[test]
fn marks_do_not_reveal_whether_a_guessed_byte_is_right() {
    let scrub = SecretScrubber::for_test(&[("k", KEY)], &[]);
    for known in (0..KEY.len()).filter(|known| known % 8 != 7) {
        for after in ["", " and much more"] {
            let shown = |guess: &str| {
                let shown = message(&scrub, &format!("{}{guess}{after}", &KEY[..known]));
                (shown.len(), shown.contains("(secret k)"))
            };
            assert_eq!(
                shown(&KEY[known..=known]),
                shown("#"),
                "after {known} bytes"
            );
        }
    }
}

#[test]
fn values_at_and_below_a_pointer_are_hidden_wherever_they_appear() {
    let scrub = SecretScrubber::for_test(&[], &["/card", "/none"]);
    let card = json!({"number": "4111 1111 1111 1111", "zip": 10115, "cvc": 123, "to": ["ada@a.test"], "ok": true});
    scrub.learn_hidden_values(
        json!({"card": card, "shop": "corner"})
            .to_string()
            .as_bytes(),
    );
    scrub.learn_hidden_values(b"no JSON");

    assert_eq!(
        scrub.redacted(
            "x4111+1111+1111+1111, ?to=ada%40a.test, 10115 at 1710115000, 123 true corner"
        ),
        "x(hidden), ?to=(hidden), (hidden) at 1710115000, 123 true corner"
    );
}

#[test]
fn a_hidden_value_spares_the_names_and_literals_of_json_and_other_urls() {
    let scrub = SecretScrubber::for_test(&[], &["/user"]);
    let user = json!([
        "true",
        "message",
        "ada@a.test",
        "https://ann.example/x",
        "a b ".repeat(5_000)
    ]);
    scrub.learn_hidden_values(json!({"user": user}).to_string().as_bytes());

    assert_eq!(
        scrub.redacted(r#"{"strict":true,"message_id":"message","ada@a.test":1}"#),
        r#"{"strict":true,"message_id":"(hidden)","(hidden)":1}"#
    );
    assert_eq!(
        message(&scrub, r#"no user "message": gone"#),
        r#"no user "(hidden)": gone"#
    );
    assert_eq!(
        message(&scrub, "cannot reach https://api.io"),
        "cannot reach https://api.io"
    );
    assert_eq!(
        message(&scrub, "cannot reach https://ann.exampl"),
        "cannot reach (hidden)"
    );
    assert_eq!(scrub.value_bytes_max(), 4 << 10);
}

#[test]
fn many_values_and_repetitive_ones_take_linear_time() {
    let scrub = SecretScrubber::for_test(&[], &["/all"]);
    let mut all: Vec<String> = (0..10_000).map(|n| format!("user-{n}@a.test")).collect();
    let text = all.join(" ");
    all.push(format!("{}b", "a".repeat(100_000)));
    scrub.learn_hidden_values(json!({"all": all}).to_string().as_bytes());
    assert_eq!(scrub.redacted(&text), [HIDDEN_MARK; 10_000].join(" "));
    // Comparing at each position would take 10,000,000,000 steps.
    assert!(scrub.redacted(&"a".repeat(200_000)).contains(HIDDEN_MARK));
}

#[test]
fn a_handler_without_secrets_and_pointers_has_no_scrubber() {
    assert!(!SecretScrubber::new(&[&Grants::default()]).is_active());
}

#[test]
fn a_colour_inside_a_secret_does_not_hide_it_in_an_error() {
    let scrub = SecretScrubber::for_test(&[("k", KEY)], &[]);
    let (start, end) = KEY.split_at(10);

    let coloured = format!("rejected {start}\u{1b}[1;31m{end}\u{1b}[0m");
    assert_eq!(message(&scrub, &coloured), "rejected (secret k)");
}
