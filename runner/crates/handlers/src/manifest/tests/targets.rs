//! The grant for all public hosts, and the targets of secrets.

use hourhand_sandbox::SecretScrubber;

use super::*;

const ANY_HOST: &str = "https://*";
const ONE_HOST: &str = "https://a.b.c";
const SUBDOMAINS: &str = "https://*.b.c";

/// The targets that a handler gets: those that may be private, and the others.
fn granted_targets(
    manifest: &[&str],
    ceiling: Option<&[&str]>,
    asked: Option<&[&str]>,
) -> [Vec<String>; 2] {
    let http = asked.map(|list| {
        list.iter()
            .map(|text| OriginPattern::parse(text).unwrap())
            .collect()
    });
    let ceiling = ceiling
        .map(|list| format!("[ceiling.allow]\nhttp = {list:?}"))
        .unwrap_or_default();
    let module = module_metadata(RequestedGrants {
        http,
        ..RequestedGrants::default()
    });
    let manifest = parse_valid(&format!("allow.http = {manifest:?}"));

    let http = effective_settings(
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
            .map(OriginPattern::to_string)
            .collect()
    })
}

#[test]
fn a_target_reaches_private_networks_only_if_every_list_names_it() {
    assert_eq!(
        granted_targets(&[ANY_HOST, ONE_HOST], None, None),
        [[ONE_HOST], [ANY_HOST]]
    );
    assert_eq!(
        granted_targets(&[ANY_HOST], None, Some(&[ONE_HOST])),
        [vec![], vec![ONE_HOST]]
    );
    assert_eq!(
        granted_targets(&[ANY_HOST], Some(&[SUBDOMAINS]), None),
        [vec![], vec![SUBDOMAINS]]
    );
    assert_eq!(
        granted_targets(&[ONE_HOST], Some(&[ANY_HOST]), None),
        [vec![], vec![ONE_HOST]]
    );
    assert_eq!(
        granted_targets(&[ONE_HOST], None, Some(&["https://*:*"])),
        [vec![], vec![ONE_HOST]]
    );
    assert_eq!(
        granted_targets(&[SUBDOMAINS], Some(&[ANY_HOST, ONE_HOST]), None),
        [[ONE_HOST], [SUBDOMAINS]]
    );
    assert_eq!(
        granted_targets(&[ANY_HOST, SUBDOMAINS], None, Some(&[ANY_HOST, ONE_HOST])),
        [vec![ONE_HOST], vec![ANY_HOST, SUBDOMAINS]]
    );
    assert_eq!(
        granted_targets(&["https://*:*"], Some(&[ANY_HOST]), None),
        [vec![], vec![ANY_HOST]]
    );
    assert_eq!(
        granted_targets(&[ANY_HOST], Some(&["http://*"]), None),
        [[""; 0]; 2]
    );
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
        let problems = parse_errors(&format!(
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
    let grants = effective_for(
        manifest,
        &RuntimeOperatorSettings {
            uses_placeholders: true,
            ..RuntimeOperatorSettings::default()
        },
    )
    .grants;
    assert!(
        grants.secrets.is_empty() && grants.certificates[0].certificate.is_none(),
        "{grants:?}"
    );

    let forbidden = operator("[secrets]\na = { env = 'SECRET_A' }\n[ceiling.allow]\nsecrets = []");
    assert_eq!(effective_for(manifest, &forbidden).grants.certificates, []);
}

const FROM_VARIABLE: &str =
    "[allow]\nhttp = [{ env = 'API' }]\nsecrets.a = { to = { env = 'API' }, header = 'x-key' }";

fn operator_with_api(ceiling: &str, url: Option<&str>) -> RuntimeOperatorSettings {
    let mut operator = operator(&format!("secrets.a.env = 'SECRET_A'\n[ceiling]\n{ceiling}"));
    operator
        .environment
        .extend(url.map(|url| ("API".to_owned(), url.to_owned())));
    operator
}

#[test]
fn one_variable_gives_the_address_its_grant_and_the_target_of_its_secret() {
    let url = "https://a.b.c/v2?key=0123456789abcdef";
    let server = OriginPattern::parse(ONE_HOST).unwrap();

    let grants = effective_for(
        FROM_VARIABLE,
        &operator_with_api("env = ['API']", Some(url)),
    )
    .grants;
    assert_eq!(grants.env, [("API".to_owned(), url.to_owned())]);
    assert_eq!(grants.secrets[0].injections[0].to, server);
    assert_eq!(
        SecretScrubber::new(&[&grants]).redacted(url),
        "https://a.b.c/v2?key=(secret API)"
    );
    assert_eq!(grants.http.allow, [server]);

    let elsewhere = operator_with_api("env = ['API']\nallow.http = ['https://other']", Some(url));
    assert_eq!(
        effective_for(FROM_VARIABLE, &elsewhere).grants.http.allow,
        []
    );
}

#[test]
fn a_handler_does_not_load_until_its_variable_has_a_url() {
    for (ceiling, url, expected) in [
        ("", None, "[ceiling] env in hourhand.toml lists, got API"),
        ("env = ['API']", None, "which is not set"),
        ("env = ['API']", Some("https://*"), "allow.http: API: "),
    ] {
        let manifest = parse_valid(FROM_VARIABLE);
        let operator = operator_with_api(ceiling, url);
        let problems =
            effective_settings(&name("k"), None, Some(&manifest), &operator).unwrap_err();

        assert!(problems.to_string().contains(expected), "{problems}");
    }
}

#[test]
fn a_check_only_notes_that_the_variable_is_not_set() {
    let checker = RuntimeOperatorSettings {
        runs_no_jobs: true,
        ..operator_with_api("env = ['API']", None)
    };

    let notes = effective_for(FROM_VARIABLE, &checker).notes;

    assert!(notes[0].contains("API is not set here"), "{notes:?}");
}
