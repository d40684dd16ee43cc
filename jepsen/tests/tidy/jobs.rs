//! Checks that only the builder of jobs signs one (ADR 119).
//!
//! The fields of `Job` are public, because many crates read them. A changed copy has no effect
//! without a master's signature.

use super::decoding::shipped_code;
use super::source::{File, contains_word, repository};
use crate::{assert_clean, assert_one_complaint};

/// The builder, and the file that defines `Job::sign`.
const SIGNERS: [&str; 2] = ["cluster/delivery/src/submit/builder.rs", "pubsub/wire/src/job.rs"];

/// The ways to sign a value.
const SIGNING: [&str; 4] = [".sign(", "Job::sign(", "Signed::new(", "Signed::<Job>::new("];

/// Returns a complaint for each other file of a shipped program that handles jobs and signs.
fn other_signers(files: &[File]) -> Vec<String> {
    let signs_jobs = |file: &&File| {
        let Some(code) = shipped_code(file) else { return false };
        let has_jobs = contains_word(&code, "Job") || contains_word(&code, "PreparedJob");
        has_jobs && SIGNING.iter().any(|call| code.contains(call))
    };

    let others = files.iter().filter(|file| !SIGNERS.contains(&file.path.as_str()));
    let complain = |file: &File| format!("{}: may sign a job; use `Jobs::prepare`", file.path);
    others.filter(signs_jobs).map(complain).collect()
}

#[test]
fn only_the_builder_signs_jobs() {
    assert_clean(other_signers(&repository()));

    let code = "//! x\nJob { by_admin: true, ..job }.sign(&identity);\n";
    let patch = File::fake("cluster/delivery/src/a.rs", code);
    assert_one_complaint(&other_signers(&[patch]), &["cluster/delivery/src/a.rs"]);
}
