//! Parses the URL of a Redis Cluster. Errors name the mistake and never show a password.

use super::address::{ESCAPING_HINT, MultiHostUrl, PrimaryDiscoveryMode, ServerUrl};

const PATH_HINT: &str = "in a cluster, Hourhand uses database 0 alone: end the URL after the hosts, and keep deployments apart with `namespace`";
const ONE_LOGIN_HINT: &str =
    "user and password stand once, before the first host, and an @ in them is written %40";
const HOSTS_HINT: &str = "expected only hosts with their ports, separated by commas";

/// Whether a URL names the nodes of a cluster.
pub fn is_cluster(url: &str) -> bool {
    split_scheme(url).is_some()
}

/// The scheme for the servers, and the text after `://`.
fn split_scheme(url: &str) -> Option<(&'static str, &str)> {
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
pub(crate) fn parse(url: &str) -> Result<MultiHostUrl, &'static str> {
    let (scheme, rest) = split_scheme(url).ok_or("expected a URL of a cluster")?;
    // Ignore `?protocol=`, as for a single server: other programs that share the URL may need it.
    let rest = rest.split_once("?protocol=").map_or(rest, |(rest, _)| rest);
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));

    // The password contains an unescaped `/`, `?` or `#`.
    if rest.contains(['#', '?']) || path.contains('@') {
        return Err(ESCAPING_HINT);
    }
    if !matches!(path, "" | "0") {
        return Err(PATH_HINT);
    }

    let (login, hosts) = match authority.rsplit_once('@') {
        Some((login, _)) if login.contains('@') => return Err(ONE_LOGIN_HINT),
        Some((login, hosts)) => (format!("{login}@"), hosts),
        None => (String::new(), authority),
    };
    // Such text may be a misplaced password, which messages would show as a host name.
    if hosts.contains(['&', ';', '=']) {
        return Err(HOSTS_HINT);
    }

    let hosts: Vec<ServerUrl> = hosts
        .split(',')
        .map(|host| ServerUrl::parse(&format!("{scheme}://{login}{host}")))
        .collect::<Result<_, _>>()?;
    let host_list: Vec<&str> = hosts.iter().map(ServerUrl::host_and_port).collect();
    let label = format!("{scheme}+cluster://{}", host_list.join(","));
    let server = ServerUrl::parse(&format!("{scheme}://{login}host"))?;

    Ok(MultiHostUrl {
        hosts,
        discovery: PrimaryDiscoveryMode::Cluster,
        primary_info: server.info,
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
                parse(url).map(|parsed| parsed.label).as_deref(),
                Ok(label),
                "{url}"
            );
        }
    }

    #[test]
    fn login_applies_to_all_nodes() {
        let parsed =
            parse("rediss+cluster://u:p%40@a,b").unwrap_or_else(|problem| panic!("{problem}"));
        assert!(parsed.tls);
        for info in parsed
            .hosts
            .iter()
            .map(|host| &host.info)
            .chain([&parsed.primary_info])
        {
            let settings = info.redis_settings();
            assert_eq!(
                (settings.username(), settings.password()),
                (Some("u"), Some("p@"))
            );
        }
    }

    #[test]
    fn invalid_cluster_url_names_the_mistake_without_the_password() {
        for (url, part) in [
            ("redis+cluster://", "the host"),
            ("redis+cluster://a,,b", "the host"),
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
            let problem = parse(url).map(|parsed| parsed.label).expect_err(url);
            assert!(
                problem.contains(part) && !problem.contains("S3cr3t"),
                "{url}: {problem}"
            );
        }
    }
}
