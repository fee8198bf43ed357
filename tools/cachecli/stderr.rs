//! Escapes control characters in everything that `cachecli` writes to standard error.
//!
//! Errors and warnings quote keys, the errors of scripts and the texts of other servers. A control
//! character in those could clear the screen or change what a person sees. These macros take the
//! place of those of the standard library in every module, so no message can forget that.

/// Writes a message to standard error, with its control characters escaped.
macro_rules! eprint {
    ($($message:tt)+) => {
        std::eprint!("{}", $crate::output::escaped(&format!($($message)+)))
    };
}

/// Writes a line to standard error, with its control characters escaped.
macro_rules! eprintln {
    ($($message:tt)+) => {
        std::eprintln!("{}", $crate::output::escaped(&format!($($message)+)))
    };
}
