//! Decides which password a node has, if several sources give one.
//!
//! A flag beats `CACHED_PASSWORD_FILE` and `CACHED_PASSWORD`. These beat a `--requirepass` in the
//! image's `VALKEY_EXTRA_FLAGS`, which counts as a variable too. All of them beat the file.

use std::path::PathBuf;

use super::directive::{Directive, DirectiveOrigin, Directives};
use super::extra_flags::EXTRA_FLAGS;
use super::own_flags::Translation;
use crate::request::security::{MAX_PASSWORD_BYTES, Password};
use crate::request::warnings::{self, Warning};
use crate::server::config::credentials::PASSWORD_VARIABLE;

/// The variable of `--password-file`.
pub const FILE_VARIABLE: &str = "CACHED_PASSWORD_FILE";

/// The part that `requirepass` has in the password of a node.
#[derive(Debug, Clone, Default)]
pub struct Requirepass {
    /// Its value, if it prevails.
    pub password: Option<Password>,
    /// Whether that value stands in the arguments of the process.
    pub is_argument: bool,
    overridden: Option<Overridden>,
}

/// A `requirepass` in a file that a variable overrides.
#[derive(Debug, Clone)]
struct Overridden {
    password: Password,
    file: PathBuf,
    line_number: usize,
    variable: &'static str,
}

impl Overridden {
    /// Returns `None` unless the directive is a line of a file that has a password.
    fn new(directive: Option<&Directive>, variable: &'static str) -> Result<Option<Self>, String> {
        let Some(directive) = directive else { return Ok(None) };
        let DirectiveOrigin::Line { file, number } = &directive.origin else { return Ok(None) };
        let Some(password) = password_in(directive)? else { return Ok(None) };
        Ok(Some(Self { password, file: file.clone(), line_number: *number, variable }))
    }
}

impl Requirepass {
    /// Compares all sources. `has_variable` says whether `CACHED_PASSWORD` is set.
    pub fn choose(
        directives: &Directives,
        translation: &Translation,
        has_variable: bool,
    ) -> Result<Self, String> {
        let in_force = directives.get("requirepass");
        let mut chosen = Self::default();
        if let Some(directive) = in_force
            && let Some(password) = password_in(directive)?
        {
            let yields_to_variable = has_variable && !directive.is_flag();
            if !yields_to_variable && translation.prevails(directive, "password-file")? {
                chosen.password = Some(password);
                chosen.is_argument = directive.is_flag();
            }
        }

        // `hide_passwords` leaves an empty flag, and moves its value into CACHED_PASSWORD. An empty
        // flag removes the password of the file, so that variable then overrides nothing.
        if translation.has_flag("password-file") || in_force.is_some_and(Directive::is_flag) {
            return Ok(chosen);
        }

        let own_variable = if translation.is_given("password-file") {
            Some(FILE_VARIABLE)
        } else {
            has_variable.then_some(PASSWORD_VARIABLE)
        };
        let has_flag = directives.each("requirepass").any(Directive::is_flag);
        let appended = directives.appended_requirepass.as_ref().filter(|_| !has_flag);
        if let Some(variable) = own_variable {
            // The appended flags may have included a further file.
            let last_line = appended.filter(|appended| !appended.is_flag()).or(in_force);
            chosen.overridden = Overridden::new(last_line, variable)?;
        } else if let Some(appended) = appended {
            chosen.password = password_in(appended)?;
            chosen.overridden = Overridden::new(in_force, EXTRA_FLAGS)?;
        }
        Ok(chosen)
    }

    /// Returns a warning if the node's password comes from a variable, and a file has another one.
    pub fn contradiction(&self, of_node: &Password) -> Option<Warning> {
        let Overridden { password, file, line_number, variable } = self.overridden.as_ref()?;
        if password == of_node {
            return None;
        }

        let mistake = format!(
            "in {file:?}, line {line_number}, has no effect, because {variable} gives another \
             password, which doesn't count as an edit: remove one of the two, or make them equal"
        );
        Some(warnings::suspicious_flag("requirepass", mistake))
    }
}

/// Returns the value of a `requirepass`, unless it is empty.
pub fn password_in(directive: &Directive) -> Result<Option<Password>, String> {
    let password = Password(directive.value()?.to_vec().into());
    if password.0.is_empty() {
        return Ok(None);
    }
    if !password.is_valid() {
        let reason = format!("the password has to be one line of up to {MAX_PASSWORD_BYTES} bytes");
        return Err(directive.explain(reason));
    }
    Ok(Some(password))
}
