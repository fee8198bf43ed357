//! Reads the line of syntax in a command's spec, for COMMAND DOCS.
//!
//! | notation | meaning |
//! |---|---|
//! | `key` | any value |
//! | `NX`, `$` | this literal keyword |
//! | `[a b]` | optional arguments |
//! | `[a \| b]`, `<a \| b>` | at most one, or exactly one, of several choices |
//! | `a b [a b ...]` | arguments that may be repeated |
//! | `[a b ...]`, without `a b` before it | arguments that may be repeated or left out |
//!
//! The lines are our own, and a test reads all of them. So a wrong one may panic here.

use std::iter::Peekable;

use crate::types::CommandFacts;

/// An argument, or a group of arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Argument {
    pub form: ArgumentForm,
    pub is_optional: bool,
    pub is_repeated: bool,
}

/// The kinds of arguments that COMMAND DOCS knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArgumentForm {
    /// Any value, with the name of its placeholder.
    Value(&'static str),
    /// This literal keyword.
    Token(&'static str),
    /// All of these arguments, in their order.
    Block(Vec<Argument>),
    /// One of these arguments.
    OneOf(Vec<Argument>),
}

impl Argument {
    fn of(form: ArgumentForm) -> Self {
        Self { form, is_optional: false, is_repeated: false }
    }

    /// Makes one argument of several. A single one needs no group around it.
    fn group(mut inner: Vec<Self>, form: fn(Vec<Self>) -> ArgumentForm) -> Self {
        if inner.len() == 1 { inner.remove(0) } else { Self::of(form(inner)) }
    }

    /// The name for COMMAND DOCS. A group is named after its first word.
    pub fn name(&self) -> String {
        match &self.form {
            ArgumentForm::Value(word) | ArgumentForm::Token(word) => word.to_lowercase(),
            ArgumentForm::Block(inner) | ArgumentForm::OneOf(inner) => inner[0].name(),
        }
    }
}

/// Returns the arguments that follow the name of a command.
pub fn arguments_of(command: &CommandFacts) -> Vec<Argument> {
    parse(&command.syntax[command.name.len()..])
}

fn parse(syntax: &'static str) -> Vec<Argument> {
    const MARKS: [char; 4] = ['[', ']', '<', '>'];
    let pieces = syntax.split_whitespace().flat_map(|word| word.split_inclusive(MARKS));
    let pieces = pieces.flat_map(|piece| {
        let word = piece.trim_end_matches(MARKS);
        [word, &piece[word.len()..]]
    });
    let mut pieces = pieces.filter(|piece| !piece.is_empty()).peekable();

    let arguments = sequence(&mut pieces);
    assert_eq!(pieces.next(), None, "`{syntax}` has a stray mark");
    arguments
}

/// Reads arguments up to the end of a choice.
fn sequence(pieces: &mut Peekable<impl Iterator<Item = &'static str>>) -> Vec<Argument> {
    let mut arguments = Vec::new();
    while let Some(piece) = pieces.next_if(|piece| !matches!(*piece, "|" | "]" | ">" | "...")) {
        match piece {
            "[" => {
                let optional = Argument { is_optional: true, ..choices(pieces, "]") };
                push_optional(&mut arguments, optional);
            }
            "<" => arguments.push(choices(pieces, ">")),
            _ if piece.contains(char::is_lowercase) => {
                arguments.push(Argument::of(ArgumentForm::Value(piece)));
            }
            _ => arguments.push(Argument::of(ArgumentForm::Token(piece))),
        }
    }
    arguments
}

/// Reads the choices in a pair of brackets, and the closing one.
fn choices(pieces: &mut Peekable<impl Iterator<Item = &'static str>>, end: &str) -> Argument {
    let mut choices = Vec::new();
    loop {
        let mut choice = Argument::group(sequence(pieces), ArgumentForm::Block);
        choice.is_repeated |= pieces.next_if_eq(&"...").is_some();
        choices.push(choice);
        if pieces.next_if_eq(&"|").is_none() {
            assert_eq!(pieces.next(), Some(end), "a bracket isn't closed");
            return Argument::group(choices, ArgumentForm::OneOf);
        }
    }
}

/// Appends an optional argument. If it only repeats those before it, they become one.
fn push_optional(arguments: &mut Vec<Argument>, mut optional: Argument) {
    let once = match &optional.form {
        ArgumentForm::Block(inner) => inner.clone(),
        form => vec![Argument::of(form.clone())],
    };
    if optional.is_repeated && arguments.ends_with(&once) {
        arguments.truncate(arguments.len() - once.len());
        optional.is_optional = false;
    }
    arguments.push(optional);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    fn shown(arguments: &[Argument]) -> Vec<String> {
        let show = |argument: &Argument| {
            let form = match &argument.form {
                ArgumentForm::Value(name) => name.to_string(),
                ArgumentForm::Token(token) => format!("'{token}'"),
                ArgumentForm::Block(inner) => format!("({})", shown(inner).join(" ")),
                ArgumentForm::OneOf(inner) => format!("({})", shown(inner).join("/")),
            };
            let mark = match (argument.is_optional, argument.is_repeated) {
                (false, false) => "",
                (true, false) => "?",
                (false, true) => "+",
                (true, true) => "*",
            };
            form + mark
        };
        arguments.iter().map(show).collect()
    }

    #[test]
    fn each_notation_is_read() {
        for (syntax, expected) in [
            (
                "key [NX | XX] [EX seconds | KEEPTTL]",
                "key ('NX'/'XX')? (('EX' seconds)/'KEEPTTL')?",
            ),
            ("key field value [field value ...]", "key (field value)+"),
            ("key [member ...]", "key member*"),
            ("[GET pattern ...] <id | $>", "('GET' pattern)* (id/'$')"),
            ("[COUNT count [ANY]]", "('COUNT' count 'ANY'?)?"),
            ("[WEIGHTS weight [weight ...]]", "('WEIGHTS' weight+)?"),
            ("<address | <ID id | USER name> ...>", "(address/(('ID' id)/('USER' name))+)"),
        ] {
            assert_eq!(shown(&parse(syntax)).join(" "), expected, "{syntax}");
        }
    }

    fn fewest_args(argument: &Argument) -> usize {
        match &argument.form {
            _ if argument.is_optional => 0,
            ArgumentForm::Value(_) | ArgumentForm::Token(_) => 1,
            ArgumentForm::Block(inner) => inner.iter().map(fewest_args).sum(),
            ArgumentForm::OneOf(inner) => inner.iter().map(fewest_args).min().unwrap(),
        }
    }

    #[test]
    fn the_syntax_of_every_command_has_its_name_and_fits_its_arity() {
        for spec in table::each().filter(|spec| spec.subcommands.is_empty()) {
            let name = spec.name.to_uppercase().replace('|', " ");
            assert!(format!("{} ", spec.syntax).starts_with(&format!("{name} ")), "{name}");
            let arguments = arguments_of(spec);
            let fewest = name.split(' ').count() + arguments.iter().map(fewest_args).sum::<usize>();
            assert!(spec.fits(fewest), "{}", spec.syntax);
            let varies = |argument: &Argument| argument.is_optional || argument.is_repeated;
            assert!(spec.arity < 0 || !arguments.iter().any(varies), "{}", spec.syntax);
        }
    }
}
