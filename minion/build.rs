//! Links the programs `saltern-minion-ARCHITECTURE` statically, so that they run on every Linux.
//!
//! The usual way is `-C target-feature=+crt-static`. Cargo can only apply that flag to a whole
//! build, which would compile every crate a second time. Only the final link has to differ, so this
//! script gives that one link a directory in which each system library stands for its archive.

use std::path::PathBuf;
use std::{env, fs, io};

/// The names of the statically linked programs.
const PROGRAMS: [&str; 2] = ["saltern-minion-x86_64", "saltern-minion-aarch64"];

/// The libraries that Rust's standard library asks for, and the archives that replace each.
const LIBRARIES: [(&str, &str); 7] = [
    ("c", "-l:libc.a -l:libgcc.a -l:libgcc_eh.a"),
    ("dl", "-l:libdl.a"),
    ("gcc_s", "-l:libgcc_eh.a -l:libgcc.a"),
    ("m", "-l:libm.a"),
    ("pthread", "-l:libpthread.a"),
    ("rt", "-l:librt.a"),
    ("util", "-l:libutil.a"),
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");

    // The linker reads a library that is a text file as a script.
    let directory = PathBuf::from(env::var("OUT_DIR").map_err(io::Error::other)?);
    for (library, archives) in LIBRARIES {
        fs::write(directory.join(format!("lib{library}.so")), format!("GROUP({archives})\n"))?;
    }
    link_with(&format!("-L{}", directory.display()));

    // glibc crashes at the start of a position-independent static program that has a run path.
    // Development builds have one, for RocksDB (see ops/setup). Packages do not.
    if env::var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("-rpath")) {
        link_with("-static");
        link_with("-no-pie");
    } else {
        link_with("-static-pie");
    }

    // The program is copied to hosts, so it should be small. Its build id names it there.
    link_with("-Wl,--strip-all,--build-id=sha1");
    Ok(())
}

/// Adds `argument` to the links of the static programs alone.
fn link_with(argument: &str) {
    for program in PROGRAMS {
        println!("cargo::rustc-link-arg-bin={program}={argument}");
    }
}
