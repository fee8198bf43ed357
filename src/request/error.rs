//! The kinds of errors.

/// Why a request failed, and whether it may have had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is invalid or exceeds a limit. It had no effect.
    Invalid,
    /// No leader was found in time. The request had no effect.
    NoLeader,
    /// The request may or may not have been executed.
    Unknown,
    /// The data set has reached its memory limit. The request had no effect.
    OutOfMemory,
    /// The disk is full or too slow. The request had no effect.
    DiskFull,
    /// Too many requests are pending. The request had no effect.
    Busy,
    /// The session is unknown or has expired, and the write was not executed now. (If the session
    /// exists but no longer knows the outcome of an earlier attempt, the kind is `Unknown`.)
    SessionExpired,
    /// A rule about members, leadership or the format forbids the request. It had no effect.
    Refused,
    /// This node doesn't serve requests, because its state may be wrong. The request had no effect.
    NotServing,
    /// The client has to log in first. The request had no effect.
    NoAuth,
    /// The user or the password of a login is wrong, or the user is off.
    WrongPassword,
    /// The user lacks the permission for the command or for a key. The request had no effect.
    NoPermission,
}

impl ErrorKind {
    /// All kinds.
    pub const ALL: [Self; 12] = [
        Self::Invalid,
        Self::NoLeader,
        Self::Unknown,
        Self::OutOfMemory,
        Self::DiskFull,
        Self::Busy,
        Self::SessionExpired,
        Self::Refused,
        Self::NotServing,
        Self::NoAuth,
        Self::WrongPassword,
        Self::NoPermission,
    ];

    /// The name in scripts and statistics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::NoLeader => "no_leader",
            Self::Unknown => "unknown",
            Self::OutOfMemory => "out_of_memory",
            Self::DiskFull => "disk_full",
            Self::Busy => "busy",
            Self::SessionExpired => "session_expired",
            Self::Refused => "refused",
            Self::NotServing => "not_serving",
            Self::NoAuth => "no_auth",
            Self::WrongPassword => "wrong_password",
            Self::NoPermission => "no_permission",
        }
    }

    /// The error code by which Redis clients recognise a denial; `None` for other errors.
    pub fn denial_word(self) -> Option<&'static str> {
        match self {
            Self::NoAuth => Some("NOAUTH"),
            Self::WrongPassword => Some("WRONGPASS"),
            Self::NoPermission => Some("NOPERM"),
            _ => None,
        }
    }

    /// Prefixes a reason with the error code of a denial.
    pub fn with_word(self, reason: &str) -> String {
        self.denial_word().map_or_else(|| reason.to_owned(), |word| format!("{word} {reason}"))
    }
}
