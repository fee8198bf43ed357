//! What the parts of an address mean to `cachecli`. A scheme may ask for TLS, a database counts as
//! `--db`, and a login is refused, because other users can see the arguments of a process.

use raftcache::request::DATABASES;
use raftcache::util::address::{CLIENT_PORT, Url, UrlError};
use raftcache::util::command_line;

use crate::args::Options;

const NO_LOGIN: &str =
    "an address has no login and no query: use --user, CACHECLI_PASSWORD and --db";

/// An element of `--addr`. It has no login, and its database exists.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The `HOST:PORT` to connect to.
    address: String,
    is_tls: bool,
    db: Option<u8>,
}

impl Endpoint {
    pub fn parse(text: &str) -> Result<Self, String> {
        let url = without_login(text)?;
        let db = match url.db.map(u8::try_from) {
            None => None,
            Some(Ok(db)) if db < DATABASES => Some(db),
            Some(_) => return Err(format!("the databases are 0 to {}", DATABASES - 1)),
        };
        Ok(Self { address: url.address(CLIENT_PORT), is_tls: url.is_tls, db })
    }
}

/// Sets the options that follow from `--addr` and `-p`. Fails if two databases are named.
pub fn apply(
    endpoints: &[Endpoint],
    port: Option<u16>,
    options: &mut Options,
) -> Result<(), String> {
    for endpoint in endpoints {
        let address = match (endpoint.address.rsplit_once(':'), port) {
            (Some((host, _)), Some(port)) => format!("{host}:{port}"),
            _ => endpoint.address.clone(),
        };
        options.addr.push(address);
        options.tls |= endpoint.is_tls;
    }

    for db in endpoints.iter().filter_map(|endpoint| endpoint.db) {
        let chosen = *options.chosen_db.get_or_insert(db);
        if chosen != db {
            return Err(format!(
                "an address names database {db}, but --db or another address names database \
                 {chosen}: name only one"
            ));
        }
    }
    options.db = options.chosen_db.unwrap_or(0);
    Ok(())
}

/// Reads the address of a further node, which is reached with the options of `--addr`.
pub fn address(text: &str) -> Result<String, String> {
    without_login(text)?.plain_address().map_err(|error| error.to_string())
}

fn without_login(text: &str) -> Result<Url, String> {
    if text.contains(['@', '?']) {
        return Err(NO_LOGIN.to_owned());
    }
    Url::parse(text).map_err(|error| error.to_string())
}

/// Reads the name or address of a node. A password in it would show in replies and in logs.
pub fn node(text: &str) -> Result<String, String> {
    let has_login = text.split_once(':').is_some_and(|(_, rest)| rest.contains(['@', '?']));
    if has_login { Err(NO_LOGIN.to_owned()) } else { Ok(text.to_owned()) }
}

/// The elements of one value of an option. The name keeps clap from taking them for several values.
pub type List<T> = Vec<T>;

/// Reads a list of addresses, each with the function `element`.
pub fn list<T>(text: &str, element: fn(&str) -> Result<T, String>) -> Result<List<T>, String> {
    // The list is also checked as a whole, because a password may contain a comma or a space.
    node(text)?;

    let elements = command_line::split_list(text).map(element).collect::<Result<List<T>, _>>()?;
    if elements.is_empty() {
        return Err(UrlError::Empty.to_string());
    }
    Ok(elements)
}
