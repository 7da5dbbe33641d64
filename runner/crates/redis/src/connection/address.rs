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
        let info = url.into_connection_info().map_err(|_| INVALID_URL)?;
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

/// The library's own error gives no reason.
const INVALID_URL: &str = "check the host, the port and the database. An IPv6 address stands in brackets, several hosts need \
     redis+sentinel:// or redis+cluster://, and a # / ? @ or % in a user name or password is written %23 %2F %3F %40 or %25";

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
            ("redis://h:x", "check the host, the port and the database"),
            (
                "redis://h:99999",
                "check the host, the port and the database",
            ),
            ("redis://h:0", "the port"),
            (
                "redis://:S3cr3t@h:x",
                "check the host, the port and the database",
            ),
            ("redis://h/abc", "check the host, the port and the database"),
            ("redis://h/-1", "the database"),
            ("redis://h/99999999999", "the database"),
            ("redis://:p#S3cr3t@h", "%23"),
            ("redis://:p/S3cr3t@h", "%2F"),
            ("redis://h#x", "%23"),
            ("rediss://h#insecure", "SSL_CERT_FILE"),
            ("redis://::1:6379", "in brackets"),
            ("redis://fe80::1", "in brackets"),
            (
                "redis://0.0.0.0",
                "check the host, the port and the database",
            ),
            ("redis://:6379", "check the host, the port and the database"),
            ("redis:///1", "check the host, the port and the database"),
            ("redis://a,b/0", "redis+sentinel://"),
            ("redis://:S3cr3t@a:1,b:2/0", "redis+sentinel://"),
        ] {
            let problem = ServerUrl::parse(url).map(|a| a.label).expect_err(url);
            assert!(problem.contains(part), "{url}: {problem}");
        }
    }
}
