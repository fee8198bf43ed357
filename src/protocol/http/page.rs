//! The page at `/ui`: the files of `src/protocol/ui` as one document.
//!
//! The document holds no data, so it needs no login. Its policy names the script and the style by
//! their hashes. A policy that allowed `'self'` would also allow any value below `/v1/keys`.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};

use super::response::Response;

const STYLE: &str = include_str!("../ui/page.css");
const SCRIPT: &str = include_str!("../ui/page.js");

pub static PAGE: LazyLock<Response> = LazyLock::new(|| {
    let document = include_str!("../ui/page.html")
        .replace("</style>", &format!("{STYLE}</style>"))
        .replace("</script>", &format!("{SCRIPT}</script>"));

    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    let style = hash(STYLE);
    let script = hash(SCRIPT);
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; \
         connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    );
    Response::html(document).with_header("Content-Security-Policy", policy)
});

#[cfg(test)]
mod tests {
    use super::SCRIPT;
    use crate::request::warnings::CATALOGUE;

    #[test]
    fn the_page_knows_each_warning_whose_text_ends_in_its_cause() {
        let (_, list) = SCRIPT.split_once("const ENDS_IN_CAUSE").unwrap();
        let (list, _) = list.split_once(';').unwrap();
        for row in CATALOGUE {
            let causes = ["{fault}", "{reason}", "{flaw}", "{detail}"];
            let ends_in_cause = causes.iter().any(|cause| row.rest.ends_with(cause));
            assert_eq!(list.contains(&format!("\"{}\"", row.code)), ends_in_cause, "{}", row.code);
        }
    }
}
