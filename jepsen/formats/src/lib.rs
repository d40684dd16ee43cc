//! Tests that this version reads and writes every message and record as the released versions did
//! (ADR 105). Only tests link this crate.
//!
//! Each type that is sent or stored is named in [`fixtures!`], beside its definition. The test
//! generates samples of the type, which cover all fields and all enum variants at any depth. It
//! compares them with the files `fixtures/VERSION/NAME.txt`, which have one sample on each line:
//!
//! - Every recorded sample must decode, and must encode to the same bytes again. Masters of
//!   different versions compare hashes of their rows, and an operator may go back to the previous
//!   version. So a new field must not be written while it has its default value.
//! - Every generated sample must be recorded. With `UPDATE_FIXTURES=1`, the test writes the missing
//!   ones to `fixtures/unreleased`. It never writes to the directory of a release.

mod sampler;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The ASCII characters that are escaped in a fixture file. Field names stay readable.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The name of the directory with the fixtures that no release has yet.
pub const UNRELEASED: &str = "unreleased";

/// Defines a test that checks each listed type against the fixture files of the given name.
///
/// The first argument is the module with the functions `encode` and `decode`. A name must never
/// change, even if its type is renamed.
#[macro_export]
macro_rules! fixtures {
    ($($codec:ident)::+, $($name:literal => $type:ty),+ $(,)?) => {
        #[test]
        fn formats_match_their_fixtures() {
            use $($codec)::+::{decode, encode};
            let problems = [$($crate::check::<$type, _>($name, encode, decode)),+].concat();
            assert!(problems.is_empty(), "{}", problems.join("\n"));
        }
    };
}

/// One encoded value.
struct Sample {
    /// The enum variant for which the value was generated, or else the name of its type.
    label: String,
    bytes: Vec<u8>,
}

/// Returns the directory that has a subdirectory of fixtures for each version.
pub fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures")
}

/// Returns the sorted paths of the fixtures that are called `file_name`, of all versions.
pub fn find(file_name: &str) -> Vec<PathBuf> {
    let versions = std::fs::read_dir(fixtures_dir()).expect("the directory of fixtures");
    let mut paths: Vec<_> = versions.flatten().map(|dir| dir.path().join(file_name)).collect();
    paths.retain(|path| path.exists());
    paths.sort();
    paths
}

/// Returns values of `T` that cover all of its fields and variants, encoded with `encode`.
///
/// Fails if a type rejects the value that the generator gives it.
pub fn encoded_samples<T: DeserializeOwned>(
    encode: fn(&T) -> Vec<u8>,
) -> Result<Vec<Vec<u8>>, String> {
    Ok(sampler::samples(encode)?.into_iter().map(|sample| sample.bytes).collect())
}

/// Compares the type `T` with the fixtures called `name`, and returns a message for each problem.
///
/// Panics if a fixture file cannot be read or written.
pub fn check<T: DeserializeOwned, E: Display>(
    name: &str,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Vec<String> {
    let generated = match sampler::samples(encode) {
        Ok(generated) => generated,
        Err(error) => return vec![format!("{name}: {error}")],
    };
    let file_name = format!("{name}.txt");
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        record_unreleased(&file_name, &generated);
    }

    let rewrite =
        |bytes: &[u8]| decode(bytes).map(|value| encode(&value)).map_err(|error| error.to_string());
    let problems = compare(&read_all(&file_name), &generated, rewrite);
    problems.iter().map(|problem| format!("{name}: {problem}")).collect()
}

/// Returns a message for each recorded sample that `rewrite`, which decodes and encodes, does not
/// preserve, and for each generated sample that is not recorded.
fn compare(
    recorded: &[Sample],
    generated: &[Sample],
    rewrite: impl Fn(&[u8]) -> Result<Vec<u8>, String>,
) -> Vec<String> {
    let mut problems = Vec::new();
    for Sample { label, bytes } in recorded {
        match rewrite(bytes) {
            Ok(again) if again == *bytes => {}
            Ok(again) => problems.push(format!(
                "{label} is written differently now\n  was: {}\n  now: {}",
                percent_encode(bytes, ESCAPED),
                percent_encode(&again, ESCAPED)
            )),
            Err(error) => problems.push(format!("{label} can no longer be read: {error}")),
        }
    }

    for Sample { label, .. } in missing(recorded, generated) {
        problems.push(format!(
            "{label} has no fixture; follow the checklist for messages in CONTRIBUTING.md, and run \
             this test with UPDATE_FIXTURES=1"
        ));
    }
    problems
}

/// Returns the generated samples that are not recorded, without duplicates.
fn missing<'a>(recorded: &[Sample], generated: &'a [Sample]) -> Vec<&'a Sample> {
    let mut known: BTreeSet<_> = recorded.iter().map(|sample| &sample.bytes).collect();
    let mut missing = Vec::new();
    for sample in generated {
        if known.insert(&sample.bytes) {
            missing.push(sample);
        }
    }
    missing
}

/// Reads the samples in the files called `file_name`, of all versions.
fn read_all(file_name: &str) -> Vec<Sample> {
    let mut samples = Vec::new();
    for path in find(file_name) {
        for line in std::fs::read_to_string(path).expect("a fixture file").lines() {
            let (label, text) = line.split_once(' ').expect("a label and a sample");
            samples.push(Sample { label: label.into(), bytes: percent_decode_str(text).collect() });
        }
    }
    samples
}

/// Replaces the unreleased file `file_name` with the generated samples that no release has.
fn record_unreleased(file_name: &str, generated: &[Sample]) {
    let dir = fixtures_dir().join(UNRELEASED);
    let path = dir.join(file_name);
    if path.exists() {
        std::fs::remove_file(&path).expect("the unreleased fixture is removed");
    }

    let mut text = String::new();
    for Sample { label, bytes } in missing(&read_all(file_name), generated) {
        text += &format!("{label} {}\n", percent_encode(bytes, ESCAPED));
    }
    if !text.is_empty() {
        std::fs::create_dir_all(dir).expect("the directory of unreleased fixtures");
        std::fs::write(path, text).expect("the unreleased fixture is written");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};

    /// A recursive message that holds a `T` deep inside.
    #[derive(Serialize, Deserialize)]
    enum Message<T> {
        Ping,
        Calls { calls: Vec<Option<T>>, next: Option<Box<Self>> },
    }

    #[derive(Serialize, Deserialize)]
    enum Released {
        Start { user: Option<String> },
    }

    fn encode<T: Serialize>(message: &Message<T>) -> Vec<u8> {
        rmp_serde::to_vec_named(message).unwrap()
    }

    /// Returns the problems of a version in which `T` has replaced [`Released`].
    fn problems<T: Serialize + DeserializeOwned>() -> String {
        let recorded = sampler::samples(encode::<Released>).unwrap();
        let generated = sampler::samples(encode::<T>).unwrap();
        let rewrite = |bytes: &[u8]| match rmp_serde::from_slice(bytes) {
            Ok(message) => Ok(encode::<T>(&message)),
            Err(error) => Err(error.to_string()),
        };
        compare(&recorded, &generated, rewrite).join("\n")
    }

    #[test]
    fn an_unchanged_type_passes() {
        assert_eq!(problems::<Released>(), "");
    }

    #[test]
    fn a_new_nested_variant_needs_a_fixture() {
        #[derive(Serialize, Deserialize)]
        enum Next {
            Start { user: Option<String> },
            Stop,
        }
        assert!(problems::<Next>().starts_with("Next::Stop has no fixture"));
    }

    #[test]
    fn a_renamed_optional_field_is_found() {
        #[derive(Serialize, Deserialize)]
        enum Next {
            Start { owner: Option<String> },
        }
        assert!(problems::<Next>().contains("is written differently now"));
    }

    #[test]
    fn a_new_required_field_is_found() {
        #[derive(Serialize, Deserialize)]
        enum Next {
            Start { user: Option<String>, group: String },
        }
        assert!(problems::<Next>().contains("can no longer be read"));
    }
}
