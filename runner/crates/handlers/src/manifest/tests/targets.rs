//! The grant for all public hosts, and the targets of secrets.

use super::*;

const ANY: &str = "https://*";
const ONE: &str = "https://a.b.c";
const BELOW: &str = "https://*.b.c";

/// The targets that a handler gets: those that may be private, and the others.
fn granted(
    manifest: &[&str],
    ceiling: Option<&[&str]>,
    asked: Option<&[&str]>,
) -> [Vec<String>; 2] {
    let http = asked.map(|list| {
        list.iter()
            .map(|text| Origin::parse(text).unwrap())
            .collect()
    });
    let ceiling = ceiling
        .map(|list| format!("[ceiling.allow]\nhttp = {list:?}"))
        .unwrap_or_default();
    let module = module(Asks {
        http,
        ..Asks::default()
    });
    let manifest = read(&format!("allow.http = {manifest:?}"));

    let http = effective(
        &name("k"),
        Some(&module),
        Some(&manifest),
        &operator(&ceiling),
    )
    .unwrap()
    .grants
    .http;

    [true, false].map(|private| {
        http.allow
            .iter()
            .filter(|entry| http.reaches_private(entry) == private)
            .map(Origin::to_string)
            .collect()
    })
}

#[test]
fn a_target_reaches_private_networks_only_if_every_list_names_it() {
    assert_eq!(granted(&[ANY, ONE], None, None), [[ONE], [ANY]]);
    assert_eq!(granted(&[ANY], None, Some(&[ONE])), [vec![], vec![ONE]]);
    assert_eq!(granted(&[ANY], Some(&[BELOW]), None), [vec![], vec![BELOW]]);
    assert_eq!(granted(&[ONE], Some(&[ANY]), None), [vec![], vec![ONE]]);
    assert_eq!(
        granted(&[ONE], None, Some(&["https://*:*"])),
        [vec![], vec![ONE]]
    );
    assert_eq!(granted(&[BELOW], Some(&[ANY, ONE]), None), [[ONE], [BELOW]]);
    assert_eq!(
        granted(&[ANY, BELOW], None, Some(&[ANY, ONE])),
        [vec![ONE], vec![ANY, BELOW]]
    );
    assert_eq!(
        granted(&["https://*:*"], Some(&[ANY]), None),
        [vec![], vec![ANY]]
    );
    assert_eq!(granted(&[ANY], Some(&["http://*"]), None), [[""; 0]; 2]);
}

#[test]
fn a_secret_needs_a_named_target_and_a_certificate_needs_https() {
    for (secrets, expected) in [
        (
            "a = { to = 'https://*', header = 'x' }",
            "would send the secret to any server",
        ),
        (
            "a = { to = 'https://*:*', certificate = true }",
            "would send the secret to any server",
        ),
        (
            "a = { to = 'http://a.b', certificate = true }",
            "expected an https target",
        ),
        (
            "a = { to = 'https://a.b', certificate = true, header = 'x' }",
            "got both",
        ),
        ("a = { certificate = true }", "got no to"),
        (
            "a = { to = 'https://a.b', certificate = true }\nb = { to = 'https://*.b', certificate = true }",
            "expected one certificate for https://a.b",
        ),
    ] {
        let problems = wrong(&format!(
            "[allow]\nhttp = ['https://*:*', 'http://*']\n[allow.secrets]\n{secrets}"
        ));
        assert!(
            matches!(&problems[..], [problem] if problem.contains(expected)),
            "{secrets}: {problems:?}"
        );
    }
}

#[test]
fn a_replay_needs_no_certificate_and_the_handler_gets_none_to_read() {
    let manifest =
        "[allow]\nhttp = ['https://*']\nsecrets.a = { to = 'https://a.b', certificate = true }";
    let grants = of(
        manifest,
        &Operator {
            stands_in: true,
            ..Operator::default()
        },
    )
    .grants;
    assert!(
        grants.secrets.is_empty() && grants.certificates[0].certificate.is_none(),
        "{grants:?}"
    );

    let forbidden = operator("[secrets]\na = { env = 'SECRET_A' }\n[ceiling.allow]\nsecrets = []");
    assert_eq!(of(manifest, &forbidden).grants.certificates, []);
}
