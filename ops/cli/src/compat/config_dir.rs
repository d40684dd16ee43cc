//! Salt's option `--config-dir`, which here names a directory of Saltern's configuration files.

use crate::cli::CliError;
use saltern_client::server::SOCKET_DEFAULT;
use saltern_wire::value::from_yaml;
use std::path::{Path, PathBuf};

/// Returns the path of the configuration file `name` in `dir`.
///
/// Fails with `Usage` if there is no such file, as in a directory of Salt's configuration.
fn file(dir: &Path, name: &str) -> Result<PathBuf, CliError> {
    let path = dir.join(name);
    if path.is_file() {
        return Ok(path);
    }
    Err(CliError::Usage(format!(
        "--config-dir {} has no {name}; Saltern does not read Salt's configuration, so name a \
         directory such as /etc/saltern, or remove the option and set SALTERN_SERVER",
        dir.display()
    )))
}

/// Returns the address of the Unix socket of the master that `master.yaml` and `master.d` in `dir`
/// configure.
///
/// Fails if `master.yaml` is missing, or if one of the files cannot be read or parsed.
pub(super) fn master_address(dir: &Path) -> Result<String, CliError> {
    let entries = std::fs::read_dir(dir.join("master.d")).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    paths.sort();
    paths.insert(0, file(dir, "master.yaml")?);

    // As in the master, a later file overrides an earlier one.
    let mut address = SOCKET_DEFAULT.to_owned();
    for path in paths {
        let invalid = |cause: String| CliError::Input { path: path.clone(), cause };
        let text = std::fs::read_to_string(&path).map_err(|error| invalid(error.to_string()))?;
        let keys = from_yaml(&text).map_err(|error| invalid(error.to_string()))?;
        if let Some(socket) = keys["socket"].as_str() {
            address = format!("unix://{socket}");
        }
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_file_that_names_a_socket_wins() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).expect("the file is written");
            master_address(dir.path()).expect("an address")
        };
        std::fs::create_dir(dir.path().join("master.d")).expect("a directory");

        assert_eq!(write("master.yaml", "id: m1"), SOCKET_DEFAULT);
        assert_eq!(write("master.yaml", "socket: /run/a"), "unix:///run/a");
        assert_eq!(write("master.d/b.yaml", "socket: /run/b"), "unix:///run/b");
    }
}
