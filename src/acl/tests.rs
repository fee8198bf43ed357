//! Tests of rules, users and their stored form.

mod fuzz;

use std::panic::catch_unwind;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::fsm::{Action, Proposal};
use crate::protocol::resp::find_declaration;
use crate::request::glob::Pattern;
use crate::request::security::{KeyAccess, LoginMode, PasswordHash, Rule};
use crate::request::{Category, Command, Declaration, Many, Request, SecurityChange, Verb};
use crate::tiers::few_or_all;
use crate::util::encoding::{Reader, Wire};
use crate::util::format::Format;

const WORDS: &str = "on on off reset nopass resetpass >one >two <one ~* ~a* %R~a* %W~a* %R~* %W~* \
                     %W~?b ~[ab] ~a\\* resetkeys &* &news resetchannels +@all -@all +@read -@write \
                     +@admin -@dangerous -@slow +get -get +set +config -config +config|get \
                     -config|set";

fn for_seeds(test: fn(&mut SmallRng)) {
    let number = |name| std::env::var(name).map_or(0, |text| text.parse::<u64>().unwrap());
    let first = number("FUZZ_SEED");
    let end = Instant::now() + Duration::from_secs(number("FUZZ_SECONDS"));
    let seeds =
        (first..).take_while(|seed| seed - first < few_or_all(300, 3000) || Instant::now() < end);
    for seed in seeds {
        let result = catch_unwind(|| test(&mut SmallRng::seed_from_u64(seed)));
        assert!(result.is_ok(), "repeat with: FUZZ_SEED={seed} cargo test --lib fuzz");
    }
}

fn pick<T: Copy>(rng: &mut SmallRng, from: &[T]) -> T {
    from[rng.random_range(0..from.len())]
}

fn random_word(rng: &mut SmallRng) -> &'static str {
    pick(rng, &WORDS.split(' ').collect::<Vec<_>>())
}

fn set(name: &str, words: &str) -> SecurityChange {
    let rules = words.split(' ').filter_map(|word| Rule::parse(word.as_bytes()).unwrap());
    SecurityChange::SetUser { name: name.to_owned(), rules: rules.collect() }
}

fn after(changes: &[SecurityChange]) -> Users {
    let entries = changes.iter().zip(1..);
    entries.fold(Users::default(), |users, (change, index)| users.changed(index, change).unwrap())
}

fn decoded<T: Wire>(bytes: Vec<u8>) -> Option<T> {
    T::decode(&mut Reader::new(bytes.into())).ok()
}

/// The obvious model of a user: all words since the last `reset`, the newest first.
struct Model(Vec<&'static str>);

impl Model {
    fn since(&self, ends: &[&str]) -> Vec<&str> {
        self.0.iter().copied().take_while(|word| !ends.contains(word)).collect()
    }

    fn may_run(&self, command: &Declaration) -> bool {
        let mut names = vec!["@all", command.name, command.name.split('|').next().unwrap()];
        for (category, name) in Category::ALL {
            if command.is_in(category) {
                names.push(name);
            }
        }

        let newest = self.0.iter().find(|word| names.contains(&&word[1..]));
        newest.is_some_and(|word| word.starts_with('+'))
    }

    fn may_use(&self, key: &str, needed: KeyAccess) -> bool {
        let words = self.since(&["resetkeys"]);
        words.iter().filter_map(|word| word.split_once('~')).any(|(_, pattern)| {
            let has = |kind| words.contains(&&*format!("{kind}~{pattern}"));
            Pattern::new(pattern.as_bytes()).matches(key.as_bytes())
                && (has("") || ((has("%R") || !needed.read) && (has("%W") || !needed.write)))
        })
    }

    fn accepts(&self, password: &str) -> bool {
        let added = self.since(&["nopass", "resetpass", &format!("<{password}")]);
        let needs_none = self.since(&["resetpass", ">one", ">two"]).contains(&"nopass");
        self.since(&["off"]).contains(&"on")
            && (needs_none || added.contains(&&*format!(">{password}")))
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn rules_have_the_effects_of_the_obvious_model() {
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut users = Users::default();
    let mut model = Model(Vec::new());
    for index in 1..5000 {
        let word = random_word(rng);
        let Ok(changed) = users.changed(index, &set("u", word)) else {
            assert!(word.contains(['~', '&', '<']), "{word} was refused");
            continue;
        };
        users = changed;
        if word == "reset" {
            model.0.clear();
        } else {
            model.0.insert(0, word);
        }

        let user = users.find(b"u").unwrap();
        let words = &model.0;
        for name in "get getdel set ping keys config|get config|set config|help".split(' ') {
            let command = find_declaration(name.as_bytes()).unwrap();
            assert_eq!(user.may_run(command), model.may_run(command), "{name} {words:?}");
        }

        for key in ["", "a", "a*", "ab", "b", "bb"] {
            for needed in [KeyAccess::INSPECT, KeyAccess::READ, KeyAccess::WRITE, KeyAccess::ALL] {
                let may_use = user.check_key(key.as_bytes(), needed).is_ok();
                assert_eq!(may_use, model.may_use(key, needed), "{key} {needed:?} {words:?}");
            }
        }

        for password in ["one", "two", "three"] {
            let login = users.log_in(b"u", PasswordHash::of(password.as_bytes()));
            assert_eq!(login.is_ok(), model.accepts(password), "{password} {words:?}");
        }

        assert_eq!(decoded::<Users>(users.encoded()).as_ref(), Some(&users), "{words:?}");
    }
}

#[test]
fn valkeys_rule_for_all_databases_changes_nothing() {
    assert_eq!(Rule::parse(b"alldbs"), Ok(None));
    assert!(Rule::parse(b"db=1").is_err() && Rule::parse(b"resetdbs").is_err());
}

#[test]
fn entries_and_users_keep_their_bytes() {
    let hash = "68".repeat(32);
    let words = format!(
        "reset nopass resetpass #{hash} !{hash} resetkeys on %R~k resetchannels &c -@all +@read -get"
    );
    let permissions: &[u8] = b"\0\x01\x06\x01\0\x01\0\0\0k\x09\x08\x01\0\0\0c\x0a\0\0\
                          \x0a\x01\x01\x04\0\0\0read\x0a\0\x02\x03\0\0\0get";
    let hash: &[u8] = &[0x68; 32];
    let set_user =
        [b"\0\x01\0\0\0u\x0d\0\0\0\x01\x02\x03\x04", hash, b"\x05", hash, b"\x07", permissions];
    let changes = [
        (set("u", &words), set_user.concat()),
        (SecurityChange::DeleteUsers(vec!["v".into()]), b"\x01\x01\0\0\0\x01\0\0\0v".into()),
        (SecurityChange::OfferPassword(PasswordHash([0x68; 32])), [b"\x02", hash].concat()),
        (SecurityChange::RequirePassword, vec![3]),
        (SecurityChange::NewNodeKey, vec![4]),
        (SecurityChange::RequireTls(true), vec![5, 1]),
    ];

    for (change, bytes) in &changes {
        let action = Action::Secure { change: change.clone(), by: Some("me".into()) };
        let entry = Proposal { stamp_ms: 7, action }.encode();
        assert_eq!(
            entry,
            [b"\x01\x07\0\0\0\0\0\0\0\x04", &bytes[..], b"\x01\x02\0\0\0me"].concat()
        );
        assert_eq!(Proposal::security_change(&entry).as_ref(), Some(change));
    }

    let expected = [
        b"\0\x01\x01\x05\0\0\0\0\0\0\0\x02\0\0\0",
        &b"\0\0\0\0\0\0\0\0\x07\0\0\0default\x05\0\0\0\0\x01\x04"[..],
        hash,
        b"\x06\x01\x01\x01\0\0\0*\x08\x01\0\0\0*\x0a\x01\0",
        b"\x01\0\0\0\0\0\0\0\x01\0\0\0u\x07\0\0\0",
        permissions,
    ];
    assert_eq!(after(&changes.map(|(change, _)| change)).encoded(), expected.concat());
}

#[test]
fn only_format_3_stores_how_often_a_user_was_turned_off() {
    let off = |format| Users::default().changed_in(format, 1, &set("default", "off")).unwrap();
    let mut expected = off(Format::V2).encoded();
    assert_eq!(expected[2], 0);
    expected[2] = 2;
    expected.extend(1_u64.to_le_bytes());
    assert_eq!(off(Format::V3).encoded(), expected);
}

#[test]
fn a_session_needs_a_write_and_a_backup_all_keys_or_a_rule_of_its_own() {
    let backup = NATIVE_COMMANDS.iter().find(|command| command.name == "backup").unwrap();
    for (words, expected) in [
        ("~a* +@read", (false, false)),
        ("~a* +increx", (true, false)),
        ("~a* +@all", (true, false)),
        ("%W~* +@all", (true, false)),
        ("%R~* +@all", (false, true)),
        ("~* +@all -@write", (false, true)),
        ("~a* +@all +backup", (true, true)),
        ("+@admin", (false, true)),
    ] {
        let users = after(&[set("u", words)]);
        let user = users.find(b"u").unwrap();
        let opens = user.check_request(&Calls::Implied, &Request::OpenSession).is_ok();
        assert_eq!((opens, user.may_run(backup)), expected, "{words}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn users_have_limits() {
    let accepted = |change: &dyn Fn(u64) -> SecurityChange| {
        let mut users = Users::default();
        (1..2000).map_while(|n| users.changed(n, &change(n)).map(|new| users = new).ok()).count()
    };

    assert_eq!(accepted(&|n| set(&n.to_string(), "")), 1023);
    assert_eq!(accepted(&|n| set(&"u".repeat(n as usize), "")), 256);
    assert_eq!(accepted(&|n| set("u", &"on ".repeat(n as usize))), 512);
    assert_eq!(accepted(&|n| set("u", &format!("~{n}"))), 509);
    assert_eq!(accepted(&|n| set("u", &format!("~{n:04096}"))), 255);
    for name in ["", "a b", "a\n", "a\x1b", "a\u{2028}"] {
        assert_eq!(accepted(&|_| set(name, "")), 0, "{name:?}");
    }

    // The binary protocol brings rules that were never parsed from text.
    let rules = vec![Rule::Channels(vec![b'c'; 4097].into())];
    assert_eq!(
        accepted(&|_| SecurityChange::SetUser { name: "u".into(), rules: rules.clone() }),
        0
    );
}

#[test]
fn a_cluster_counts_as_requiring_login_only_if_anonymous_clients_can_only_check_its_health() {
    let mode = |words| after(&[set("default", words)]).login_mode();
    for words in [
        "off",
        ">one",
        "resetpass",
        "-@all +ping +info +acl|whoami +command|docs",
        "-@all +@connection -@dangerous",
        "-@all +sentinel +subscribe resetchannels &+*",
    ] {
        assert_eq!(mode(words), LoginMode::Required, "{words}");
    }

    for words in [
        "on",
        "-@admin",
        "-@all +@read",
        "-@all +mget",
        "-@all +config|set",
        "-@all +@connection",
        "-@all +subscribe",
    ] {
        assert_eq!(mode(words), LoginMode::Open, "{words}");
    }
}

#[test]
fn a_command_on_many_keys_needs_permission_for_each_key() {
    let users = after(&[set("u", "on nopass +@all ~a* %R~r*")]);
    let is_allowed = |verb, last: &'static str| {
        let words = ["a"; 20].into_iter().chain([last, "another"]).map(str::as_bytes);
        let request = Request::run(Command::Many(Many::new(verb, 0, words).unwrap()));
        users.find(b"u").unwrap().check_request(&Calls::Implied, &request).is_ok()
    };

    for (verb, reads) in
        [(Verb::Get, true), (Verb::Exists, true), (Verb::Delete, false), (Verb::Set, false)]
    {
        assert_eq!(["a", "r", "x"].map(|last| is_allowed(verb, last)), [true, reads, false]);
    }
}

#[test]
fn a_prefix_is_permitted_only_if_every_key_with_it_is() {
    let users = after(&[set("u", "on nopass ~app:* %R~read:* ~exact ~a?c* ~x*y")]);
    let has = |prefix: &str, needed| {
        users.find(b"u").unwrap().has_keys_with_prefix(prefix.as_bytes(), needed)
    };
    assert!(has("app:", KeyAccess::ALL) && has("app:1", KeyAccess::WRITE));
    assert!(has("read:", KeyAccess::READ) && !has("read:", KeyAccess::WRITE));
    for prefix in ["", "app", "exact", "xy"] {
        assert!(!has(prefix, KeyAccess::READ), "{prefix}");
    }
}

#[test]
fn a_login_ends_if_its_id_passes_to_another_name() {
    let old = after(&[set("app", "on >a +get")]);
    let new = after(&[set("admin", "on >b +@all")]);
    let login = Login::lasting(old.find(b"app").unwrap());
    assert_eq!(new.user_of(login).unwrap().name, "admin");
    assert!(new.user_of(login.after_change(&old, &new)).is_err());
}

#[test]
fn a_new_user_of_the_same_name_inherits_no_login() {
    let create = || set("u", "on >one");
    let login = after(&[create()]).log_in(b"u", PasswordHash::of(b"one")).unwrap();
    let users = after(&[create(), SecurityChange::DeleteUsers(vec!["u".into()]), create()]);
    assert_eq!(users.user_of(login), Err(Denial::NoLogin));
}

#[test]
fn native_commands_have_the_categories_of_resp() {
    let categories =
        |command: &Declaration| Category::ALL.map(|(category, _)| command.is_in(category));
    for native in NATIVE_COMMANDS {
        match find_declaration(native.name.as_bytes()) {
            Some(resp) => assert_eq!(categories(native), categories(resp), "{}", native.name),
            None => assert_eq!(native.categories, [Category::Admin], "{}", native.name),
        }
    }
}
