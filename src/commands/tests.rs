//! Tests of the table. Those of single commands speak RESP, and are in `protocol/resp/tests.rs`.

use super::plan::Spec;
use super::*;
use crate::acl::{NATIVE_COMMANDS, Users};
use crate::protocol::Limits;
use crate::protocol::node_context::NoNode;
use crate::request::security::{Rule, Target};
use crate::request::{Call, Category, SecurityChange};
use crate::types::{self, Args, Flags};
use crate::util::format::Format;

/// Returns the name of a command, with `1` for each argument that it needs.
fn shortest_call(command: &Declaration) -> Vec<&'static str> {
    let mut args = Vec::from_iter(command.name.split('|'));
    args.resize(command.arity.unsigned_abs() as usize, "1");
    args
}

#[test]
fn every_command_is_found_by_its_name() {
    for spec in table::each() {
        let found = table::find(spec.name.to_uppercase().as_bytes()).unwrap();
        assert!(std::ptr::eq(found, spec), "{}", spec.name);
        assert_eq!(spec.name, spec.name.to_lowercase());
        assert!(spec.name.len() <= 40);
    }
    assert!(table::find(&[b'x'; 100]).is_none());
}

/// A node of a released version would fail on a call that it doesn't know, at every start.
#[test]
fn the_floor_has_only_the_calls_that_were_released_with_it() {
    let count = types::all().filter(|call| call.since <= Format::FLOOR).count();
    assert_eq!(count, 199, "the row of a new call needs `since: Format::V8`");
}

/// After the floor has risen, this names the rows whose `since` can go.
#[test]
fn no_command_names_a_format_that_every_cluster_has() {
    let planned = table::each().map(|spec| (spec.name, spec.since));
    for (name, since) in planned.chain(types::all().map(|call| (call.name, call.since))) {
        assert!(since == Format::OLDEST || since > Format::FLOOR, "{name} names {since}");
    }
}

#[test]
fn clients_can_call_no_internal_command() {
    for call in types::all() {
        let is_internal = call.name.starts_with('_');
        assert_eq!(call.has(Flags::INTERNAL), is_internal, "{}", call.name);
        assert_eq!(table::find(call.name.as_bytes()).is_none(), is_internal, "{}", call.name);
        let args = shortest_call(call);
        assert_eq!(Call::parse(0, &args).is_err(), is_internal, "{}", call.name);
    }
}

#[test]
fn a_planned_command_is_no_call() {
    let planned = |spec: &&Spec| spec.call.is_none() && spec.subcommands.is_empty();
    for spec in table::each().filter(planned) {
        let args = shortest_call(spec);
        assert!(Call::parse(0, &args).is_err(), "{}", spec.name);
    }
}

#[test]
fn a_command_is_split_among_shards_exactly_if_all_its_arguments_are_keys_or_values() {
    for spec in table::each() {
        assert_eq!(spec.route == types::Route::Split, spec.verb.is_some(), "{}", spec.name);
    }
}

/// The group refuses a request by its format, so that has to be the one in the command's spec.
#[test]
fn a_request_needs_the_format_in_the_row_of_its_command() {
    let mut count = 0;
    for spec in table::each() {
        let args = Args::of(shortest_call(spec).into_iter().map(str::as_bytes));
        let mut session = CommandSession::new(Limits::default(), 1, 1);
        let action = session.begin(Input { args, packed: None }, &mut NoNode::default());
        // Subscriptions to the channels of Sentinel stay in the router, and work in every format.
        if let Some(SessionAction::Request(request)) = action
            && !spec.has(Flags::SUBSCRIBES)
        {
            assert_eq!(request.format(), spec.since, "{}", spec.name);
            count += 1;
        }
    }
    assert!(count > 200, "only {count} commands have made a request");
}

/// Categories add up, so `+@write` would otherwise let a confined user administer the cluster.
#[test]
fn no_category_for_data_permits_an_administrative_command() {
    // Redis puts its own administrative commands into these too.
    let others = ["@admin", "@dangerous", "@fast", "@slow", "@connection"];
    let for_data = Category::ALL.iter().filter(|(_, name)| !others.contains(name));
    let rules = for_data.map(|&(category, _)| Rule::Commands(true, Target::Category(category)));
    let change = SecurityChange::SetUser { name: "app".to_owned(), rules: rules.collect() };
    let users = Users::default().changed(1, &change).unwrap();
    let app = users.find(b"app").unwrap();

    let all = table::each().map(|spec| &spec.declaration).chain(NATIVE_COMMANDS.iter().copied());
    let administrative = Vec::from_iter(all.filter(|command| command.is_in(Category::Admin)));
    assert!(administrative.iter().any(|command| command.name == "import|step"));
    for command in administrative {
        assert!(!app.may_run(command), "{}", command.name);
    }
    assert!(app.may_run(table::find(b"set").unwrap()));
}
