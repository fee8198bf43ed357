//! Feeds damaged input to the parsers of rules, users, frames and credentials.
//!
//! Each test continues for `FUZZ_SECONDS` if that is set. `FUZZ_SEED` chooses the first seed.

use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;

use super::*;
use crate::protocol::binary::{BinaryCodec, decode_reply, encode_request};
use crate::protocol::http::HttpCodec;
use crate::protocol::node_context::NodeContext;
use crate::protocol::node_view::{NodeView, Records};
use crate::protocol::{Codec, Decoded, Limits};
use crate::request::{Password, Reply};

/// Makes up to three random edits.
fn damaged(rng: &mut SmallRng, bytes: &[u8]) -> Vec<u8> {
    const SPECIAL: &[u8] = b"\0\x01\x02\xff\r\n :=~%&*|@+-RW[\\";
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.random_range(0..4) {
        let start = rng.random_range(0..=bytes.len());
        let byte = if rng.random() { rng.random() } else { pick(rng, SPECIAL) };
        let (removed, added) = match rng.random_range(0..40) {
            0 => (0, rng.random_range(4080..4100)),
            1 => (bytes.len(), 0),
            _ => pick(rng, &[(1, 1), (1, 1), (0, 1), (1, 0), (4, 4)]),
        };
        bytes.splice(start..bytes.len().min(start + removed), vec![byte; added]);
    }
    bytes
}

fn random_change(rng: &mut SmallRng) -> SecurityChange {
    let name = pick(rng, &["default", "a", "b", "é"]);
    match rng.random_range(0..12) {
        0 => SecurityChange::DeleteUsers(vec![name.to_owned()]),
        1 => SecurityChange::OfferPassword(PasswordHash::of(b"one")),
        2 => SecurityChange::RequirePassword,
        3 => SecurityChange::NewNodeKey,
        4 => SecurityChange::RequireTls(rng.random()),
        count => set(name, &(4..count).map(|_| random_word(rng)).collect::<Vec<_>>().join(" ")),
    }
}

fn assert_round_trips(users: &Users) {
    assert_eq!(decoded::<Users>(users.encoded()).as_ref(), Some(users));
    for rule in users.iter().flat_map(User::rules) {
        assert_eq!(Rule::parse(&rule.to_word()), Ok(Some(rule)));
    }
}

#[test]
fn fuzz_rules() {
    for_seeds(|rng| {
        let mut word = random_word(rng).as_bytes().to_vec();
        if rng.random() {
            // This turns a password into its hash.
            word = Rule::parse(&word).unwrap().unwrap().to_word();
        }

        let Ok(Some(rule)) = Rule::parse(&damaged(rng, &word)) else { return };
        assert!(rule.to_string().bytes().all(|byte| byte.is_ascii_graphic()));
        assert_eq!(decoded::<Rule>(rule.encoded()).as_ref(), Some(&rule));
        assert_eq!(Rule::parse(&rule.to_word()), Ok(Some(rule.clone())));

        if let Rule::Keys(access, pattern) = &rule {
            let mut user = User::default();
            let key = damaged(rng, pattern);
            user.apply(&rule).unwrap();
            assert_eq!(user.check_key(&key, *access).is_ok(), Pattern::new(pattern).matches(&key));
        }
    });
}

#[test]
fn fuzz_changes_and_users() {
    for_seeds(|rng| {
        let mut users = Users::default();
        for index in 1..12 {
            let bytes = random_change(rng).encoded();
            let Some(change) = decoded::<SecurityChange>(damaged(rng, &bytes)) else { continue };
            assert!(!change.to_string().contains(char::is_control));
            if let Ok(changed) = users.changed(index, &change) {
                assert_round_trips(&changed);
                users = changed;
            }
        }

        if let Some(users) = decoded::<Users>(damaged(rng, &users.encoded())) {
            assert_round_trips(&users);
        }
    });
}

#[test]
fn fuzz_binary_frames() {
    for_seeds(|rng| {
        let login = Request::Login { user: "a".into(), password: Password("one".into()) };
        let (request, reply) = match rng.random_range(0..3) {
            0 => (login, Denial::WrongPassword.into()),
            1 => (Request::Security, Reply::Security(Box::default())),
            _ => (Request::Secure(random_change(rng)), Denial::NoLogin.into()),
        };
        let limits = Limits::default();
        let mut codec = BinaryCodec::default();
        let mut frame = BytesMut::new();
        let mut output = BytesMut::new();

        let awaited = encode_request(&request, &limits, &mut frame).unwrap();
        assert_eq!(codec.decode(&mut frame.clone()), Ok(Some(Decoded::Request(request))));
        codec.encode(&reply, &mut output);
        let _ = decode_reply(&awaited, &limits, &mut damaged(rng, &output)[..].into());
        assert_eq!(decode_reply(&awaited, &limits, &mut output), Ok(Some(reply)));

        let _ = codec.decode(&mut damaged(rng, &frame)[..].into());
        // With a correct length, the damage reaches the parser of the fields.
        let fields = damaged(rng, &frame[6..]);
        let frame = [&frame[..2], &(fields.len() as u32).to_le_bytes(), &fields].concat();
        if let Ok(Some(Decoded::Request(request))) = codec.decode(&mut frame[..].into()) {
            encode_request(&request, &limits, &mut output).unwrap();
            assert_eq!(codec.decode(&mut output), Ok(Some(Decoded::Request(request))));
        }
    });
}

struct ClosedNode;

impl NodeContext for ClosedNode {
    fn view(&self) -> NodeView<'_> {
        static USERS: LazyLock<Arc<Users>> =
            LazyLock::new(|| after(&[set("default", ">se:same"), set("a", "on >se:same")]).into());
        NodeView { users: &USERS, ..NodeView::default() }
    }

    fn records(&mut self) -> &mut Records {
        unreachable!("no command runs")
    }

    fn has_login(&self) -> bool {
        false
    }
}

#[test]
fn fuzz_authorization_header() {
    for_seeds(|rng| {
        let pairs = ["a:se:same", "default:se:same", ":se:same"];
        let basic = pairs.map(|pair| STANDARD.encode(pair));
        let valid = match rng.random_range(0..7) {
            at @ 0..3 => format!("Basic {}", basic[at]),
            _ => format!("Bearer {}", pick(rng, &["se:same", pairs[0], pairs[1]])),
        };

        let value = damaged(rng, valid.as_bytes());
        let head = [b"GET /status HTTP/1.0\r\nAuthorization: ", &value[..], b"\r\n\r\n"].concat();
        let decoded = HttpCodec::default().decode_with(&mut head[..].into(), &mut ClosedNode);

        let text = String::from_utf8_lossy(&value);
        match decoded.unwrap() {
            Some(Decoded::Request(_)) => {
                assert!(text.contains("se:same") || basic.iter().any(|pair| text.contains(pair)));
            }
            _ => assert_ne!(text, valid),
        }
    });
}
