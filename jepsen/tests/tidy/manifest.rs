//! A minimal parser of `Cargo.toml` for the repository checks. It finds a crate's dependencies, and
//! whether each takes its version from the workspace.

use super::source::File;

/// The dependencies that one crate's `Cargo.toml` declares.
pub struct Manifest {
    /// The path of the manifest, relative to the repository's root.
    pub path: String,
    /// The names of the crate's normal dependencies, for any platform.
    pub dependencies: Vec<String>,
    /// The names of the crate's dev-dependencies and build-dependencies.
    pub dev_and_build_dependencies: Vec<String>,
    /// The numbers of the lines that declare a dependency without inheriting it from the workspace.
    pub non_workspace_lines: Vec<usize>,
}

impl Manifest {
    /// Parses the `[dependencies]`, `[dev-dependencies]` and `[build-dependencies]` tables of a
    /// manifest, including their target-specific forms.
    pub fn read(file: &File) -> Self {
        let mut manifest = Self {
            path: file.path.clone(),
            dependencies: Vec::new(),
            dev_and_build_dependencies: Vec::new(),
            non_workspace_lines: Vec::new(),
        };

        let mut section = String::new();
        for (line_number, line) in file.lines() {
            let line = line.split(" #").next().unwrap_or_default().trim();
            if let Some(header) = line.strip_prefix('[') {
                section = header.trim_matches(['[', ']']).to_owned();

                // A header such as `[dependencies.serde]` declares a dependency by itself.
                if let Some((table, name)) = section.clone().rsplit_once("dependencies.") {
                    manifest.add_dependency(&format!("{table}dependencies"), name);
                }
                continue;
            }

            if !section.ends_with("dependencies") {
                continue;
            }
            let Some((key, value)) = line.split_once('=') else { continue };

            let key = key.trim();
            let name = key.split('.').next().unwrap_or(key);
            manifest.add_dependency(&section, name);
            if !key.ends_with(".workspace") && !value.contains("workspace = true") {
                manifest.non_workspace_lines.push(line_number);
            }
        }

        manifest
    }

    /// Returns the names of all dependencies, including those for tests and the build.
    pub fn all(&self) -> impl Iterator<Item = &str> {
        self.dependencies.iter().chain(&self.dev_and_build_dependencies).map(String::as_str)
    }

    /// Adds the dependency `name` to the list that matches the manifest table `section`.
    fn add_dependency(&mut self, section: &str, name: &str) {
        let linked =
            !section.ends_with("dev-dependencies") && !section.ends_with("build-dependencies");
        let list =
            if linked { &mut self.dependencies } else { &mut self.dev_and_build_dependencies };
        list.push(name.trim_matches('"').to_owned());
    }
}

/// Returns the names in the `[workspace.dependencies]` table, given the text of the root manifest.
pub fn workspace_dependencies(root: &str) -> Vec<String> {
    let inside = root.lines().skip_while(|line| line.trim() != "[workspace.dependencies]").skip(1);
    let entries =
        inside.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    entries.filter_map(|line| Some(line.split_once('=')?.0.trim().to_owned())).collect()
}
