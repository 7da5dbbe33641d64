//! Size limits of one store call (rule 6). All code that splits work into calls uses them.

/// Most items in one call; this keeps a script under its 5 ms (rule 6). Callers split larger work
/// into calls. A store never splits a call, because a call is atomic.
pub const BATCH_MAX: usize = 250;

/// Most payload bytes in one call with more than one job (rule 6). A larger payload gets a call of
/// its own.
pub const BATCH_PAYLOAD_BYTES_MAX: usize = 256 << 10;

/// The size of a call that is being filled.
#[derive(Debug, Default)]
pub struct StoreCallSize {
    items: usize,
    bytes: usize,
}

impl StoreCallSize {
    /// Adds items to the call if they fit. An empty call accepts any size, so an oversized item
    /// gets a call of its own.
    pub fn add(&mut self, items: usize, bytes: usize) -> bool {
        let fits = self.items + items <= BATCH_MAX && self.bytes + bytes <= BATCH_PAYLOAD_BYTES_MAX;
        if !fits && self.items > 0 {
            return false;
        }

        self.items += items;
        self.bytes += bytes;
        true
    }
}

/// Splits items into calls, keeping their order.
pub fn calls<T>(
    items: impl IntoIterator<Item = T>,
    size_in_bytes: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut calls: Vec<Vec<T>> = Vec::new();
    let mut size = StoreCallSize::default();

    for item in items {
        let item_bytes = size_in_bytes(&item);
        match calls.last_mut() {
            Some(last) if size.add(1, item_bytes) => last.push(item),
            _ => {
                size = StoreCallSize {
                    items: 1,
                    bytes: item_bytes,
                };
                calls.push(vec![item]);
            }
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call_lengths(items: &[usize]) -> Vec<usize> {
        calls(items, |bytes| **bytes).iter().map(Vec::len).collect()
    }

    #[test]
    fn a_call_is_full_by_count_or_by_bytes_and_a_larger_item_travels_alone() {
        assert_eq!(call_lengths(&[]), [0; 0]);
        assert_eq!(
            call_lengths(&[1; 2 * BATCH_MAX + 1]),
            [BATCH_MAX, BATCH_MAX, 1]
        );
        let half = BATCH_PAYLOAD_BYTES_MAX / 2;
        assert_eq!(call_lengths(&[half, half, 1]), [2, 1]);
        assert_eq!(call_lengths(&[1, 3 * half, 1, 1]), [1, 1, 2]);
        assert_eq!(call_lengths(&[3 * half, 0]), [1, 1]);
    }
}
