//! Compares Lua sources by their tokens, so that two layouts of the same script are equal.
//!
//! Comments and white space are left out, strings get the same kind of quotes, and the names of
//! commands become lower case, because Redis ignores their case.
//!
//! Pitfall: scripts that differ must never become equal. So the parts of Lua that this file doesn't
//! parse (long strings, comments with levels) stay as they are. No known script contains them.

/// The tokens of a script.
#[derive(Debug, PartialEq, Eq)]
pub struct Normalized {
    /// The tokens, each followed by a space.
    pub tokens: Vec<u8>,
    /// The lines that call commands, in the order of the source.
    pub call_lines: Vec<usize>,
}

/// Splits a script into tokens.
pub fn normalize(source: &[u8]) -> Normalized {
    let mut normalized =
        Normalized { tokens: Vec::with_capacity(source.len()), call_lines: Vec::new() };
    let mut at = 0;
    let mut line = 1;
    while at < source.len() {
        let length = length_of_token(&source[at..]);
        let token = &source[at..at + length];
        if !is_blank(token) {
            normalized.push(token, line);
        }
        line += token.iter().filter(|&&byte| byte == b'\n').count();
        at += length;
    }
    normalized
}

impl Normalized {
    fn push(&mut self, token: &[u8], line: usize) {
        let follows = |ends: [&[u8]; 2]| ends.iter().any(|end| self.tokens.ends_with(end));
        let names_command = follows([b" redis . call ( ", b" redis . pcall ( "])
            || [&b"redis . call ( "[..], b"redis . pcall ( "].contains(&&self.tokens[..]);
        if names_command {
            self.call_lines.push(line);
        }

        match string_of(token) {
            Some(string) if names_command => self.quote(&string.to_ascii_lowercase()),
            Some(string) => self.quote(string),
            None => self.tokens.extend_from_slice(token),
        }
        self.tokens.push(b' ');
    }

    fn quote(&mut self, string: &[u8]) {
        self.tokens.push(b'"');
        self.tokens.extend_from_slice(string);
        self.tokens.push(b'"');
    }
}

/// Returns the text of a string token, if it means the same in both kinds of quotes.
fn string_of(token: &[u8]) -> Option<&[u8]> {
    let (first, rest) = token.split_first()?;
    let (last, string) = rest.split_last()?;
    let is_plain = !string.iter().any(|byte| matches!(byte, b'\\' | b'"' | b'\'' | b'\n'));
    (matches!(first, b'"' | b'\'') && first == last && is_plain).then_some(string)
}

fn is_blank(token: &[u8]) -> bool {
    token[0].is_ascii_whitespace()
        || (token.starts_with(b"--") && !token.starts_with(b"--["))
        || (token.starts_with(b"--[[") && token.ends_with(b"]]"))
}

/// Returns the length of the first token. Comments and white space count as tokens here.
fn length_of_token(source: &[u8]) -> usize {
    let run = |is_in: fn(&u8) -> bool| source.iter().take_while(|byte| is_in(byte)).count();
    match source[0] {
        _ if source.starts_with(b"--[[") => until(source, b"]]"),
        // Its end depends on the level, which isn't parsed, so the rest of the source is one token.
        _ if source.starts_with(b"--[") => source.len(),
        // In Lua, a carriage return ends the line as well.
        _ if source.starts_with(b"--") => run(|&byte| !matches!(byte, b'\n' | b'\r')),
        quote @ (b'"' | b'\'') => length_of_string(source, quote),
        byte if byte.is_ascii_whitespace() => run(u8::is_ascii_whitespace),
        byte if is_in_name(&byte) => run(is_in_name),
        byte if is_in_operator(&byte) => run(is_in_operator),
        _ => 1,
    }
}

fn is_in_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_' || !byte.is_ascii()
}

fn is_in_operator(byte: &u8) -> bool {
    b"=~<>.".contains(byte)
}

fn until(source: &[u8], end: &[u8]) -> usize {
    let found = source.windows(end.len()).position(|window| window == end);
    found.map_or(source.len(), |at| at + end.len())
}

fn length_of_string(source: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < source.len() && source[at] != quote {
        at += if source[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(source.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(source: &str) -> String {
        String::from_utf8(normalize(source.as_bytes()).tokens).unwrap()
    }

    #[test]
    fn layouts_of_a_script_have_the_same_tokens() {
        let plain = tokens("return redis.call(\"get\",KEYS[1])");
        for same in [
            "return redis.call('get', KEYS[1])",
            "-- a comment\n\treturn  redis.call( 'GET' , KEYS [ 1 ] ) -- another",
            "--[[ a\nlong one ]] return redis.call(\"Get\",KEYS[1])\r\n",
        ] {
            assert_eq!(tokens(same), plain, "{same}");
        }
    }

    /// The table of scripts holds digests of this output. If it changes, EVAL recognizes none of them.
    #[test]
    fn the_output_format_does_not_change() {
        let source = "local n, s = #ARGV, 'a\\'b' -- count\nif n ~= 2 or redis.pcall('TTL', KEYS[1])<1 \
                    then return {1, \"x Y\"} end";
        let expected = "local n , s = # ARGV , 'a\\'b' if n ~= 2 or redis . pcall ( \"ttl\" , KEYS [ 1 ] \
                      ) < 1 then return { 1 , \"x Y\" } end ";
        assert_eq!(tokens(source), expected);
    }

    /// Otherwise a script that deletes a key in any case could be taken for one that compares
    /// first.
    #[test]
    fn different_scripts_have_different_tokens() {
        let plain = tokens("if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b' end");
        for other in [
            "if redis.call('get',KEYS[1]) = = ARGV[1] then return 'a b' end",
            "if redis.call('get',KEYS[1]) ~= ARGV[1] then return 'a b' end",
            "if redis.call('get',keys[1]) == ARGV[1] then return 'a b' end",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a  b' end",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'A b' end",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return [[a b]] end",
            "if redis.call('get',KEYS[1]) == ARGV[11] then return 'a b' end",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b' --[=[\nend",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b' --[[\nend",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b' end --[[",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b' end --\rreturn",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b\\' end",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return 'a b'",
        ] {
            assert_ne!(tokens(other), plain, "{other}");
        }
        assert_ne!(tokens("returnredis"), tokens("return redis"));
        assert_ne!(tokens("'x\" \"y'"), tokens("\"x\" \"y\""));
    }

    #[test]
    fn the_lines_of_calls_are_found() {
        let source = b"redis.call('a')\n--[[\n]] local x = redis.pcall('b')\n\nredis.call('c')";
        assert_eq!(normalize(source).call_lines, [1, 3, 5]);
        assert_eq!(normalize(b"xredis.call('a')").call_lines, [0; 0]);
    }
}
