//! Reads the addresses in flags.

use crate::address::has_password;
use crate::client::without_scheme;
use crate::command_line::split_list;
use crate::raft::Membership;

/// Returns the addresses to listen on, and the one that is announced to others.
pub fn listen_and_advertise(
    flag: &str,
    listen: &[String],
    advertise: &Option<String>,
) -> Result<(Vec<String>, String), String> {
    let listen = parse_addresses(flag, listen)?;
    let first = listen.first().ok_or_else(|| format!("{flag}: name an address, such as :3001"))?;
    let advertise = match advertise {
        Some(address) if !address.is_empty() => {
            parse_address(&flag.replace("listen", "advertise"), address)?
        }
        _ => first.clone(),
    };
    // The cluster stores this address, and has always stored a missing host as 0.0.0.0.
    let host = if advertise.starts_with(':') { "0.0.0.0" } else { "" };
    Ok((listen, format!("{host}{advertise}")))
}

/// Returns the elements of all the lists that a flag was given.
pub fn elements(lists: &[String]) -> impl Iterator<Item = &str> {
    lists.iter().flat_map(|list| split_list(list))
}

/// Checks the addresses of a flag.
pub fn parse_addresses(flag: &str, addresses: &[String]) -> Result<Vec<String>, String> {
    refuse_password(flag, &addresses.join(","))?;
    elements(addresses).map(|address| parse_address(flag, address)).collect()
}

/// Refuses a URL with a password, without showing it. A list is checked as a whole, because the
/// password may contain a comma.
pub fn refuse_password(flag: &str, addresses: &str) -> Result<(), String> {
    if has_password(addresses) {
        return Err(format!(
            "{flag}: an address has no login; write HOST:PORT, and use --user and CACHED_PASSWORD"
        ));
    }
    Ok(())
}

/// Reads an address to join, which may be written as a URL. Without a port it has the default
/// one, as in `cachecli --addr`.
pub fn parse_join_address(address: &str) -> Result<String, String> {
    let address = without_scheme(address);
    if address.contains("://") {
        return Err(format!("--join: {address:?} is not HOST:PORT; only http:// may precede it"));
    }
    // A number alone is a port without its host, and gets an error that says so.
    let is_number = address.bytes().all(|byte| byte.is_ascii_digit());
    let lacks_port = address.ends_with(']') || (!address.contains(':') && !is_number);
    let port = if lacks_port { ":3001" } else { "" };
    let address = parse_address("--join", &format!("{address}{port}"))?;
    Ok(match address.strip_prefix("0.0.0.0:").or(address.strip_prefix(':')) {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address,
    })
}

/// Checks that an address is `HOST:PORT`. The host may be empty, which means all addresses of this
/// machine. An IPv6 address gets its brackets.
pub fn parse_address(flag: &str, address: &str) -> Result<String, String> {
    refuse_password(flag, address)?;
    let wrong = |advice: String| format!("{flag}: {address:?} is not HOST:PORT; {advice}");
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    let (host, port) = address.rsplit_once(':').ok_or_else(|| {
        let default = if flag.starts_with("--peer") { 4001 } else { 3001 };
        wrong(match is_port(address) {
            true => format!("write 127.0.0.1:{address}, for example"),
            false => format!("add a port, as in {address}:{default}"),
        })
    })?;
    if !is_port(port) {
        return Err(wrong("a port is a number up to 65535".to_owned()));
    }
    if address.len() > Membership::TEXT_LIMIT_BYTES {
        return Err(format!(
            "{flag}: the address is too long, the maximum is {} bytes",
            Membership::TEXT_LIMIT_BYTES
        ));
    }
    let lacks_brackets = host.contains(':') && !host.starts_with('[');
    Ok(if lacks_brackets { format!("[{host}]:{port}") } else { address.to_owned() })
}
