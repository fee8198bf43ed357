//! Lets the load generator send any command of Redis in the place of its SET.

use std::cell::Cell;

use crate::load::resp::Resp;
use crate::load::values::put_digits;
use crate::load::wire::{Reply, Wire};
use crate::noise;
use crate::resp_codec::{put_command, put_head};

/// The size of a string's value, and of an element of a collection.
pub const VALUE_BYTES: usize = 256;
const ELEMENT_BYTES: usize = 32;

/// The size of a value among millions.
pub const SMALL_BYTES: usize = 100;

const KILOBYTE: usize = 1000;

/// A score has this many digits.
const SCORE_DIGITS: u32 = 6;

/// A command with placeholders, and the reply that it must get.
///
/// | placeholder | is replaced by |
/// |---|---|
/// | `<key>` | the generator's key |
/// | `<other>` | a key that belongs to it, and that no `<key>` names |
/// | `<value>`, `<small>`, `<kilobyte>`, `<element>` | random bytes |
/// | `<score>` | a random number |
pub struct Template {
    args: Vec<Arg>,
    /// The bytes with which every reply has to begin.
    reply: &'static str,
    /// Another command, if there is one, and how many of those precede each of these.
    pub usual: Option<Box<Template>>,
    pub usual_count: u64,
    requests: Cell<u64>,
    /// The user and password that each connection logs in with, if any.
    pub login: Option<[&'static str; 2]>,
    /// Number of connections whose setup isn't answered yet. No request is sent before it is 0.
    open_setups: Cell<usize>,
}

enum Arg {
    Fixed(String),
    Key { suffix: &'static str },
    Noise { bytes: usize },
    Score,
}

impl Template {
    /// Parses a command whose arguments are separated by spaces.
    pub fn new(command: &str, reply: &'static str) -> Self {
        let parse = |arg: &str| match arg {
            "<key>" => Arg::Key { suffix: "" },
            "<other>" => Arg::Key { suffix: ":other" },
            "<kilobyte>" => Arg::Noise { bytes: KILOBYTE },
            "<value>" => Arg::Noise { bytes: VALUE_BYTES },
            "<small>" => Arg::Noise { bytes: SMALL_BYTES },
            "<element>" => Arg::Noise { bytes: ELEMENT_BYTES },
            "<score>" => Arg::Score,
            _ => Arg::Fixed(arg.to_owned()),
        };
        Self {
            args: command.split(' ').map(parse).collect(),
            reply,
            usual: None,
            usual_count: 0,
            requests: Cell::new(0),
            login: None,
            open_setups: Cell::new(0),
        }
    }
}

/// Appends the line that announces an array or a string of this length.
impl Wire for Template {
    fn put_setup(&self, output: &mut Vec<u8>) -> usize {
        match self.login {
            Some([user, password]) => {
                put_command(&[b"AUTH", user.as_bytes(), password.as_bytes()], output);
            }
            // This changes nothing, but its reply shows that the connection is ready.
            None => put_command(&[b"SELECT", b"0"], output),
        }
        self.open_setups.update(|count| count + 1);
        1
    }

    fn is_setup_awaited(&self) -> bool {
        true
    }

    fn put_get(&self, _key: &[u8], _output: &mut Vec<u8>) {
        unreachable!("a template is run with a read share of 0");
    }

    fn put_set(&self, key: &[u8], _value: &[u8], output: &mut Vec<u8>) {
        if let Some(usual) = &self.usual {
            self.requests.update(|count| count + 1);
            if !self.requests.get().is_multiple_of(self.usual_count + 1) {
                return usual.put_set(key, &[], output);
            }
        }

        put_head(b'*', self.args.len(), output);
        for arg in &self.args {
            match arg {
                Arg::Fixed(text) => {
                    put_head(b'$', text.len(), output);
                    output.extend_from_slice(text.as_bytes());
                }
                Arg::Key { suffix } => {
                    put_head(b'$', key.len() + suffix.len(), output);
                    output.extend_from_slice(key);
                    output.extend_from_slice(suffix.as_bytes());
                }
                Arg::Noise { bytes } => {
                    put_head(b'$', *bytes, output);
                    noise::put(*bytes, output);
                }
                Arg::Score => {
                    let digits = SCORE_DIGITS as usize;
                    put_head(b'$', digits, output);
                    put_digits(noise::number() % 10_u64.pow(SCORE_DIGITS), digits, output);
                }
            }
            output.extend_from_slice(b"\r\n");
        }
    }

    fn parse<'a>(&self, _: bool, input: &'a [u8]) -> Result<Option<(Reply<'a>, usize)>, String> {
        let Some((reply, length)) = Resp::default().parse(false, input)? else { return Ok(None) };
        if let Reply::Failed { .. } = reply {
            return Ok(Some((reply, length)));
        }
        if self.open_setups.get() > 0 {
            self.open_setups.update(|count| count - 1);
            return Ok(Some((reply, length)));
        }
        let fits = |template: &Self| input.starts_with(template.reply.as_bytes());
        if !fits(self) && !self.usual.as_deref().is_some_and(fits) {
            return Err(format!("an unexpected reply: {}", input[..length].escape_ascii()));
        }
        Ok(Some((Reply::Done, length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_anew_for_each_request() {
        let template = Template::new("ZADD <key> <score> <element>", ":");
        let [first, second] = [(); 2].map(|()| {
            let mut request = Vec::new();
            template.put_set(b"k", b"", &mut request);
            request
        });
        let mut model = Vec::new();
        put_command(&[b"ZADD", b"k", b"123456", &[0; ELEMENT_BYTES]], &mut model);
        assert!(first.starts_with(b"*4\r\n$4\r\nZADD\r\n$1\r\nk\r\n$6\r\n"));
        assert_eq!(first.len(), model.len());
        assert_ne!(first, second);
    }

    #[test]
    fn a_mix_has_nine_usual_requests_in_ten_and_takes_both_replies() {
        let mut mix = Template::new("SET <key> v", "+OK");
        mix.usual = Some(Box::new(Template::new("GET <key>", "$1\r")));
        mix.usual_count = 9;
        let mut requests = Vec::new();
        (0..20).for_each(|_| mix.put_set(b"k", b"", &mut requests));
        let requests = String::from_utf8(requests).unwrap();
        assert_eq!(["GET", "SET"].map(|name| requests.matches(name).count()), [18, 2]);

        let replies = [&b"+OK\r\n"[..], b"$1\r\nv\r\n", b"$-1\r\n"];
        assert_eq!(replies.map(|reply| mix.parse(false, reply).is_ok()), [true, true, false]);
    }

    #[test]
    fn only_the_expected_reply_counts_as_done() {
        let template = Template::new("RPOP <key>", "$-1");
        assert_eq!(template.parse(false, b"$-1\r\n"), Ok(Some((Reply::Done, 5))));
        assert_eq!(template.parse(false, b"$-"), Ok(None));
        assert!(template.parse(false, b"$1\r\na\r\n").is_err());
        let failed = Reply::Failed { kind: "OOM", message: "full" };
        assert_eq!(template.parse(false, b"-OOM full\r\n"), Ok(Some((failed, 11))));
    }
}
