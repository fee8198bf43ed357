//! Checks that the addresses in flags have the parts that each flag needs, and no others.

use crate::raft::Membership;
use crate::util::address::{CLIENT_PORT, Url, has_password};
use crate::util::command_line::split_list;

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
pub fn parse_join_address(text: &str) -> Result<String, String> {
    const FLAG: &str = "--join";
    let mut url = parse_url(FLAG, text)?;
    if url.host == "0.0.0.0" {
        url.host.clear();
    }

    let address = url.plain_address().map_err(|error| invalid(FLAG, text, error))?;
    check_length(FLAG, address)
}

/// Checks that an address is `HOST:PORT`. The host may be empty, which means all addresses of this
/// machine. An IPv6 address gets its brackets.
pub fn parse_address(flag: &str, text: &str) -> Result<String, String> {
    let Url { scheme, login, host, port, .. } = parse_url(flag, text)?;
    if scheme.is_some() || login.is_some() {
        return Err(invalid(flag, text, "this flag takes no URL"));
    }

    let Some(port) = port else {
        let usual = if flag.starts_with("--peer") { 4001 } else { CLIENT_PORT };
        return Err(invalid(flag, text, format!("add a port, as in {host}:{usual}")));
    };
    check_length(flag, format!("{host}:{port}"))
}

fn parse_url(flag: &str, text: &str) -> Result<Url, String> {
    refuse_password(flag, text)?;

    // A node doesn't guess the host of a port, because `a:3001,3002` hardly means this machine.
    if text.parse::<u16>().is_ok() {
        return Err(invalid(flag, text, format!("write 127.0.0.1:{text}, for example")));
    }
    Url::parse(text).map_err(|error| invalid(flag, text, error))
}

fn invalid(flag: &str, text: &str, advice: impl std::fmt::Display) -> String {
    format!("{flag}: {text:?} is not HOST:PORT; {advice}")
}

/// Refuses an address that the cluster couldn't store.
fn check_length(flag: &str, address: String) -> Result<String, String> {
    let limit = Membership::TEXT_LIMIT_BYTES;
    if address.len() > limit {
        return Err(format!("{flag}: the address is too long, the maximum is {limit} bytes"));
    }
    Ok(address)
}
