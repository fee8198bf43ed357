//! Passwords, the changes that administrators make to a cluster's security, and its status.

use std::fmt;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

pub use super::rule::{KeyAccess, Rule, Target};
use crate::util::encoding::{Malformed, Reader, Wire, wire_enum, wire_structs};

/// The user of clients that name no other.
pub const DEFAULT_USER: &str = "default";

/// The maximum length of a password.
pub const MAX_PASSWORD_BYTES: usize = 4 << 10;

/// A password in plain text. `Debug` doesn't show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Bytes);

impl Password {
    /// Returns the password in a file with this content. A byte order mark before it, and its line
    /// end and blank lines after it are left out, because editors add them.
    pub fn of_file(content: &[u8]) -> Self {
        let mut text = content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content);
        // Spaces in the line of the password belong to it.
        let blank_from = text.trim_ascii_end().len();
        if let Some(line_end) = memchr::memchr2(b'\r', b'\n', &text[blank_from..]) {
            text = &text[..blank_from + line_end];
        }
        Self(Bytes::copy_from_slice(text))
    }

    /// Whether a node can be started with this password: it is one line, and not too long.
    pub fn is_valid(&self) -> bool {
        let is_line = !self.0.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n'));
        is_line && (1..=MAX_PASSWORD_BYTES).contains(&self.0.len())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(hidden)")
    }
}

/// The SHA-256 of a password, as Redis stores it. Comparisons take constant time.
#[derive(Clone, Copy, Eq)]
pub struct PasswordHash(pub [u8; 32]);

impl PasswordHash {
    /// Hashes a password.
    pub fn of(password: &[u8]) -> Self {
        Self(digest(&SHA256, password).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Parses 64 hexadecimal digits in lower case.
    pub fn from_hex(text: &[u8]) -> Option<Self> {
        let value_of = |digit: u8| b"0123456789abcdef".iter().position(|&known| known == digit);
        let byte_of = |pair: &[u8]| {
            let high = value_of(pair[0])?;
            let low = value_of(*pair.get(1)?)?;
            Some((high << 4 | low) as u8)
        };

        let bytes = text.chunks(2).map(byte_of).collect::<Option<Vec<_>>>()?;
        bytes.try_into().ok().map(Self)
    }

    /// Returns 64 hexadecimal digits.
    pub fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The first eight bytes, which are enough to tell passwords apart.
    pub fn fingerprint(self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("the hash is longer"))
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(hidden)")
    }
}

impl Wire for PasswordHash {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&self.0);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self(reader.take(32)?[..].try_into().expect("32 bytes were taken")))
    }
}

/// A change of the users, or of the security between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityChange {
    /// Creates a user if there is none of this name, and applies all rules or none.
    SetUser {
        /// The name of the user.
        name: String,
        /// The rules, in the order in which they are applied.
        rules: Vec<Rule>,
    },
    /// Deletes the users with these names.
    DeleteUsers(Vec<String>),
    /// The first step of enabling authentication in a cluster: `default` gets this password, but
    /// clients without it are still served.
    OfferPassword(PasswordHash),
    /// The second step: clients without the password are refused.
    RequirePassword,
    /// Makes the leader generate a new node key.
    NewNodeKey,
    /// Sets whether nodes must use TLS with each other.
    RequireTls(bool),
}

wire_enum! { SecurityChange, "unknown change of security";
    0 (SecurityChange::SetUser { name, rules }) name, rules;
    1 (SecurityChange::DeleteUsers(names)) names;
    2 (SecurityChange::OfferPassword(hash)) hash;
    3 (SecurityChange::RequirePassword);
    4 (SecurityChange::NewNodeKey);
    5 (SecurityChange::RequireTls(is_required)) is_required;
}

impl SecurityChange {
    /// The change after which a user is on, and has all permissions and only this password.
    pub fn administrator(name: &str, password: PasswordHash) -> Self {
        let rules = [Rule::Reset, Rule::AddPassword(password)].into_iter().chain(Rule::FULL_ACCESS);
        Self::SetUser { name: name.to_owned(), rules: rules.collect() }
    }

    /// The size of the encoding.
    pub fn size_bytes(&self) -> usize {
        self.encoded().len()
    }
}

/// Says what was done, as one line without passwords or their hashes.
impl fmt::Display for SecurityChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetUser { name, rules } => {
                write!(f, "set the user {name:?}:")?;
                for rule in rules {
                    write!(f, " {rule}")?;
                }
                Ok(())
            }
            Self::DeleteUsers(names) => write!(f, "deleted the users {names:?}"),
            Self::OfferPassword(_) => f.write_str("gave the cluster an optional password"),
            Self::RequirePassword => f.write_str("made the password required"),
            Self::NewNodeKey => f.write_str("asked for a new node key"),
            Self::RequireTls(true) => f.write_str("made TLS between nodes required"),
            Self::RequireTls(false) => f.write_str("made TLS between nodes optional"),
        }
    }
}

/// Whether clients have to log in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LoginMode {
    /// There is no authentication: clients can read, write or administer without a password.
    #[default]
    Open,
    /// There is a password, but clients without it are still served and counted.
    Optional,
    /// Clients need a password.
    Required,
}

wire_enum! { LoginMode, "unknown mode of login";
    0 (LoginMode::Open);
    1 (LoginMode::Optional);
    2 (LoginMode::Required);
}

impl LoginMode {
    /// The name in scripts and replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

/// The state of a node's security.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Security {
    /// Whether clients have to log in.
    pub login: LoginMode,
    /// Number of connected clients whose last request was served without a valid password.
    pub anonymous_clients: u64,
    /// Number of requests that the node has served without a valid password since its start.
    pub anonymous_requests: u64,
    /// Number of logins that the node has refused since its start.
    pub failed_logins: u64,
    /// Whether nodes must use TLS with each other.
    pub requires_tls: bool,
    /// Days until the node's certificate or that of its CA expires; `None` without a certificate.
    pub certificate_days_left: Option<i64>,
}

wire_structs! {
    Security {
        login, anonymous_clients, anonymous_requests, failed_logins, requires_tls,
        certificate_days_left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_behind_a_password_are_ignored_but_its_own_spaces_stay() {
        for (content, password) in [
            ("sesame", "sesame"),
            ("\u{feff}sesame\r\n\r\n", "sesame"),
            ("sesame\n  \n", "sesame"),
            ("sesame\r\n\t ", "sesame"),
            (" sesame \n \n", " sesame "),
            ("open\nsesame\n", "open\nsesame"),
            ("\n ", ""),
        ] {
            assert_eq!(Password::of_file(content.as_bytes()).0, password, "{content:?}");
        }
    }
}
