//! Checks that `src/docs/internals/a-write.md` agrees with the code that it follows.
//!
//! The page names a function in a link to its file, such as ``[`Raft::ready`](../../raft/raft.rs)``.
//! A block of Rust quotes the function that was named last, with `…` for lines that it leaves out.

use std::collections::BTreeSet;

use crate::docs::read;

const PAGE: &str = "src/docs/internals/a-write.md";

/// With more functions, the page would no longer be a short way into the code.
const MAX_FUNCTIONS: usize = 15;

/// A function that the page names.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Function<'a> {
    /// The name, with its type if it is a method.
    name: &'a str,
    /// The path of its file, from the page.
    file: &'a str,
}

impl Function<'_> {
    /// Returns the lines of the function, without their indentation. Panics if its file lacks it.
    fn lines(&self) -> Vec<String> {
        let source = read(&format!("src/docs/internals/{}", self.file));
        let lines = definition(&source, self.name);
        let lines = lines.unwrap_or_else(|| panic!("{PAGE}: {} has no `{}`", self.file, self.name));
        lines.into_iter().map(|line| line.trim().to_owned()).collect()
    }
}

/// Returns the functions that a text links to, in their order.
fn linked_functions(text: &str) -> Vec<Function<'_>> {
    let mut functions = Vec::new();
    for link in text.split("[`").skip(1) {
        let (name, rest) = link.split_once("`](").unwrap();
        let (file, _) = rest.split_once(')').unwrap();
        functions.push(Function { name, file });
    }
    functions
}

/// Finds the lines of `function` or `Type::method` in formatted source code.
fn definition<'a>(source: &'a str, name: &str) -> Option<Vec<&'a str>> {
    let (owner, function, last_line) = match name.split_once("::") {
        Some((owner, method)) => (Some(owner), method, "    }"),
        None => (None, name, "}"),
    };
    let signature = format!("fn {function}(");

    let mut current_type = None;
    let mut lines = source.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("impl") {
            // The type is the last word before the brace, as in `impl<D: Disk> Wal<D> {`.
            current_type = line.rsplit(' ').nth(1).and_then(|word| word.split('<').next());
        } else if line == "}" {
            current_type = None;
        } else if current_type == owner && line.contains(&signature) {
            return Some(lines.take_while(|&line| line != last_line).collect());
        }
    }
    None
}

#[test]
fn a_function_is_found_only_under_its_own_type() {
    let source = "impl<D: Disk> Wal<D> {\n    fn sync() {\n        one\n    }\n}\nfn free() {\n}";
    assert_eq!(definition(source, "Wal::sync"), Some(vec!["        one"]));
    assert_eq!(definition(source, "free"), Some(vec![]));
    for name in ["Raft::sync", "sync", "Wal::free", "Wal::syn"] {
        assert_eq!(definition(source, name), None, "{name}");
    }
}

#[test]
fn the_page_names_few_functions_and_each_is_in_its_file() {
    let page = read(PAGE);
    let functions = BTreeSet::from_iter(linked_functions(&page));
    assert!((1..=MAX_FUNCTIONS).contains(&functions.len()), "it names {functions:#?}");

    for function in functions {
        assert!(!function.lines().is_empty(), "{function:?} is empty");
    }
}

#[test]
fn each_function_on_the_way_of_a_pipeline_is_in_its_file() {
    let page = read("src/docs/internals/a-pipeline.md");
    let functions = linked_functions(&page).into_iter().filter(|it| it.file.ends_with(".rs"));
    let lengths = Vec::from_iter(functions.map(|function| function.lines().len()));
    assert!(!lengths.is_empty() && !lengths.contains(&0), "{lengths:?}");
}

#[test]
fn the_quoted_lines_are_in_their_functions() {
    let page = read(PAGE);
    let parts = Vec::from_iter(page.split("```rust\n"));
    assert!(parts.len() > 1, "no quote was found");

    for (before, rest) in parts.iter().zip(&parts[1..]) {
        let function = linked_functions(before).pop().unwrap();
        let (quote, _) = rest.split_once("```").unwrap();

        // Each search continues behind the last match, so the order has to agree too.
        let mut source = function.lines().into_iter();
        for quoted in quote.lines().map(str::trim).filter(|&line| line != "…") {
            let is_found = source.any(|line| line == quoted);
            assert!(is_found, "{PAGE}: `{}` has no line `{quoted}`", function.name);
        }
    }
}

#[test]
fn the_page_shows_the_bytes_of_the_readme() {
    let readme = read("README.md");
    let bytes = readme.lines().find(|line| line.starts_with("01  |")).unwrap();
    assert!(read(PAGE).contains(bytes), "{PAGE} lacks `{bytes}`");
}
