//! Checks that the replacements in `tests/mutants` fit the source, without building them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use raftcache::util::mutants::{ALL, Mutant};

use crate::docs::root;

#[path = "../mutants/patch.rs"]
#[expect(dead_code, reason = "only `make mutants` calls its `main`")]
mod patch;

fn names(text: &str, mutant: Mutant) -> bool {
    let name_at_start = |rest: &str| {
        rest.split(|letter: char| !letter.is_alphanumeric()).next() == Some(mutant.name())
    };
    text.split("Mutant::").skip(1).any(name_at_start)
}

#[test]
fn each_true_text_occurs_once_and_each_mutant_of_the_product_has_a_hook() {
    let mut hooked = patch::hooked_files(root()).unwrap_or_else(|reason| panic!("{reason}"));
    hooked
        .remove(Path::new("src/util/mutants.rs"))
        .expect("the copy has to know that it has hooks");
    for &mutant in ALL {
        let has_hook = hooked.values().any(|text| names(text, mutant));
        assert_eq!(has_hook, mutant.needs_hook(), "{}", mutant.name());
    }
}

#[test]
fn a_true_text_that_is_missing_or_ambiguous_is_refused() {
    let replacements = patch::parse("list", "# why\n@@ a.rs\n one\n-two\n+three\n\n").unwrap();
    assert_eq!(patch::apply("one\ntwo\nend\n", &replacements).unwrap(), "one\nthree\nend\n");
    let error = |source| patch::apply(source, &replacements).unwrap_err();
    assert!(error("none\ntwo\n").starts_with("list:2: the true text occurs 0 times in a.rs"));
    assert!(error("one\ntwo\nand\none\ntwo\n").contains("occurs 2 times"));
    assert!(patch::parse("list", " one\n").is_err());
    assert!(patch::parse("list", "@@ a.rs\none\n").is_err());
}

#[test]
fn the_copy_follows_the_tree() {
    let (tree, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (tree, copy) = (tree.path(), copy.path());
    fs::create_dir(tree.join("src")).unwrap();
    for file in ["src/rule.rs", "src/old.rs"] {
        fs::write(tree.join(file), "true").unwrap();
    }
    let hooked = BTreeMap::from([("src/rule.rs".into(), "hooked".to_owned())]);
    patch::write_copy(tree, copy, &hooked).unwrap();
    fs::rename(tree.join("src/old.rs"), tree.join("src/new.rs")).unwrap();
    patch::write_copy(tree, copy, &hooked).unwrap();

    let read = |file| fs::read_to_string(copy.join(file)).ok();
    assert_eq!(read("src/rule.rs").as_deref(), Some("hooked"));
    assert_eq!(read("src/new.rs").as_deref(), Some("true"));
    assert_eq!(read("src/old.rs"), None);
}
