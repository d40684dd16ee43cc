//! Tests the check that keeps unsuitable programs out of the packages. The tests of the packages
//! themselves need a release build, and are in the module `packaged`.

use super::{describe_output, run};
use saltern_fleet::binaries::Binaries;

#[test]
fn programs_that_would_not_start_on_an_old_system_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().display().to_string();
    let check_after_compiling = |program: &str, options: &str| {
        let script = format!(
            "echo 'int main() {{}}' | cc -x c - -o {dir}/{program} {options}
            ops/deploy/check-programs {dir}"
        );
        describe_output(&run("sh", &["-ec", &script]))
    };

    for (program, options, problem) in [
        ("saltern", "", "saltern needs GLIBC_2.34, which is newer than GLIBC_2.28"),
        ("saltern-master", "-Wl,--no-as-needed -lstdc++", "master needs the library libstdc++"),
        ("saltern-swarm", "-Wl,-rpath,/opt", "saltern-swarm has a run path"),
        ("saltern-minion-x86_64", "", "x86_64 needs the library libc.so.6"),
    ] {
        let refused = check_after_compiling(program, options);
        assert!(refused.starts_with("exit Some(65)") && refused.contains(problem), "{refused}");

        let accepted = check_after_compiling(program, "-static");
        assert!(!accepted.contains(&format!("/{program} ")), "{accepted}");
    }

    // Only the minion for aarch64 is left, which this machine's compiler cannot make.
    let refused = check_after_compiling("saltern-minion-aarch64", "-static");
    assert_eq!(refused.matches(&dir).count(), 1, "{refused}");
    assert!(refused.contains("saltern-minion-aarch64 is not built for AArch64"), "{refused}");
}

#[test]
fn the_programs_of_the_tests_are_refused_for_their_fault_points() {
    let built = Binaries::find().expect("cargo build --workspace --bins");
    let dir = built.master.parent().expect("a directory").display().to_string();

    let text = describe_output(&run("ops/deploy/check-programs", &[&dir]));
    for program in ["saltern-master", "saltern-minion-x86_64"] {
        assert!(text.contains(&format!("{program} has the fault points")), "{text}");
    }
}
