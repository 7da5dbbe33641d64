use super::*;
use crate::canary::Ramp;

#[test]
fn a_record_survives_a_round_trip() {
    let mut all = Canaries::default();
    let canary = Canary::new(
        Versions::of_modules("1".into(), "2".into()),
        Ramp::fixed(5),
        1_000,
        1,
    );
    all.begin(&[Name::new("mail").unwrap()], canary, "test");

    assert_eq!(Canaries::read(&all.record()), Ok(all));
    assert_eq!(Canaries::read(""), Ok(Canaries::default()));
}

#[test]
fn a_record_in_an_unknown_format_is_rejected() {
    let refused = Canaries::read("{\"kinds\":{\"mail\":{}}}")
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("cannot be read by this version"),
        "{refused}"
    );
}
