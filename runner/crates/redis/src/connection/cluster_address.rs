//! Parses the URL of a Redis Cluster. Errors name the mistake and never show a password.

use super::address::{Address, ESCAPES, Guides, Question};

const PATH_FORM: &str = "in a cluster, Hourhand uses database 0 alone: end the URL after the hosts, and keep deployments apart with `namespace`";
const ONE_USER: &str =
    "user and password stand once, before the first host, and an @ in them is written %40";
const HOSTS_FORM: &str = "expected only hosts with their ports, separated by commas";

/// Whether a URL names the nodes of a cluster.
pub fn is_cluster(url: &str) -> bool {
    scheme_of(url).is_some()
}

/// The scheme for the servers, and the text after `://`.
fn scheme_of(url: &str) -> Option<(&'static str, &str)> {
    match url.split_once("://")? {
        ("redis+cluster", rest) => Some(("redis", rest)),
        ("rediss+cluster", rest) => Some(("rediss", rest)),
        _ => None,
    }
}

/// Parses `redis+cluster://[user:password@]host[:port][,host[:port]…]`. A few seed nodes are
/// enough: the others are discovered from them. User and password apply to all nodes.
/// `rediss+cluster://` uses TLS.
///
/// # Errors
/// The reason why the URL is invalid. The message quotes no part of the URL.
pub(crate) fn read(url: &str) -> Result<Guides, &'static str> {
    let (scheme, rest) = scheme_of(url).ok_or("expected a URL of a cluster")?;
    // Ignore `?protocol=`, as for a single server: other programs that share the URL may need it.
    let rest = rest.split_once("?protocol=").map_or(rest, |(rest, _)| rest);
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));

    // The password contains an unescaped `/`, `?` or `#`.
    if rest.contains(['#', '?']) || path.contains('@') {
        return Err(ESCAPES);
    }
    if !matches!(path, "" | "0") {
        return Err(PATH_FORM);
    }

    let (login, hosts) = match authority.rsplit_once('@') {
        Some((login, _)) if login.contains('@') => return Err(ONE_USER),
        Some((login, hosts)) => (format!("{login}@"), hosts),
        None => (String::new(), authority),
    };
    // Such text may be a misplaced password, which messages would show as a host name.
    if hosts.contains(['&', ';', '=']) {
        return Err(HOSTS_FORM);
    }

    let hosts: Vec<Address> = hosts
        .split(',')
        .map(|host| Address::read(&format!("{scheme}://{login}{host}")))
        .collect::<Result<_, _>>()?;
    let host_list: Vec<&str> = hosts.iter().map(Address::host_and_port).collect();
    let label = format!("{scheme}+cluster://{}", host_list.join(","));
    let server = Address::read(&format!("{scheme}://{login}host"))?;

    Ok(Guides {
        hosts,
        question: Question::Cluster,
        server: server.info,
        tls: server.tls,
        label,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_read_and_shown_without_user_and_password() {
        for (url, label) in [
            ("redis+cluster://a", "redis+cluster://a:6379"),
            (
                "redis+cluster://a:1,b,[::1]:3/",
                "redis+cluster://a:1,b:6379,[::1]:3",
            ),
            (
                "rediss+cluster://u:p%2F@a:1,b:2/0",
                "rediss+cluster://a:1,b:2",
            ),
            (
                "redis+cluster://a,b?protocol=resp3",
                "redis+cluster://a:6379,b:6379",
            ),
        ] {
            assert_eq!(
                read(url).map(|parsed| parsed.label).as_deref(),
                Ok(label),
                "{url}"
            );
        }
    }

    #[test]
    fn login_applies_to_all_nodes() {
        let parsed =
            read("rediss+cluster://u:p%40@a,b").unwrap_or_else(|problem| panic!("{problem}"));
        assert!(parsed.tls);
        for info in parsed
            .hosts
            .iter()
            .map(|host| &host.info)
            .chain([&parsed.server])
        {
            let settings = info.redis_settings();
            assert_eq!(
                (settings.username(), settings.password()),
                (Some("u"), Some("p@"))
            );
        }
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (url, part) in [
            ("redis+cluster://", "no host"),
            ("redis+cluster://a,,b", "no host"),
            ("redis+cluster://a:x,b", "the port"),
            ("redis+cluster://::1", "in brackets"),
            ("redis+cluster://a/1", "database 0 alone"),
            ("redis+cluster://a/mymaster", "database 0 alone"),
            ("redis+cluster://:S3cr3t/x@a", "%2F"),
            ("redis+cluster://:S3cr3t#x@a", "%23"),
            ("redis+cluster://:S3cr3t?x@a", "%3F"),
            ("redis+cluster://a?password=S3cr3t", "%3F"),
            (
                "redis+cluster://:S3cr3t@a,:S3cr3t@b",
                "once, before the first host",
            ),
            ("redis+cluster://a&password=S3cr3t", "only hosts"),
        ] {
            let problem = read(url).map(|parsed| parsed.label).expect_err(url);
            assert!(
                problem.contains(part) && !problem.contains("S3cr3t"),
                "{url}: {problem}"
            );
        }
    }
}
