//! Connects to the first address of a name that answers, after RFC 8305.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// How long a TCP connect runs before the next address is tried too.
pub const HEAD_START: Duration = Duration::from_millis(250);
/// A name can have any number of addresses. Only this many are tried.
const ADDRESSES_MAX: usize = 64;
const OPEN_SOCKETS_MAX: usize = 4;

/// Tries IPv6 and IPv4 addresses alternately. The next try begins after `head_start`, or when a try fails.
///
/// # Errors
/// The last failure, or `None` without an address.
pub async fn connect_first<T, E, F: Future<Output = Result<T, E>>>(
    addresses: Vec<SocketAddr>,
    head_start: Duration,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<T, Option<E>> {
    let mut untried = interleave_families(addresses)
        .into_iter()
        .take(ADDRESSES_MAX);
    let mut attempts: Vec<Pin<Box<F>>> = Vec::new();
    let mut last_error = None;

    loop {
        if let Some(address) = untried.next() {
            attempts.push(Box::pin(connect(address)));
        }
        // The oldest attempt makes room for the new one.
        let excess = attempts.len().saturating_sub(OPEN_SOCKETS_MAX);
        attempts.drain(..excess);
        if attempts.is_empty() {
            return Err(last_error);
        }

        let first_finished = poll_fn(|cx| {
            for (index, attempt) in attempts.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.as_mut().poll(cx) {
                    return Poll::Ready((index, result));
                }
            }
            Poll::Pending
        });
        match tokio::time::timeout(head_start, first_finished).await {
            Ok((_, Ok(connection))) => return Ok(connection),
            Ok((index, Err(error))) => {
                attempts.remove(index);
                last_error = Some(error);
            }
            Err(_head_start_elapsed) => {}
        }
    }
}

/// Alternates between IPv6 and IPv4, beginning with the family of the first address.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let (first_family, other_family): (Vec<_>, Vec<_>) = addresses
        .iter()
        .partition(|address| address.is_ipv6() == addresses[0].is_ipv6());

    (0..addresses.len())
        .flat_map(|index| [first_family.get(index), other_family.get(index)])
        .flatten()
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    /// IPv6 addresses with the ports 1 to 10, then IPv4 addresses with 11 and 12. No test connects to them.
    fn addresses() -> Vec<SocketAddr> {
        let host = |port| if port <= 10 { "[::1]" } else { "127.0.0.1" };
        (1..=12)
            .map(|port| format!("{}:{port}", host(port)).parse().unwrap())
            .collect()
    }

    #[tokio::test]
    async fn families_alternate_and_a_failure_starts_the_next_try_at_once() {
        let tried = RefCell::new(Vec::new());
        let hour = Duration::from_secs(3_600);
        let refuse = |address: SocketAddr| {
            tried.borrow_mut().push(address.port());
            std::future::ready(Err::<(), _>(address.port()))
        };

        assert_eq!(
            connect_first(addresses(), hour, refuse).await,
            Err(Some(10))
        );
        assert_eq!(connect_first(Vec::new(), hour, refuse).await, Err(None));
        assert_eq!(*tried.borrow(), [1, 11, 2, 12, 3, 4, 5, 6, 7, 8, 9, 10]);
    }

    #[tokio::test]
    async fn silent_addresses_hold_back_no_other_and_few_are_open_at_once() {
        let sockets = &Rc::new(());
        let connect = |address: SocketAddr| async move {
            let socket = Rc::clone(sockets);
            if address.port() != 10 {
                std::future::pending::<()>().await;
            }
            Ok::<_, ()>(Rc::strong_count(&socket) - 1)
        };
        assert_eq!(
            connect_first(addresses(), Duration::from_millis(1), connect).await,
            Ok(OPEN_SOCKETS_MAX)
        );
    }
}
