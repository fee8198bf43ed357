//! Reads the first line of a script source, such as `#!lua flags=no-writes` or `#!lua name=jobs`.
//!
//! The rest of the source keeps the line break, so that errors name the right lines.

use super::functions::FLAGS;

pub const BAD_NAME: &str = "ERR Library names can only contain letters, numbers, or \
                            underscores(_) and must be at least one character long";

/// Returns the engine, the options and the rest of a source that begins with `#!`.
fn split(source: &[u8]) -> Option<(String, Vec<String>, &[u8])> {
    let (line, rest) = source.split_at(memchr::memchr(b'\n', source)?);
    let line = String::from_utf8_lossy(line).replace(['"', '\''], "");
    let mut words = line.split_ascii_whitespace().map(str::to_owned);
    let engine = words.next()?.split_off("#!".len());
    Some((engine, words.collect(), rest))
}

/// Returns the flags of a script, if it has a shebang, and its code.
pub fn of_script(source: &[u8]) -> Result<(Option<u8>, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let (engine, options, code) = split(source).ok_or("ERR Invalid script shebang")?;
    if engine != "lua" {
        return Err(format!("ERR Unexpected engine in script shebang: #!{engine}"));
    }

    let mut flags = 0;
    for option in options {
        let unknown = || format!("ERR Unknown lua shebang option: {option}");
        for name in option.strip_prefix("flags=").ok_or_else(unknown)?.split_terminator(',') {
            let unknown = || format!("ERR Unexpected flag in script shebang: {name}");
            flags |= 1 << FLAGS.iter().position(|&flag| flag == name).ok_or_else(unknown)?;
        }
    }
    Ok((Some(flags), code))
}

/// Returns the name of a library, and its code.
pub fn of_library(source: &[u8]) -> Result<(String, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let (engine, options, code) = split(source).ok_or("ERR Invalid library metadata")?;

    let mut name = None;
    for mut option in options {
        if !option.to_ascii_lowercase().starts_with("name=") {
            return Err(format!("ERR Invalid metadata value given: {option}"));
        }
        if name.is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
        name = Some(option.split_off("name=".len()));
    }

    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(BAD_NAME.into());
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    Ok((name, code))
}
