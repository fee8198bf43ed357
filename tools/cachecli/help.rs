//! The layout of `cachecli -h` and `cachecli --help`.

use clap::Command;

/// The headings, each with its first command. Commands are listed in the order of `args.rs`.
const HEADINGS: [(&str, &str); 5] = [
    ("Keys", "set"),
    ("Messages", "subscribe"),
    ("Cluster", "status"),
    ("Security", "passwd"),
    ("Trying it out", "bench"),
];

const SHORT_END: &str = "\
Without a command, cachecli is an interactive prompt.
--help adds defaults, variables and exit codes; COMMAND --help explains one.";

const LONG_END: &str = "\
Exit codes:
  0  done
  1  the key is missing, or a value or a backup is not what was written
  2  wrong usage
  3  no node could be reached; nothing took effect
  4  refused, for example: no leader, out of memory, a wrong password, a failed condition
  5  outcome unknown: the write may or may not have taken effect

Without a command, cachecli is an interactive prompt that takes the same commands. If it reads
them from a pipe or a file, the exit code is the highest of theirs.";

/// Lists the commands under several headings. By itself, clap has only one.
pub fn arrange(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();

    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for command in program.get_subcommands() {
        let name = command.get_name();
        let about = command.get_about().unwrap_or_default();
        if let Some((heading, _)) = HEADINGS.iter().find(|(_, first)| *first == name) {
            template += &format!("\n{header}{heading}:{header:#}\n");
        }
        template += &format!("  {literal}{name:<10}{literal:#} {about}\n");
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");

    program.help_template(template).after_help(SHORT_END).after_long_help(LONG_END)
}
