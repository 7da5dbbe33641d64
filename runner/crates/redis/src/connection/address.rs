//! Parses the URL of a Redis server as the client library does. Errors name the mistake and never
//! show a password.

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo};

/// The highest number of databases that Redis can be configured for.
const DATABASE_MAX: i64 = i32::MAX as i64;

/// How the address of the primary is discovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PrimaryDiscoveryMode {
    /// From sentinels, as the primary with this master name.
    Sentinels(String),
    /// From the nodes of a cluster, as the primary that serves our slot.
    Cluster,
}

/// A valid URL that lists sentinels, or nodes of a cluster.
pub(crate) struct MultiHostUrl {
    /// In the order of the URL.
    pub(crate) hosts: Vec<ServerUrl>,
    pub(crate) discovery: PrimaryDiscoveryMode,
    /// How to connect to the primary. Its address comes from the hosts.
    pub(crate) primary_info: ConnectionInfo,
    pub(crate) tls: bool,
    /// The URL without credentials, for messages.
    pub(crate) label: String,
}

/// A valid URL of one server.
pub(crate) struct ServerUrl {
    pub(crate) info: ConnectionInfo,
    /// Scheme, host, port and database, for messages.
    pub(crate) label: String,
    pub(crate) tls: bool,
}

impl ServerUrl {
    /// Parses `redis://` or `rediss://[user][:password@]host[:port][/database]`. A `?protocol=` may
    /// follow, because other programs that share the URL may use RESP3. Hourhand always uses RESP2.
    ///
    /// # Errors
    /// The reason why the URL is invalid. The message quotes no part of the URL.
    pub(crate) fn parse(url: &str) -> Result<Self, &'static str> {
        let info = url
            .into_connection_info()
            .map_err(|_| explain_invalid_url(url))?;
        let db = info.redis_settings().db();
        if !(0..=DATABASE_MAX).contains(&db) {
            return Err("the database after the / is not a number from 0 on");
        }

        let (label, tls) = match info.addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. }
                if host.contains(',') =>
            {
                return Err(SEVERAL_HOSTS_HINT);
            }
            ConnectionAddr::Tcp(host, port) => {
                (format!("redis://{}:{port}/{db}", bracket_ipv6(host)), false)
            }
            ConnectionAddr::TcpTls { host, port, .. } => {
                (format!("rediss://{}:{port}/{db}", bracket_ipv6(host)), true)
            }
            ConnectionAddr::Unix(path) => (format!("redis+unix://{}", path.display()), false),
            _ => return Err("it is an unknown kind of address"),
        };

        let has_port_zero = matches!(
            info.addr(),
            ConnectionAddr::Tcp(_, 0) | ConnectionAddr::TcpTls { port: 0, .. }
        );
        if has_port_zero {
            return Err("the port is not a number from 1 to 65535");
        }
        if matches!(info.addr(), ConnectionAddr::TcpTls { insecure: true, .. }) {
            return Err(INSECURE_TLS_HINT);
        }
        if !tls && url.contains('#') {
            return Err(ESCAPING_HINT);
        }

        Ok(Self { info, label, tls })
    }

    /// Host and port as they are written in a URL.
    pub(crate) fn host_and_port(&self) -> &str {
        without_scheme(&self.label)
            .split('/')
            .next()
            .unwrap_or_default()
    }
}

fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

pub(crate) const ESCAPING_HINT: &str =
    "a # / ? @ or % in a user name or password is written %23 %2F %3F %40 or %25";

const INSECURE_TLS_HINT: &str = "TLS without a check of the certificate (#insecure) is not supported: name a file with the server's authority in SSL_CERT_FILE";

const SEVERAL_HOSTS_HINT: &str = "several hosts are those of sentinels or of a cluster: redis+sentinel://host:port,host:port/master-name or \
     redis+cluster://host:port,host:port";

/// A host as it is written in a URL: an IPv6 address gets brackets.
pub(crate) fn bracket_ipv6(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

/// Explains why the client library rejected a URL. The library's own error gives no reason.
fn explain_invalid_url(url: &str) -> &'static str {
    let rest = without_scheme(url);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // The password contains an unescaped `/`, `?` or `#`.
    if rest.contains('@') && !authority.contains('@') {
        return ESCAPING_HINT;
    }

    let host = authority
        .rsplit_once('@')
        .map_or(authority, |(_, host)| host);
    if host.contains(',') {
        return SEVERAL_HOSTS_HINT;
    }

    let (name, port) = match host.rsplit_once(']') {
        Some((name, port)) => (name, port.trim_start_matches(':')),
        None => host.split_once(':').unwrap_or((host, "")),
    };
    if !host.starts_with('[') && port.contains(':') {
        return "an IPv6 address stands in brackets, as in redis://[::1]:6379";
    }
    if name.is_empty() {
        return "there is no host";
    }
    if !port.is_empty() && port.parse::<u16>().is_err() {
        return "the port is not a number from 1 to 65535";
    }
    if matches!(name, "0.0.0.0" | "[::") {
        return "0.0.0.0 and [::] are not the address of a server: name the machine";
    }

    let path = rest[authority.len()..]
        .split(['?', '#'])
        .next()
        .unwrap_or_default();
    let database = path.trim_matches('/');
    if !database.is_empty() && database.parse::<i64>().is_err() {
        return "the database after the / is not a number from 0 on";
    }

    if url.contains('#') {
        return ESCAPING_HINT;
    }
    "expected redis://[user:password@]host[:port][/database]"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_has_port_and_database_but_no_login() {
        for (url, label) in [
            ("redis://h", "redis://h:6379/0"),
            ("rediss://u:p%23%2F@h:7/3", "rediss://h:7/3"),
            ("redis://[::1]:7", "redis://[::1]:7/0"),
            ("redis://h/1?protocol=resp3", "redis://h:6379/1"),
        ] {
            assert_eq!(
                ServerUrl::parse(url).map(|a| a.label).as_deref(),
                Ok(label),
                "{url}"
            );
        }
    }

    #[test]
    fn invalid_server_url_names_the_mistake() {
        for (url, part) in [
            ("redis://h:x", "the port"),
            ("redis://h:99999", "the port"),
            ("redis://h:0", "the port"),
            ("redis://:S3cr3t@h:x", "the port"),
            ("redis://h/abc", "the database"),
            ("redis://h/-1", "the database"),
            ("redis://h/99999999999", "the database"),
            ("redis://:p#S3cr3t@h", "%23"),
            ("redis://:p/S3cr3t@h", "%2F"),
            ("redis://h#x", "%23"),
            ("rediss://h#insecure", "SSL_CERT_FILE"),
            ("redis://::1:6379", "in brackets"),
            ("redis://fe80::1", "in brackets"),
            ("redis://0.0.0.0", "name the machine"),
            ("redis://:6379", "no host"),
            ("redis:///1", "no host"),
            ("redis://a,b/0", "redis+sentinel://"),
            ("redis://:S3cr3t@a:1,b:2/0", "redis+sentinel://"),
        ] {
            let problem = ServerUrl::parse(url).map(|a| a.label).expect_err(url);
            assert!(problem.contains(part), "{url}: {problem}");
        }
    }
}
