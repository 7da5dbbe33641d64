//! Parses a URL with sentinels and the primary that they watch. Errors name the mistake and never
//! show a password.

use super::address::{ESCAPING_HINT, MultiHostUrl, PrimaryDiscoveryMode, ServerUrl};

/// The default port of a sentinel.
const PORT_DEFAULT: u16 = 26_379;
/// What must follow the hosts.
const PATH_HINT: &str =
    "expected /master-name after the sentinels, and then /database if it is not 0";
const MASTER_NAME_HINT: &str =
    "the name of the master has other characters than A-Z a-z 0-9 . _ and -";
const QUERY_HINT: &str = "expected only sentinel_user and sentinel_password after the ?";
const MISSING_PASSWORD_HINT: &str = "sentinel_user needs a sentinel_password";

/// Whether a URL names sentinels.
pub(crate) fn is_sentinel(url: &str) -> bool {
    split_scheme(url).is_some()
}

/// The scheme for the servers, and the text after `://`.
fn split_scheme(url: &str) -> Option<(&'static str, &str)> {
    match url.split_once("://")? {
        ("redis+sentinel", rest) => Some(("redis", rest)),
        ("rediss+sentinel", rest) => Some(("rediss", rest)),
        _ => None,
    }
}

/// Parses
/// `redis+sentinel://[user:password@]host[:port][,host[:port]…]/master-name[/database][?sentinel_password=…]`.
/// User and password are for the servers. `rediss+sentinel://` uses TLS with sentinels and servers.
///
/// # Errors
/// The reason why the URL is invalid. The message quotes no part of the URL.
pub(crate) fn parse(url: &str) -> Result<MultiHostUrl, &'static str> {
    let (scheme, rest) = split_scheme(url).ok_or("expected a URL of sentinels")?;
    if rest.contains('#') {
        return Err(ESCAPING_HINT);
    }

    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    // The password contains an unescaped `/`, `?` or `@`.
    if [path, query].iter().any(|part| part.contains('@')) {
        return Err(ESCAPING_HINT);
    }

    let (user, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    // This is a query without its `?`. It may contain a password, which messages would show as a
    // host name.
    if hosts.contains(['&', ';', '=']) {
        return Err(QUERY_HINT);
    }

    let sentinel_login = sentinel_credentials(query)?;
    let mut sentinels = Vec::new();
    for host in hosts.split(',') {
        let sentinel_url = format!("{scheme}://{sentinel_login}{}", with_default_port(host));
        sentinels.push(ServerUrl::parse(&sentinel_url)?);
    }

    let (master, db) = path.split_once('/').unwrap_or((path, ""));
    if master.is_empty() {
        return Err(PATH_HINT);
    }
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if !master.chars().all(is_name_char) {
        return Err(MASTER_NAME_HINT);
    }

    let user = if user.is_empty() {
        String::new()
    } else {
        format!("{user}@")
    };
    let server = ServerUrl::parse(&format!("{scheme}://{user}host/{db}"))?;

    let listed: Vec<&str> = sentinels.iter().map(ServerUrl::host_and_port).collect();
    let db = server.info.redis_settings().db();
    let label = format!("{scheme}+sentinel://{}/{master}/{db}", listed.join(","));

    Ok(MultiHostUrl {
        hosts: sentinels,
        discovery: PrimaryDiscoveryMode::Sentinels(master.to_owned()),
        primary_info: server.info,
        tls: server.tls,
        label,
    })
}

fn with_default_port(host: &str) -> String {
    // Skip the colons of an IPv6 address in brackets. `ServerUrl::parse` finds invalid hosts later.
    let tail = host.rsplit_once(']').map_or(host, |(_, tail)| tail);
    if host.is_empty() || tail.contains(':') {
        host.to_owned()
    } else {
        format!("{host}:{PORT_DEFAULT}")
    }
}

/// The user and password for the sentinels, as `user:password@`. `query` is the text after `?`.
fn sentinel_credentials(query: &str) -> Result<String, &'static str> {
    let mut user = None;
    let mut password = None;

    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (setting, value) = match pair.split_once('=') {
            Some(("sentinel_user", value)) => (&mut user, value),
            Some(("sentinel_password", value)) => (&mut password, value),
            _ => return Err(QUERY_HINT),
        };
        if value.contains(['/', '?']) {
            return Err(ESCAPING_HINT);
        }
        *setting = Some(value.replace(':', "%3A"));
    }

    match (user, password) {
        (Some(user), Some(password)) => Ok(format!("{user}:{password}@")),
        (None, Some(password)) => Ok(format!(":{password}@")),
        (Some(_), None) => Err(MISSING_PASSWORD_HINT),
        (None, None) => Ok(String::new()),
    }
}

#[cfg(test)]
mod tests {
    use redis::ConnectionInfo;

    use super::*;

    fn parse_valid(url: &str) -> MultiHostUrl {
        parse(url).unwrap_or_else(|problem| panic!("{url}: {problem}"))
    }

    #[test]
    fn sentinels_name_and_database_are_read_and_shown() {
        for (url, label) in [
            (
                "redis+sentinel://a/mymaster",
                "redis+sentinel://a:26379/mymaster/0",
            ),
            (
                "redis+sentinel://a:1,b,[::1]:3,[::2]/m-1/7",
                "redis+sentinel://a:1,b:26379,[::1]:3,[::2]:26379/m-1/7",
            ),
            (
                "rediss+sentinel://u:p%2F@a/m/",
                "rediss+sentinel://a:26379/m/0",
            ),
            (
                "redis+sentinel://:s@a/m?sentinel_user=u&sentinel_password=x",
                "redis+sentinel://a:26379/m/0",
            ),
        ] {
            assert_eq!(parse_valid(url).label, label, "{url}");
        }
    }

    #[test]
    fn servers_and_sentinels_have_credentials_of_their_own() {
        let parsed =
            parse_valid("redis+sentinel://u:p%40@a,b/m/3?sentinel_user=w&sentinel_password=s:%26");
        let login_of = |info: &ConnectionInfo| {
            let settings = info.redis_settings();
            (
                settings.username().map(str::to_owned),
                settings.password().map(str::to_owned),
                settings.db(),
            )
        };
        assert_eq!(
            login_of(&parsed.primary_info),
            (Some("u".to_owned()), Some("p@".to_owned()), 3)
        );
        for sentinel in &parsed.hosts {
            assert_eq!(
                login_of(&sentinel.info),
                (Some("w".to_owned()), Some("s:&".to_owned()), 0)
            );
        }
    }

    #[test]
    fn invalid_sentinel_url_names_the_mistake_without_the_password() {
        for (url, part) in [
            ("redis+sentinel://", "the host"),
            ("redis+sentinel:///m", "the host"),
            ("redis+sentinel://a,,b/m", "the host"),
            ("redis+sentinel://a,/m", "the host"),
            ("redis+sentinel://a:x/m", "the port"),
            ("redis+sentinel://a,b:99999/m", "the port"),
            ("redis+sentinel://::1/m", "in brackets"),
            ("redis+sentinel://0.0.0.0/m", "the host"),
            ("redis+sentinel://a", "/master-name"),
            ("redis+sentinel://a/", "/master-name"),
            ("redis+sentinel://a//0", "/master-name"),
            ("redis+sentinel://a/my master", "the name of the master"),
            ("redis+sentinel://a/m/x", "the database"),
            ("redis+sentinel://a/m/-1", "the database"),
            ("redis+sentinel://a/m/0/1", "the database"),
            ("redis+sentinel://:S3cr3t/x@a/m", "%2F"),
            ("redis+sentinel://:S3cr3t#x@a/m", "%23"),
            ("redis+sentinel://:S3cr3t?x@a/m", "%3F"),
            ("redis+sentinel://a/m?sentinel_password=S3cr3t@x", "%40"),
            ("redis+sentinel://a/m?sentinel_password=S3cr3t/x", "%2F"),
            ("redis+sentinel://a/m?password=S3cr3t", "sentinel_password"),
            (
                "redis+sentinel://a/m?sentinel_user=u",
                "needs a sentinel_password",
            ),
        ] {
            let problem = parse(url).map(|a| a.label).expect_err(url);
            assert!(
                problem.contains(part) && !problem.contains("S3cr3t"),
                "{url}: {problem}"
            );
        }
    }
}
