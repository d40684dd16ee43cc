//! Checks that no crate has an import cycle between its modules, and that comments avoid vague
//! pronouns.

use super::source::{
    File, contains_word, is_identifier_char, repository, strip_comments_and_literals,
};
use crate::{FLOORS, assert_clean, assert_one_complaint};
use std::collections::{BTreeMap, BTreeSet};

/// The pronouns that comments must not use, because they hide which component acts.
const VAGUE: [&str; 5] = ["whoever", "nobody", "somebody", "everybody", "anybody"];

/// Returns the module path and the text of each source file of the crate in `dir`. Test files, fuzz
/// code and inline test modules are left out.
fn product_modules<'a>(
    files: &'a [File],
    dir: &'a str,
) -> impl Iterator<Item = (Vec<&'a str>, &'a str)> {
    files.iter().filter_map(move |file| {
        let path = file.path.strip_prefix(dir)?.strip_prefix("/src/")?.strip_suffix(".rs")?;
        let module: Vec<&str> = path.split('/').filter(|part| *part != "mod").collect();
        let is_test = module.iter().any(|part| part.ends_with("tests") || *part == "fuzz");
        (!is_test).then_some((module, file.text.split("#[cfg(test)]\nmod tests {").next()?))
    })
}

/// Returns the path segments that directly follow the prefix `root` in `code`. For the prefix
/// `crate::` and the code `crate::{a::b, c}`, these include `a` and `c`.
fn segments_after(code: &str, root: &str) -> Vec<String> {
    let word =
        |text: &str| text.trim_start().chars().take_while(|c| is_identifier_char(*c)).collect();
    let mut segments = Vec::new();
    for rest in code.split(root).skip(1) {
        segments.push(word(rest));

        // If a braced list follows, take the first segment of each of its top-level entries.
        let mut depth = 0;
        for (at, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (0, _) => break,
                (1, '{' | ',') => segments.push(word(&rest[at + 1..])),
                _ => {}
            }
        }
    }

    segments
}

/// Returns a complaint for each crate whose top-level modules import each other in a cycle.
fn cycles(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, dir, _) in FLOORS {
        // Map each top-level module to the others that it refers to.
        let mut imports: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (module, text) in product_modules(files, dir) {
            let code = strip_comments_and_literals(text);
            let used = [
                segments_after(&code, "crate::"),
                segments_after(&code, &"super::".repeat(module.len())),
            ]
            .concat();
            imports
                .entry(module[0])
                .or_default()
                .extend(used.into_iter().filter(|used| used != module[0]));
        }

        // Repeatedly remove a module that imports no remaining module, or that none of them
        // imports. Such a module is in no cycle, so any remainder contains one.
        while let Some(free) = imports.keys().copied().find(|module| {
            !imports[module].iter().any(|used| imports.contains_key(used.as_str()))
                || !imports.values().any(|used| used.contains(*module))
        }) {
            imports.remove(free);
        }

        if !imports.is_empty() {
            complaints.push(format!(
                "{name}: {:?} import each other in a circle; move what they share below them",
                imports.keys()
            ));
        }
    }

    complaints
}

#[test]
fn no_modules_import_each_other_in_a_circle() {
    assert_clean(cycles(&repository()));
    let with = |last| {
        [
            File::fake("store/src/a.rs", "use crate::{d::{X, Y}, b::B};"),
            File::fake("store/src/b/inner.rs", "use super::super::c::C;"),
            File::fake("store/src/c/mod.rs", last),
            File::fake("store/src/d.rs", ""),
        ]
    };

    assert_one_complaint(&cycles(&with("fn f() { crate::a::f() }")), &[r#"["a", "b", "c"]"#]);
    assert_clean(cycles(&with("// crate::a\n#[cfg(test)]\nmod tests { use crate::a; }")));
}

/// Returns a complaint for each vague pronoun in a comment. Text in backquotes is ignored, because
/// it is a name, such as the user `nobody`.
fn vague_comments(files: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for (at, line) in file.lines().filter(|(_, line)| line.trim_start().starts_with("//")) {
            let prose = line.split('`').step_by(2).collect::<String>().to_lowercase();
            let found = VAGUE.iter().filter(|word| contains_word(&prose, word));
            complaints.extend(found.map(|word| {
                format!("{}:{at}: `{word}`: name the client, minion, leader …", file.path)
            }));
        }
    }
    complaints
}

#[test]
fn comments_name_who_acts() {
    assert_clean(vague_comments(&repository()));
    assert_one_complaint(
        &vague_comments(&[File::fake("store/src/a.rs", "// Whoever waits runs as `nobody`.")]),
        &["a.rs:1", "whoever"],
    );
}
