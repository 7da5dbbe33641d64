//! Finds the user whose process listens on a TCP port of this machine.

const LOCAL_ADDRESS_COLUMN: usize = 1;
const STATE_COLUMN: usize = 3;
const UID_COLUMN: usize = 7;
const STATE_LISTEN: &str = "0A";

/// The uid of the process that listens on `port`; `None` if it is unknown.
pub(super) fn uid_listening_on(port: u16) -> Option<u32> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .find_map(|path| find_listener_uid(&read(path), port))
}

/// Finds the uid in a socket table of the kernel: `sl local_address rem_address st … uid`.
fn find_listener_uid(table: &str, port: u16) -> Option<u32> {
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (_, port_hex) = fields.get(LOCAL_ADDRESS_COLUMN)?.rsplit_once(':')?;
        let is_listening = *fields.get(STATE_COLUMN)? == STATE_LISTEN;

        if is_listening && u16::from_str_radix(port_hex, 16) == Ok(port) {
            fields.get(UID_COLUMN)?.parse().ok()
        } else {
            None
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_a_listening_port_is_found() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
                     0: 0100007F:1DFC 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  1000        0 1 1\n\
                     1: 0100007F:1DFC 00000000:0000 0A 00000000:00000000 00:00000000 00000000   998        0 2 1\n";
        assert_eq!(
            (
                find_listener_uid(table, 7676),
                find_listener_uid(table, 7677)
            ),
            (Some(998), None)
        );
    }
}
