//! The whole-path fuzzers, and the tests of their seeds and of their checks.
//!
//! As ordinary tests, the fuzzers run a few random cases. `jepsen/fuzz` sets these variables:
//!
//! | variable | value |
//! |---|---|
//! | `SALTERN_FUZZ_DICTIONARY` | a dictionary in libFuzzer's format |
//! | `SALTERN_FUZZ_CASE` | the file that holds the running case, and so outlasts a crash |
//! | `SALTERN_FUZZ_REPLAY` | a case to run instead of the recorded ones |

use saltern_api_types::endpoints::{Endpoint, ShowDrill};
use saltern_fuzzers::{Answer, Case, Entrance, Generator, run, shrink, written_scenes};
use saltern_wire::testing::fuzz::{bolero, run_limits};
use saltern_wire::testing::planted::{self, Planted};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::time::Duration;

/// The length of a script that fills a case, in bytes.
const SCRIPT_BYTES: usize = 256;

/// The key that the planted bug reacts to. It is in no seed.
const PLANTED_KEY: [&str; 2] = ["$saltern::", "planted::Key"];

/// Returns the words of the dictionary, without those that are in MessagePack's form.
fn dictionary() -> Vec<String> {
    let Some(path) = std::env::var_os("SALTERN_FUZZ_DICTIONARY") else { return Vec::new() };
    let text = std::fs::read_to_string(path).expect("the dictionary is readable");
    let plain = text.lines().filter(|line| !line.contains('\\'));
    plain.map(|line| line.trim_matches('"').to_owned()).collect()
}

fn fuzz(entrance: Entrance) {
    let generator = AssertUnwindSafe(Generator::new(entrance, dictionary()).expect("valid seeds"));
    let case_file = std::env::var_os("SALTERN_FUZZ_CASE");
    let save = |case: &Case| {
        if let Some(path) = &case_file {
            std::fs::write(path, case.to_string()).expect("the case is saved");
        }
    };

    // Shrinking a script would only choose other steps, so the case is shrunk instead.
    let (executions, time) = run_limits();
    bolero::check!()
        .with_iterations(executions)
        .with_test_time(time)
        .with_max_len(SCRIPT_BYTES)
        .with_shrink_time(Duration::ZERO)
        .for_each(|script: &[u8]| {
            let case = Generator::case(&generator, script);
            save(&case);
            let Err(finding) = run(&case) else { return };

            eprintln!("finding: {finding:#}");
            let case = shrink(case);
            save(&case);
            panic!("{finding:#}\nsave this case, and run `jepsen/fuzz --replay FILE`:\n{case}");
        });
}

#[test]
fn fuzz_native() {
    fuzz(Entrance::Native);
}

#[test]
fn fuzz_stock() {
    fuzz(Entrance::Stock);
}

#[test]
fn fuzz_api() {
    fuzz(Entrance::Api);
}

/// Runs the cases in `tests/cases`, each of which has once had a finding.
#[test]
fn recorded_cases_have_no_finding() {
    let paths: Vec<PathBuf> = match std::env::var_os("SALTERN_FUZZ_REPLAY") {
        Some(path) => {
            // `RUST_LOG` then shows the master's log.
            tracing_subscriber::fmt::init();
            vec![path.into()]
        }
        None => {
            let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cases"));
            files.unwrap().map(|file| file.unwrap().path()).collect()
        }
    };
    assert!(!paths.is_empty());

    for path in paths {
        let case: Case = std::fs::read_to_string(&path).unwrap().parse().unwrap();
        let answers = run(&case).unwrap_or_else(|error| panic!("{}: {error:#}", path.display()));
        for (step, answer) in case.lines().iter().zip(answers) {
            match answer {
                Answer::Accepted(value) => println!("{step:.100}\n    {:.2000}", value.to_string()),
                Answer::Refused(reason) => println!("{step:.100}\n    refused: {reason:.500}"),
            }
        }
    }
}

/// Asserts that the master accepts every step of the written scenes. A seed that no longer fits its
/// format would be refused by the decoder, and its mutations would test nothing behind that.
fn assert_seeds_are_accepted(entrance: Entrance) {
    let mut refusals = Vec::new();
    for scene in written_scenes(entrance).expect("valid seeds") {
        let answers = run(&scene).unwrap_or_else(|finding| panic!("{finding:#}\n{scene}"));
        for (step, answer) in scene.lines().iter().zip(answers) {
            if let Answer::Refused(reason) = answer {
                refusals.push(format!("{step:.150}\n    {reason:.500}"));
            }
        }
    }
    assert!(refusals.is_empty(), "update jepsen/fuzzers/seeds:\n{}", refusals.join("\n"));
}

#[test]
fn the_seeds_of_native_minions_are_accepted() {
    assert_seeds_are_accepted(Entrance::Native);
}

#[test]
fn the_seeds_of_stock_minions_are_accepted() {
    assert_seeds_are_accepted(Entrance::Stock);
}

#[test]
fn the_seeds_of_the_api_are_accepted() {
    assert_seeds_are_accepted(Entrance::Api);
}

#[test]
fn every_read_finds_its_subject_in_the_prepared_cluster() {
    let answers = run(&"read\nbrowse".parse().unwrap()).unwrap();
    let [Answer::Accepted(routes), Answer::Accepted(pages)] = &answers[..] else {
        panic!("{answers:?}");
    };

    // This master takes no part in drills, and its cluster has no master to lose.
    let is_exempt =
        |route: &str| route.starts_with(ShowDrill::PATH) || route.ends_with("/forecast");
    let routes = routes.as_object().unwrap();
    let is_missed = |route: &&String| routes[*route] == false && !is_exempt(route);
    let missed: Vec<_> = routes.keys().filter(is_missed).collect();
    assert!(missed.is_empty(), "give these a subject in seeds/cluster.txt: {missed:?}");
    assert!(routes.len() > 50, "{routes:?}");
    assert!(pages.as_array().unwrap().len() > 20, "{pages}");
}

#[test]
fn a_generated_case_survives_its_text_form() {
    for entrance in Entrance::ALL {
        let generator = Generator::new(entrance, Vec::new()).unwrap();
        for number in 0..20_u8 {
            let case = generator.case(&script(number));
            assert_eq!(case.to_string().parse::<Case>().unwrap().lines().len(), case.lines().len());
        }
    }
}

/// Tries the cases that contain the key, because running all the others would take minutes.
fn assert_each_fuzzer_finds(bug: Planted) {
    let key = PLANTED_KEY.concat();
    for entrance in Entrance::ALL {
        let generator = Generator::new(entrance, vec![key.clone()]).expect("valid seeds");
        let cases = (0..=u8::MAX).map(|number| generator.case(&script(number)[..24]));
        let mut cases = cases.filter(|case| case.to_string().contains(&key));

        let chosen = planted::choose(Some(bug));
        let failing = cases.find(|case| run(case).is_err()).expect("a case has a finding");
        drop(chosen);
        run(&failing).expect("the case has no finding without the bug");
    }
}

#[test]
fn each_fuzzer_finds_a_key_of_its_dictionary_that_makes_a_row_unreadable() {
    assert_each_fuzzer_finds(Planted::RowWithKeyUnreadable);
}

#[test]
fn each_fuzzer_finds_a_key_of_its_dictionary_that_makes_a_value_unreadable() {
    assert_each_fuzzer_finds(Planted::ValueWithKeyUnreadable);
}

fn script(number: u8) -> [u8; SCRIPT_BYTES] {
    let mut script = [0; SCRIPT_BYTES];
    blake3::Hasher::new().update(&[number]).finalize_xof().fill(&mut script);
    script
}
