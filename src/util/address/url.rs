//! The one parser for the addresses that users give to `cached` and `cachecli`.
//!
//! ```text
//! [SCHEME://][LOGIN@][HOST][:PORT][/DATABASE]        or a PORT alone
//! ```
//!
//! A caller has to use each part or refuse it. A database that was ignored would send a FLUSHDB to
//! the wrong keys.

use std::net::Ipv6Addr;

/// The default port for clients.
pub const CLIENT_PORT: u16 = 3001;

/// The protocol that a URL names. A node serves both on the same port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// `redis`, `rediss`, `valkey` or `valkeys`.
    Redis,
    /// `http` or `https`.
    Http,
}

/// Why a text isn't a usable address. No message quotes it, because it may contain a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The text has neither a host nor a port.
    #[error("write HOST:PORT, like 127.0.0.1:3001")]
    Empty,
    /// The scheme is unknown.
    #[error("a URL begins with redis://, rediss://, http:// or https://")]
    Scheme,
    /// The port is invalid.
    #[error("write HOST:PORT, where a port is a number up to 65535")]
    Port,
    /// The path or the query is something other than a database.
    #[error("only the number of a database may follow, as in redis://HOST:PORT/2")]
    Path,
    /// The URL has parts that its flag can't use.
    #[error("this address can't choose TLS, a login or a database, so write only HOST:PORT")]
    NotPlain,
}

/// The parts of an address. It has no `Debug`, which would show the login.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Url {
    /// The protocol, if the text names one.
    pub scheme: Option<Scheme>,
    /// Whether the scheme asks for TLS.
    pub is_tls: bool,
    /// The text before the `@`, still percent-encoded.
    pub login: Option<String>,
    /// A name or an IP address, with brackets for IPv6. It is empty if the text has only a port.
    pub host: String,
    /// The port, if the text names one.
    pub port: Option<u16>,
    /// The database, if the text names one.
    pub db: Option<u64>,
}

impl Url {
    /// Splits an address into its parts.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let (scheme, is_tls, rest) = match text.split_once("://") {
            None => (None, false, text),
            Some((name, rest)) => match name.to_ascii_lowercase().as_str() {
                "redis" | "valkey" => (Some(Scheme::Redis), false, rest),
                "rediss" | "valkeys" => (Some(Scheme::Redis), true, rest),
                "http" => (Some(Scheme::Http), false, rest),
                "https" => (Some(Scheme::Http), true, rest),
                _ => return Err(UrlError::Scheme),
            },
        };

        // The last `@` ends the login, because a password may contain any character.
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(login.to_owned()), rest),
            None => (None, rest),
        };
        if rest.contains('?') {
            return Err(UrlError::Path);
        }

        let rest = rest.trim_end_matches('/');
        let (authority, db) = match rest.split_once('/') {
            None => (rest, None),
            Some((authority, path)) if scheme == Some(Scheme::Redis) => {
                (authority, Some(path.parse().map_err(|_| UrlError::Path)?))
            }
            Some(_) => return Err(UrlError::Path),
        };
        if authority.is_empty() {
            return Err(UrlError::Empty);
        }

        let (host, port) = split_port(authority);
        let port = port.map(str::parse).transpose().map_err(|_| UrlError::Port)?;
        Ok(Self { scheme, is_tls, login, host: with_brackets(host), port, db })
    }

    /// The `HOST:PORT` to connect to. An empty host means this machine.
    pub fn address(&self, default_port: u16) -> String {
        let host = if self.host.is_empty() { "127.0.0.1" } else { &self.host };
        format!("{host}:{}", self.port.unwrap_or(default_port))
    }

    /// The client address of a node, for a caller that has no use for TLS, a login or a database.
    pub fn plain_address(&self) -> Result<String, UrlError> {
        if self.is_tls || self.login.is_some() || self.db.is_some() {
            return Err(UrlError::NotPlain);
        }
        Ok(self.address(CLIENT_PORT))
    }
}

/// Separates the host from the port, if there is one.
fn split_port(authority: &str) -> (&str, Option<&str>) {
    if authority.bytes().all(|byte| byte.is_ascii_digit()) {
        return ("", Some(authority));
    }
    let Some((host, port)) = authority.rsplit_once(':') else { return (authority, None) };

    // Without brackets, the last number is a port if an address remains before it, as in `::1:3001`.
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    if authority.ends_with(']') || (is_ipv6(authority) && !is_ipv6(host)) {
        return (authority, None);
    }
    (host, Some(port))
}

/// Puts an IPv6 address into brackets, so that a port can follow it. Other hosts stay as they are.
pub(crate) fn with_brackets(host: &str) -> String {
    let lacks_brackets = host.contains(':') && !host.starts_with('[');
    if lacks_brackets { format!("[{host}]") } else { host.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(text: &str) -> Result<String, UrlError> {
        Url::parse(text)?.plain_address()
    }

    #[test]
    fn an_address_needs_no_port() {
        for (text, expected) in [
            ("cache1", "cache1:3001"),
            ("[::1]", "[::1]:3001"),
            ("::1", "[::1]:3001"),
            ("::1:3002", "[::1]:3002"),
            ("http://cache1/", "cache1:3001"),
            (":3002", "127.0.0.1:3002"),
            ("3002", "127.0.0.1:3002"),
            ("http://cache1:80/", "cache1:80"),
            ("redis://cache1:6379", "cache1:6379"),
            ("VALKEY://[::1]:7/", "[::1]:7"),
        ] {
            assert_eq!(plain(text), Ok(expected.to_owned()), "{text}");
        }
    }

    #[test]
    fn each_part_of_a_url_is_kept() {
        let url = Url::parse("rediss://app:p@ss/w?rd@cache1:7/12").unwrap();
        assert_eq!(url.scheme, Some(Scheme::Redis));
        assert!(url.is_tls);
        assert_eq!(url.login.as_deref(), Some("app:p@ss/w?rd"));
        assert_eq!(url.address(1), "cache1:7");
        assert_eq!(url.db, Some(12));
    }

    #[test]
    fn no_part_is_ignored() {
        for (text, expected) in [
            ("", UrlError::Empty),
            ("redis:///2", UrlError::Empty),
            ("unix:///run/redis", UrlError::Scheme),
            ("cache1:", UrlError::Port),
            ("cache1:99999", UrlError::Port),
            ("::1:x", UrlError::Port),
            ("redis://cache1/two", UrlError::Path),
            ("redis://cache1?db=2", UrlError::Path),
            ("http://cache1/2", UrlError::Path),
            ("10.0.0.0/8", UrlError::Path),
            ("redis://cache1/2", UrlError::NotPlain),
            ("https://cache1", UrlError::NotPlain),
            ("redis://app:secret@cache1:1", UrlError::NotPlain),
        ] {
            assert_eq!(plain(text), Err(expected), "{text}");
        }
    }
}
