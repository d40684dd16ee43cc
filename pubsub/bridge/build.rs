//! Lists the files in `python/`, so that the programs carry them and a host installs nothing.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=python");
    let mut files = Vec::new();
    find_sources(Path::new("python"), &mut files)?;
    files.sort();

    let entry = |path: &PathBuf| {
        let path = path.display();
        format!(r#"("{path}", include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/{path}"))),"#)
    };
    let entries: String = files.iter().map(entry).collect();
    let out_dir = PathBuf::from(env::var("OUT_DIR").map_err(io::Error::other)?);
    fs::write(out_dir.join("python_files.rs"), format!("&[{entries}]"))
}

/// Adds the path of every Python file below `dir` to `files`.
fn find_sources(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            find_sources(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "py") {
            files.push(path);
        }
    }
    Ok(())
}
