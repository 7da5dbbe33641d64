use super::*;

fn text(text: &str) -> SqlValue {
    SqlValue::Text(text.to_owned())
}

/// The bytes are those that PostgreSQL's `send` functions return.
#[test]
fn the_bytes_of_the_server_become_text_and_the_same_bytes_again() {
    for (type_oid, hex, expected) in [
        (BOOL, "01", SqlValue::Boolean(true)),
        (INT2, "fffe", SqlValue::Integer(-2)),
        (INT8, "000000002fee_b866", SqlValue::Integer(804_173_926)),
        (FLOAT4, "3f8ccccd", SqlValue::Real(1.1)),
        (
            FLOAT8,
            "fff0000000000000",
            SqlValue::Real(f64::NEG_INFINITY),
        ),
        (NUMERIC, "0000_0000_0000_0002", text("0.00")),
        (NUMERIC, "0002_0000_4000_0002_000c_1388", text("-12.50")),
        (NUMERIC, "0001_0002_0000_0000_0001", text("100000000")),
        (NUMERIC, "0001_fffe_0000_0005_03e8", text("0.00001")),
        (DATE, "fffff1bd", text("1990-01-02")),
        (TIME, "00000000d693a401", text("01:00:00.000001")),
        (
            TIMESTAMPTZ,
            "ffffffffffffffff",
            text("1999-12-31T23:59:59.999999Z"),
        ),
        (
            UUID,
            "6f1b0c1e8f0a4c7e9d550123456789ab",
            text("6f1b0c1e-8f0a-4c7e-9d55-0123456789ab"),
        ),
        (INET, "02200004c0000207", text("192.0.2.7")),
        (JSONB, "017b7d", SqlValue::Json("{}".to_owned())),
        // An enum.
        (70_000, "6e6577", text("new")),
        (
            1009,
            "00000000_00000000_00000019",
            SqlValue::Texts(Vec::new()),
        ),
        (
            1007,
            "00000001_00000001_00000017_00000002_00000001_00000004_00000007_ffffffff",
            SqlValue::Texts(vec![Some("7".to_owned()), None]),
        ),
    ] {
        let bytes = const_hex::decode(hex.replace('_', "")).unwrap();
        assert_eq!(
            decode_reversibly(type_oid, true, Some(&bytes)),
            expected,
            "{hex}"
        );
    }
}

#[test]
fn a_value_without_an_exact_text_stays_bytes() {
    for (type_oid, hex) in [
        (BYTEA, "61"),
        // Not a number, infinity, a network, and an array that begins at 0.
        (NUMERIC, "00000000c0000000"),
        (TIMESTAMP, "7fffffffffffffff"),
        (INET, "02180004c0000200"),
        (1005, "000000010000000000000015000000010000000000000002ffff"),
    ] {
        let bytes = const_hex::decode(hex).unwrap();
        assert_eq!(
            decode_reversibly(type_oid, true, Some(&bytes)),
            SqlValue::Bytes(bytes)
        );
    }
}

#[test]
fn any_bytes_of_any_type_come_back_without_a_panic() {
    let types = ARRAYS
        .into_iter()
        .flat_map(|(array, element)| [array, element]);

    for (type_oid, seed) in types.flat_map(|oid| (0..2_000_u32).map(move |seed| (oid, seed))) {
        let hash = ring::digest::digest(&ring::digest::SHA512, &seed.to_be_bytes());
        // Most bytes of real values are small.
        let shrink = |byte: &u8| [0, 0, 0, 1, 4, 0xff, *byte, *byte][usize::from(byte % 8)];
        let bytes: Vec<u8> = hash
            .as_ref()
            .iter()
            .take(seed as usize % 33)
            .map(shrink)
            .collect();

        let value = decode_reversibly(type_oid, true, Some(&bytes));
        assert_eq!(encode(type_oid, true, &value), Some(bytes), "{type_oid}");
    }
}
