//! The rules of ACL SETUSER, in the syntax of Redis 7 without selectors.

use std::fmt;

use bytes::Bytes;

use super::security::{MAX_PASSWORD_BYTES, PasswordHash};
use super::{Access, Category, Declaration};
use crate::util::encoding::{Malformed, Reader, Wire, put_bytes, wire_enum, wire_structs};

/// The kinds of access that a pattern permits, or that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyAccess {
    /// The value is revealed.
    pub read: bool,
    /// The key is changed.
    pub write: bool,
}

impl KeyAccess {
    /// Only facts about a key are revealed, such as its length. Any pattern permits this.
    pub const INSPECT: Self = Self { read: false, write: false };
    /// Reading only.
    pub const READ: Self = Self { read: true, write: false };
    /// Writing only.
    pub const WRITE: Self = Self { read: false, write: true };
    /// Reading and writing.
    pub const ALL: Self = Self { read: true, write: true };

    /// Both kinds of access together.
    pub fn with(self, other: Self) -> Self {
        Self { read: self.read || other.read, write: self.write || other.write }
    }
}

impl From<Access> for KeyAccess {
    fn from(access: Access) -> Self {
        Self { read: access.reads(), write: access.writes() }
    }
}

/// The commands that a rule is about. It also covers those that later versions add.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// All commands.
    All,
    /// The commands of a category.
    Category(Category),
    /// A command with its subcommands, or one subcommand such as `config|get`, in lower case.
    Command(String),
}

impl Target {
    /// Whether a command belongs to the target.
    pub fn includes(&self, command: &Declaration) -> bool {
        match self {
            Self::All => true,
            Self::Category(category) => command.is_in(*category),
            Self::Command(name) => command
                .name
                .strip_prefix(name.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('|')),
        }
    }
}

/// One change of a user.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// `on` or `off`: sets whether the user can be used.
    Enable(bool),
    /// `reset`: turns the user off, and removes all passwords and permissions.
    Reset,
    /// `nopass`: removes all passwords, and accepts any.
    NoPassword,
    /// `resetpass`: removes all passwords, and accepts none.
    ResetPasswords,
    /// `>password` or `#hash`: adds a password.
    AddPassword(PasswordHash),
    /// `<password` or `!hash`: removes a password.
    RemovePassword(PasswordHash),
    /// `~pattern`, `%R~pattern` or `%W~pattern`: permits keys.
    Keys(KeyAccess, Bytes),
    /// `resetkeys`: removes all patterns of keys.
    ResetKeys,
    /// `&pattern`: permits channels.
    Channels(Bytes),
    /// `resetchannels`: removes all patterns of channels.
    ResetChannels,
    /// `+target` permits commands, and `-target` forbids them.
    Commands(bool, Target),
}

wire_enum! { Rule, "unknown rule";
    0 (Rule::Enable(is_on)) is_on;
    1 (Rule::Reset);
    2 (Rule::NoPassword);
    3 (Rule::ResetPasswords);
    4 (Rule::AddPassword(hash)) hash;
    5 (Rule::RemovePassword(hash)) hash;
    6 (Rule::Keys(access, pattern)) access, pattern;
    7 (Rule::ResetKeys);
    8 (Rule::Channels(pattern)) pattern;
    9 (Rule::ResetChannels);
    10 (Rule::Commands(permits, target)) permits, target;
}

wire_enum! { Target, "unknown target of a rule";
    0 (Target::All);
    1 (Target::Category(category)) category;
    2 (Target::Command(name)) name;
}

wire_structs! { KeyAccess { read, write } }

impl Wire for Category {
    fn encode(&self, buffer: &mut Vec<u8>) {
        put_bytes(buffer, self.name().as_bytes());
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Self::find(&reader.bytes()?).ok_or(Malformed("unknown category"))
    }
}

const SYNTAX: &str = "Syntax error";
const TOO_LONG: &str = "A password or pattern can have at most 4096 bytes";

impl Rule {
    /// The error for a rule that names an unknown command or category.
    pub const UNKNOWN_NAME: &str = "Unknown command or category name in ACL";

    const ALL_KEYS: Self = Self::Keys(KeyAccess::ALL, Bytes::from_static(b"*"));
    pub(crate) const ALL_CHANNELS: Self = Self::Channels(Bytes::from_static(b"*"));

    /// The rules `on ~* &* +@all`.
    pub const FULL_ACCESS: [Self; 4] =
        [Self::Enable(true), Self::ALL_KEYS, Self::ALL_CHANNELS, Self::Commands(true, Target::All)];

    /// Parses an argument of ACL SETUSER. Returns `None` for a rule of Redis that has no effect
    /// here. It doesn't check that a command exists.
    pub fn parse(arg: &[u8]) -> Result<Option<Self>, &'static str> {
        // The additional byte is the sign before a password or a pattern, such as `>` or `~`.
        if arg.len() > 1 + MAX_PASSWORD_BYTES {
            return Err(TOO_LONG);
        }

        let rest = arg.get(1..).unwrap_or_default();
        let hash = || PasswordHash::from_hex(rest).ok_or("A hash needs 64 lowercase hex digits");
        let rule = match &arg.to_ascii_lowercase()[..] {
            b""
            | b"sanitize-payload"
            | b"skip-sanitize-payload"
            | b"clearselectors"
            | b"alldbs" => {
                return Ok(None);
            }
            b"on" => Self::Enable(true),
            b"off" => Self::Enable(false),
            b"reset" => Self::Reset,
            b"nopass" => Self::NoPassword,
            b"resetpass" => Self::ResetPasswords,
            b"allkeys" => Self::ALL_KEYS,
            b"resetkeys" => Self::ResetKeys,
            b"allchannels" => Self::ALL_CHANNELS,
            b"resetchannels" => Self::ResetChannels,
            b"allcommands" | b"+@all" => Self::Commands(true, Target::All),
            b"nocommands" | b"-@all" => Self::Commands(false, Target::All),
            [b'>', ..] => Self::AddPassword(PasswordHash::of(rest)),
            [b'<', ..] => Self::RemovePassword(PasswordHash::of(rest)),
            [b'#', ..] => Self::AddPassword(hash()?),
            [b'!', ..] => Self::RemovePassword(hash()?),
            [b'~', ..] => Self::Keys(KeyAccess::ALL, Bytes::copy_from_slice(rest)),
            [b'&', ..] => Self::Channels(Bytes::copy_from_slice(rest)),
            [b'%', lower @ ..] => {
                let end = lower.iter().take_while(|letter| b"rw".contains(letter)).count();
                let read = lower[..end].contains(&b'r');
                let write = lower[..end].contains(&b'w');

                // The pattern comes from `rest`, because it keeps its case. As in Redis, it is empty
                // if nothing follows the letters.
                let ([b'~', pattern @ ..] | pattern @ []) = &rest[end..] else {
                    return Err(SYNTAX);
                };
                Self::Keys(KeyAccess { read, write }, Bytes::copy_from_slice(pattern))
            }
            [sign @ (b'+' | b'-'), name @ ..] => {
                let target = match name.strip_prefix(b"@") {
                    Some(name) => Category::find(name).map(Target::Category),
                    None => String::from_utf8(name.to_vec()).ok().map(Target::Command),
                };
                let permits = *sign == b'+';
                Self::Commands(permits, target.ok_or(Self::UNKNOWN_NAME)?)
            }
            [b'(', ..] => return Err("Selectors are not supported: create a second user"),
            _ => return Err(SYNTAX),
        };

        rule.check()?;
        Ok(Some(rule))
    }

    /// Checks that the rule can be written as one argument that means the same.
    pub fn check(&self) -> Result<(), &'static str> {
        let is_in_name = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'|' | b'-' | b'_');
        let is_blank = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b);

        match self {
            Self::Keys(KeyAccess::INSPECT, _) => Err(SYNTAX),
            Self::Keys(_, pattern) | Self::Channels(pattern) if pattern.iter().any(is_blank) => {
                Err(SYNTAX)
            }
            Self::Commands(_, Target::Command(name)) if !name.bytes().all(is_in_name) => {
                Err(Self::UNKNOWN_NAME)
            }
            _ if self.to_word().len() > 1 + MAX_PASSWORD_BYTES => Err(TOO_LONG),
            _ => Ok(()),
        }
    }

    /// The argument that [`Rule::parse`] reads as this rule.
    pub fn to_word(&self) -> Vec<u8> {
        match self {
            Self::Enable(true) => "on".into(),
            Self::Enable(false) => "off".into(),
            Self::Reset => "reset".into(),
            Self::NoPassword => "nopass".into(),
            Self::ResetPasswords => "resetpass".into(),
            Self::AddPassword(hash) => format!("#{}", hash.to_hex()).into(),
            Self::RemovePassword(hash) => format!("!{}", hash.to_hex()).into(),
            Self::Keys(KeyAccess::READ, pattern) => [b"%R~", &pattern[..]].concat(),
            Self::Keys(KeyAccess::WRITE, pattern) => [b"%W~", &pattern[..]].concat(),
            Self::Keys(_, pattern) => [b"~", &pattern[..]].concat(),
            Self::ResetKeys => "resetkeys".into(),
            Self::Channels(pattern) => [b"&", &pattern[..]].concat(),
            Self::ResetChannels => "resetchannels".into(),
            Self::Commands(permits, target) => {
                let sign = if *permits { '+' } else { '-' };
                match target {
                    Target::All => format!("{sign}@all").into(),
                    Target::Category(category) => format!("{sign}@{}", category.name()).into(),
                    Target::Command(name) => format!("{sign}{name}").into(),
                }
            }
        }
    }
}

/// Shows the rule in printable ASCII, and without the hash of a password.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddPassword(_) => f.write_str(">(hidden)"),
            Self::RemovePassword(_) => f.write_str("<(hidden)"),
            _ => self.to_word().escape_ascii().fmt(f),
        }
    }
}
