use super::*;
use crate::canary::CanaryRamp;

#[test]
fn a_record_survives_a_round_trip() {
    let mut all = CanariesRecord::default();
    let canary = Canary::new(
        CanaryVersions::from_modules("1".into(), "2".into()),
        CanaryRamp::fixed(5),
        1_000,
        1,
    );
    all.begin(&[Name::new("mail").unwrap()], canary, "test");

    assert_eq!(CanariesRecord::parse(&all.to_json()), Ok(all));
    assert_eq!(CanariesRecord::parse(""), Ok(CanariesRecord::default()));
}

#[test]
fn a_record_in_an_unknown_format_is_rejected() {
    let refused = CanariesRecord::parse("{\"kinds\":{\"mail\":{}}}")
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("cannot be read by this version"),
        "{refused}"
    );
}
