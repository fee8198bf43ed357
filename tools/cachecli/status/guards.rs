//! Compares the guards and the disabled commands of all members, which each has from its own settings.
//!
//! A client can pick any member, so the cluster is only as safe as the weakest one.

use std::collections::BTreeSet;

use raftcache::request::guards::Guards;
use serde_json::{Value, json};

/// A member that has answered. Its guards are `None` if it hasn't answered INFO.
pub struct Member<'a> {
    pub name: String,
    pub guards: Option<&'a Guards>,
}

/// Returns lines with what all members have in common, and a warning for each difference.
pub fn describe(members: &[Member<'_>]) -> String {
    let unknown = names_of(members, |guards| guards.is_none());
    let known = || members.iter().filter_map(|member| member.guards);
    let mut warnings = String::new();

    // Returns whether all members have a setting, and warns if only some do.
    let mut is_common = |setting: &str, has_it: &dyn Fn(&Guards) -> bool| {
        let with = names_of(members, |guards| guards.is_some_and(has_it));
        let without = names_of(members, |guards| guards.is_some_and(|guards| !has_it(guards)));
        if !with.is_empty() && !without.is_empty() {
            warnings += &format!(
                "warning: the members differ in {setting}, which is set at {with}, but not at \
                 {without}: give all the same settings\n"
            );
        }
        !with.is_empty() && without.is_empty()
    };

    let mut flags = Vec::new();
    for (position, guard) in Guards::default().each().into_iter().enumerate() {
        if is_common(guard.flag, &|guards| guards.each()[position].is_set) {
            flags.push(guard.flag);
        }
    }

    let mut commands = Vec::new();
    for command in BTreeSet::from_iter(known().flat_map(|guards| &guards.disabled_commands)) {
        let setting = format!("`rename-command {command} \"\"`");
        if is_common(&setting, &|guards| guards.disabled_commands.contains(command)) {
            commands.push(command.as_str());
        }
    }

    let caveat = if unknown.is_empty() { unknown } else { format!("; unknown at {unknown}") };
    let mut text = String::new();
    for (title, settings) in [("guards", flags), ("disabled commands", commands)] {
        if !settings.is_empty() {
            text += &format!("{title}: {}{caveat}\n", settings.join(", "));
        }
    }
    text + &warnings
}

fn names_of(members: &[Member<'_>], is_wanted: impl Fn(Option<&Guards>) -> bool) -> String {
    let wanted = members.iter().filter(|member| is_wanted(member.guards));
    Vec::from_iter(wanted.map(|member| member.name.as_str())).join(", ")
}

/// Adds the fields to the JSON of a node. They are null if it doesn't tell them.
pub fn add_fields(json: &mut Value, guards: Option<&Guards>) {
    let as_object =
        |guards: &Guards| Value::from_iter(guards.each().map(|guard| (guard.name, guard.is_set)));
    json["guards"] = json!(guards.map(as_object));
    json["disabled_commands"] = json!(guards.map(|guards| &guards.disabled_commands));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(all: &[Option<&Guards>]) -> String {
        let member = |(&guards, name): (_, char)| Member { name: name.to_string(), guards };
        describe(&Vec::from_iter(all.iter().zip('a'..).map(member)))
    }

    #[test]
    fn common_settings_are_listed_others_cause_warnings_and_a_node_without_info_is_unknown() {
        let mut weak = Guards::default();
        weak.is_tls_only = true;
        weak.disabled_commands = vec!["keys".to_owned()];
        let mut strict = weak.clone();
        strict.has_client_ca = true;
        strict.disabled_commands.insert(0, "flushall".to_owned());

        assert_eq!(described(&[Some(&Guards::default()), None]), "");
        assert_eq!(
            described(&[Some(&weak), None]),
            "guards: --tls only; unknown at b\ndisabled commands: keys; unknown at b\n"
        );
        assert_eq!(
            described(&[Some(&strict), Some(&weak), Some(&strict)]),
            "guards: --tls only\n\
             disabled commands: keys\n\
             warning: the members differ in --tls-client-ca, which is set at a, c, but not at b: \
             give all the same settings\n\
             warning: the members differ in `rename-command flushall \"\"`, which is set at a, c, \
             but not at b: give all the same settings\n"
        );
    }
}
