//! Converts a past of layout 1 or 2. Its header had no field for marks, and kept three of them as leading zeros.

use hourhand_store::history::{finished_state, netstring};
use hourhand_store::migration::{EarlierCompletion, OldMarks, OldPast};

/// The past in today's form. `None` if it doesn't have the old one.
pub(super) fn convert_past(bytes: &[u8]) -> Option<(Vec<u8>, Option<EarlierCompletion>)> {
    let header_end = bytes.iter().position(|byte| *byte == b'\n')?;
    let header = std::str::from_utf8(&bytes[..header_end]).ok()?;
    let fields: Vec<&str> = header.split(' ').collect();
    let [
        state,
        attempt,
        max_attempts,
        crashes,
        due,
        order,
        size,
        expire,
        forget,
        session,
        token,
        events,
    ] = fields[..]
    else {
        return None;
    };

    let body = &bytes[header_end + 1..];
    let mut history = body;
    netstring(&mut history)?;
    let result = &body[..body.len() - history.len()];

    let converted = OldPast {
        end: finished_state(state),
        crashes: crashes.parse().ok()?,
        session,
        marks: marks_in_zeros(max_attempts, events),
        history,
    }
    .convert();

    let max_attempts: u32 = max_attempts.parse().ok()?;
    let events: u64 = events.parse().ok()?;
    let session = converted.session;
    let marks = converted.marks;
    let header = format!(
        "{state} {attempt} {max_attempts} {crashes} {due} {order} {size} {expire} {forget} {session} {token} {events} {marks}\n"
    );
    let past = [header.as_bytes(), result, &converted.history].concat();
    Some((past, converted.completion_before_requeue))
}

/// The count of events had one leading zero, one more if the job had run, and two more if it was requeued. The limit of
/// attempts had one if no run was a start. `None` without any zero.
fn marks_in_zeros(max_attempts: &str, events: &str) -> Option<OldMarks> {
    let leading_zeros = |number: &str| {
        number
            .len()
            .saturating_sub(number.trim_start_matches('0').len().max(1))
    };

    let bits = leading_zeros(events).checked_sub(1)?;
    let has_run = bits % 2 == 1;
    Some(OldMarks {
        has_run,
        has_started: has_run && leading_zeros(max_attempts) == 0,
        was_requeued: bits >= 2,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_zeros_become_marks_and_a_converted_past_stays() {
        for (old_counts, new_counts) in [
            ("5 0 9 7 0 0 0 - 0 0", "5 0 9 7 0 0 0 - 0 0 -"),
            ("5 0 9 7 0 0 0 - 0 00", "5 0 9 7 0 0 0 - 0 0 -"),
            ("5 0 9 7 0 0 0 s 4 000", "5 0 9 7 0 0 0 s 4 0 ran,started"),
            (
                "05 0 9 7 0 0 0 \u{1e}s 4 000",
                "5 0 9 7 0 0 0 s 4 0 conflicts,ran",
            ),
            ("00 0 9 7 0 0 0 - 0 000", "0 0 9 7 0 0 0 - 0 0 ran"),
            ("5 0 9 7 0 0 0 - 0 0000", "5 0 9 7 0 0 0 - 0 0 requeued_us"),
        ] {
            let (converted, _) =
                convert_past(format!("w 0 {old_counts}\n2:ok,").as_bytes()).expect("an old past");
            assert_eq!(
                String::from_utf8_lossy(&converted),
                format!("w 0 {new_counts}\n2:ok,")
            );
            assert_eq!(convert_past(&converted), None);
        }
    }
}
