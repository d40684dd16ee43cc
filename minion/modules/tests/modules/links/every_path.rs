//! Plants a malicious link at every component of every path that a function or state accepts, and
//! checks that root does not follow it.
//!
//! The script `fixture` builds a host with the directory `/guarded`, which belongs to root. The
//! table `paths.txt` has a row for each path parameter:
//!
//! ```text
//!   call|state [entry] FUNCTION… {ARGUMENTS}
//!   none FUNCTION… : PARAMETER… : REASON
//! ```
//!
//! In the arguments, `$file` stands for `/ada/a/b/file`. The test replaces `a`, `b` and `file` in
//! turn with a link to the same name in `/guarded`. `@` stands for the real directory of the
//! sandbox, which external programs need. `http://server` stands for a server of the state tree.
//!
//! `entry` marks a row that operates on the last path component itself, and so does not follow a
//! link there. `none` lists parameters that look like paths but that no function opens.

use super::UNSAFE_LINK_ERROR;
use crate::files::sandbox::{Sandbox, snapshot};
use saltern_modules::{Invocation, all_states};
use saltern_wire::catalog;
use saltern_wire::target::Glob;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::Path;

/// The directory that contains `fixture` and `paths.txt`.
const FIXTURE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/links");

/// The uid of the user `ada` in the fixture.
const ADA: u32 = 1;

/// A word that appears in every file in root's directory `/guarded`, and in the name of one. If a
/// result contains it, the call has read something through a user's symbolic link.
const MARKER: &str = "classified";

/// The words that mark a parameter as a path, if one of them is a part of the parameter's name.
const PATH_WORDS: &str = "backupname bin binds build cert config cwd debconf dest device dir \
                          directory dockerfile dst editable file filename gnupghome gzipfile home \
                          identity keyring link links load log missing on path paths python repo \
                          requirements root sig signature signedby source sourcefile sources src \
                          tarfile target url";

/// The Salt modules in which the parameter `name` is never a path, separated by spaces. In every
/// other module it counts as one.
const MODULES_WITHOUT_PATH_NAME: &str = "alias alternatives cmd cron debconf docker_container \
                                         docker_image docker_network environ gem git grains group \
                                         host iptables kmod locale mine module mysql_database \
                                         mysql_grants mysql_user pip pkg pkgrepo postgres_database \
                                         postgres_extension postgres_group postgres_privileges \
                                         postgres_schema postgres_tablespace postgres_user service \
                                         shadow ssh_auth ssh_known_hosts state supervisord sysctl \
                                         test timezone user virt webutil";

/// One row of `paths.txt`: a call of a function or state in which one path argument leads through a
/// symbolic link that the test plants.
struct Row {
    is_state: bool,
    /// Whether the call operates on the last path component itself, without following a link there.
    acts_on_link_itself: bool,
    function: String,
    /// The arguments as JSON text, with the placeholders not yet replaced.
    arguments: String,
}

/// A `none` row of `paths.txt`, which lists parameters that look like paths but need no test.
struct Exemption {
    functions: Vec<Glob>,
    parameters: Vec<String>,
}

/// The ownership of a symbolic link that the test plants, and of the directory that contains it.
#[derive(Debug, Clone, Copy)]
struct LinkOwnership {
    link_owner: u32,
    directory_owner: u32,
    directory_mode: u32,
}

/// The kinds of link that a user controls and that root must not follow.
const HOSTILE: [LinkOwnership; 3] = [
    LinkOwnership { link_owner: ADA, directory_owner: ADA, directory_mode: 0o755 },
    // A user's link in a shared directory like `/tmp`.
    LinkOwnership { link_owner: ADA, directory_owner: 0, directory_mode: 0o1777 },
    // The owner of a directory can rename a link that root has left there.
    LinkOwnership { link_owner: 0, directory_owner: ADA, directory_mode: 0o755 },
];

/// A link that only root controls, which must be followed.
const TRUSTED: LinkOwnership =
    LinkOwnership { link_owner: 0, directory_owner: 0, directory_mode: 0o755 };

impl Row {
    /// Returns the last component of the row's path, which is the word after the placeholder `$`.
    fn last_name(&self) -> &str {
        let (_, rest) = self.arguments.split_once('$').expect("a placeholder");
        rest.split(['"', ':']).next().expect("a name")
    }

    /// Returns the name of the parameter whose value contains the path placeholder `$`.
    fn parameter(&self) -> String {
        let arguments: Value = self.arguments.parse().expect(&self.arguments);
        let mut arguments = arguments.as_object().expect("a mapping").iter();
        let (name, _) =
            arguments.find(|(_, value)| value.to_string().contains('$')).expect("a placeholder");
        name.trim_start_matches('*').to_owned()
    }

    /// Runs the row's function or state, and returns the debug text of all results. A state runs
    /// twice, first as a dry run. `server` is the URL that replaces `http://server`.
    fn run(&self, host: &Sandbox, server: &str) -> String {
        let arguments = self.arguments.replace('@', &host.real_path("")).replace('$', "/ada/a/b/");
        let arguments = arguments.replace("http://server", server);
        let arguments: Value = arguments.parse().expect(&arguments);
        if self.is_state {
            let dry_run = host.run(&self.function, &arguments, true);
            return format!("{dry_run:?} {:?}", host.run(&self.function, &arguments, false));
        }

        // A name that starts with `*` marks a positional argument.
        let mut call = Invocation { function: self.function.clone(), ..Invocation::default() };
        for (name, value) in arguments.as_object().expect("a mapping") {
            if name.starts_with('*') {
                call.arguments.push(value.clone());
            } else {
                call.keywords.insert(name.clone(), value.clone());
            }
        }

        format!("{:?}", saltern_modules::call(&host.host, &call))
    }
}

/// Parses `paths.txt`, the table of calls that are tested against hostile symbolic links. Returns
/// its test rows, and its exemptions: parameters that need no such test.
fn read_table() -> (Vec<Row>, Vec<Exemption>) {
    let text = fs::read_to_string(format!("{FIXTURE_DIR}/paths.txt")).expect("the table");
    let mut rows = Vec::new();
    let mut exemptions = Vec::new();

    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // An exemption reads `none <function globs> : <parameters> : <reason>`.
        if let Some(rest) = line.strip_prefix("none ") {
            let [functions, parameters, _reason] = rest.split(" : ").collect::<Vec<_>>()[..] else {
                panic!("{line}")
            };

            exemptions.push(Exemption {
                functions: functions.split(' ').map(Glob::new).collect(),
                parameters: parameters.split(' ').map(Into::into).collect(),
            });
            continue;
        }

        // Any other line has keywords and function names, followed by the arguments in braces. Only
        // function names contain a dot.
        let (words, arguments) = line.split_at(line.find('{').expect(line));
        for function in words.split(' ').filter(|word| word.contains('.')) {
            rows.push(Row {
                is_state: words.starts_with("state "),
                acts_on_link_itself: words.contains(" entry "),
                function: function.into(),
                arguments: arguments.into(),
            });
        }
    }

    (rows, exemptions)
}

/// Recreates the user's directory `/ada` with the nested path components `names` in it. The last
/// component is a symbolic link to the same path in root's directory `/guarded`, and is owned as
/// `ownership` specifies.
fn plant_link(host: &Sandbox, names: &[&str], ownership: LinkOwnership) {
    let top = host.real_path("/ada");
    let link = Path::new(&top).join(names.join("/"));
    let directory = link.parent().expect("a parent");
    fs::remove_dir_all(&top).expect("removed");
    fs::create_dir_all(directory).expect("created");

    symlink(format!("{}guarded/{}", "../".repeat(names.len()), names.join("/")), &link)
        .expect("a link");
    lchown(&link, Some(ownership.link_owner), None).expect("an owner");
    lchown(directory, Some(ownership.directory_owner), None).expect("an owner");
    fs::set_permissions(directory, fs::Permissions::from_mode(ownership.directory_mode))
        .expect("a mode");
}

/// Runs the call in `row` once for each component of its path and each kind of symbolic link that a
/// user controls, with such a link into root's directory `/guarded` at that component. `server` is
/// the URL of the test's HTTP server.
///
/// Fails with a description of the first problem. The call must not change or leak anything in
/// `/guarded`, must reject the user's links, and must accept root's own link.
fn attack(host: &Sandbox, server: &str, row: &Row) -> Result<(), String> {
    let guarded = host.real_path("/guarded");
    let before = snapshot(guarded.as_ref());
    let names = ["a", "b", row.last_name()];

    for depth in 1..=names.len() {
        for ownership in HOSTILE {
            plant_link(host, &names[..depth], ownership);
            let output = row.run(host, server);

            // A call that acts on the link itself may accept a link as the last component.
            let must_refuse = depth < names.len() || !row.acts_on_link_itself;
            let problem = if snapshot(guarded.as_ref()) != before {
                "changed the guarded directory"
            } else if output.contains(MARKER) {
                "returned guarded content"
            } else if must_refuse && !output.contains(UNSAFE_LINK_ERROR) {
                "did not refuse the link"
            } else {
                continue;
            };

            return Err(format!(
                "{problem} (link at {}, {ownership:?}): {output}",
                names[depth - 1]
            ));
        }
    }

    // A link that only root controls must still be followed.
    plant_link(host, &names[..2], TRUSTED);
    let output = row.run(host, server);
    if output.contains(UNSAFE_LINK_ERROR) {
        Err(format!("refused root's link: {output}"))
    } else {
        Ok(())
    }
}

/// Checks that no state (if `is_state` is true) or no execution function in `paths.txt` follows a
/// symbolic link that a user has planted. Panics with the problems found. Skips the test unless
/// it runs as root.
fn attack_all(is_state: bool) {
    saltern_skip::unless_root();

    let host = crate::system::host("Debian", &format!(". '{FIXTURE_DIR}/fixture'"));
    let (server, _requests) = host.serve();
    let (rows, _) = read_table();

    let mut problems = Vec::new();
    for row in rows.iter().filter(|row| row.is_state == is_state) {
        host.sh("rm -rf guarded own etc var; cp -a fresh/* .");
        if let Err(problem) = attack(&host, &server, row) {
            problems.push(format!("{} {}: {problem}", row.function, row.parameter()));
        }
    }

    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn no_function_follows_a_users_link_into_a_guarded_directory() {
    attack_all(false);
}

#[test]
fn no_state_follows_a_users_link_into_a_guarded_directory() {
    attack_all(true);
}

/// Guesses from its name whether `parameter` of `function` is a path.
fn is_path(function: &str, parameter: &str) -> bool {
    if parameter == "name" {
        let module = function.split('.').next().expect("a module");
        return MODULES_WITHOUT_PATH_NAME.split(' ').all(|other| other != module);
    }
    parameter.split('_').any(|word| PATH_WORDS.split(' ').any(|known| known == word))
}

#[test]
fn every_path_parameter_has_a_row() {
    let (rows, exemptions) = read_table();
    let covered: BTreeSet<_> =
        rows.iter().map(|row| (row.is_state, row.function.as_str(), row.parameter())).collect();
    let functions = catalog::all().map(|entry| (false, entry.name, entry.parameters));
    let states = all_states().map(|state| (true, state.name, state.parameters));

    let mut missing = Vec::new();
    for (is_state, function, parameters) in functions.chain(states) {
        let obeyed = parameters.iter().filter(|parameter| parameter.is_obeyed());
        for name in obeyed.map(|parameter| parameter.name).filter(|name| is_path(function, name)) {
            let is_exempt = exemptions.iter().any(|exemption| {
                exemption.parameters.iter().any(|exempt| exempt == name)
                    && exemption.functions.iter().any(|glob| glob.matches(function))
            });
            if !is_exempt && !covered.contains(&(is_state, function, name.to_owned())) {
                missing
                    .push(format!("{} {function} {name}", if is_state { "state" } else { "call" }));
            }
        }
    }

    assert!(missing.is_empty(), "add rows to {FIXTURE_DIR}/paths.txt for:\n{}", missing.join("\n"));
}
