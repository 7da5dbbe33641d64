//! Formats sizes and counts for messages.

const BINARY_UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

/// A limit, without rounding: `64 MiB`, `1.5 MiB`, `1048577 bytes`. Two sizes that differ never look the same.
pub fn exact_size(bytes: u64) -> String {
    let fits_one_decimal = |unit: u64| u128::from(bytes) * 10 % u128::from(unit) == 0;
    let largest_unit = BINARY_UNITS
        .into_iter()
        .find(|&(unit, _)| bytes >= unit && fits_one_decimal(unit));

    match largest_unit {
        Some((unit, name)) => format!("{} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} bytes"),
    }
}

/// A measured size, in its largest unit: `1.3 MiB`, `12 B`.
pub fn rounded_size(bytes: u64) -> String {
    match BINARY_UNITS.into_iter().find(|&(unit, _)| bytes >= unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} B"),
    }
}

/// A number with its noun: `1 job`, `2 jobs`.
pub fn count_with_noun(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_size_never_rounds() {
        for (bytes, expected) in [
            (0, "0 bytes"),
            (1_000, "1000 bytes"),
            (1 << 20, "1 MiB"),
            ((1 << 20) + 1, "1048577 bytes"),
            ((128 << 20) + (64 << 10), "131136 KiB"),
            (3 << 19, "1.5 MiB"),
            (4 << 30, "4 GiB"),
            (u64::MAX, "18446744073709551615 bytes"),
        ] {
            assert_eq!(exact_size(bytes), expected);
        }
    }
}
