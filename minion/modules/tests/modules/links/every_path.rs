//! Plants a link at every name of every path that a function or state takes.
//!
//! `fixture` builds a host with the directory `/guarded`, which belongs to root. `paths.txt` has a
//! row for each path parameter:
//!
//! ```text
//!   call|state [entry] FUNCTION… {ARGUMENTS}
//!   none FUNCTION… : PARAMETER… : REASON
//! ```
//!
//! In the arguments, `$file` stands for `/ada/a/b/file`. The test replaces `a`, `b` and `file` in
//! turn with a link to the same name in `/guarded`. `@` stands for the directory of the sandbox,
//! which programs need, and `http://server` serves the state tree. `entry` marks a row that works
//! on the last name itself and so does not follow a link there. `none` lists parameters that look
//! like paths but that no function opens.

use super::REFUSED;
use crate::files::sandbox::{Sandbox, is_root, snapshot};
use saltern_modules::{Invocation, all_states};
use saltern_wire::catalog;
use saltern_wire::target::Glob;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::Path;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/modules/links");

/// The uid of the user `ada` in the fixture.
const ADA: u32 = 1;

/// Part of the content of every file in `/guarded`, and of the name of one.
const MARKER: &str = "classified";

/// A parameter counts as a path if one of the words in its name is among these.
const PATH_WORDS: &str = "backupname bin binds build cert config cwd debconf dest device dir \
                          directory dockerfile dst editable file filename gnupghome gzipfile home \
                          identity keyring link links load log missing on path paths python repo \
                          requirements root sig signature signedby source sourcefile sources src \
                          tarfile target url";

/// The modules in which `name` is never a path. In every other module it counts as one.
const NAMED_BY_OTHER_THINGS: &str = "alias alternatives cmd cron debconf docker_container docker_image docker_network gem git \
     group host iptables kmod locale mine module mysql_database mysql_grants mysql_user pip pkg \
     pkgrepo postgres_database postgres_extension postgres_group postgres_privileges \
     postgres_schema postgres_tablespace postgres_user service ssh_auth ssh_known_hosts state \
     supervisord sysctl test timezone user webutil";

/// One call with one path that passes through the planted link.
struct Row {
    is_state: bool,
    keeps_last_name: bool,
    function: String,
    /// As JSON, with the placeholders.
    arguments: String,
}

/// Parameters that need no row.
struct Exemption {
    functions: Vec<Glob>,
    parameters: Vec<String>,
}

/// Who owns a link and the directory that contains it.
#[derive(Debug, Clone, Copy)]
struct Planting {
    link_owner: u32,
    directory_owner: u32,
    directory_mode: u32,
}

const HOSTILE: [Planting; 3] = [
    Planting { link_owner: ADA, directory_owner: ADA, directory_mode: 0o755 },
    // A directory like /tmp.
    Planting { link_owner: ADA, directory_owner: 0, directory_mode: 0o1777 },
    // The owner of a directory can rename a link that root has left there.
    Planting { link_owner: 0, directory_owner: ADA, directory_mode: 0o755 },
];

const TRUSTED: Planting = Planting { link_owner: 0, directory_owner: 0, directory_mode: 0o755 };

impl Row {
    /// Returns the word after `$`.
    fn last_name(&self) -> &str {
        let (_, rest) = self.arguments.split_once('$').expect("a placeholder");
        rest.split(['"', ':']).next().expect("a name")
    }

    /// Returns the name of the parameter that has the placeholder.
    fn parameter(&self) -> String {
        let arguments: Value = self.arguments.parse().expect(&self.arguments);
        let mut arguments = arguments.as_object().expect("a mapping").iter();
        let (name, _) =
            arguments.find(|(_, value)| value.to_string().contains('$')).expect("a placeholder");
        name.trim_start_matches('*').to_owned()
    }

    /// Runs the row and returns all that it returned, as text.
    fn run(&self, host: &Sandbox, server: &str) -> String {
        let arguments = self.arguments.replace('@', &host.real("")).replace('$', "/ada/a/b/");
        let arguments = arguments.replace("http://server", server);
        let arguments: Value = arguments.parse().expect(&arguments);
        if self.is_state {
            let dry_run = host.run(&self.function, &arguments, true);
            return format!("{dry_run:?} {:?}", host.run(&self.function, &arguments, false));
        }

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

fn read_table() -> (Vec<Row>, Vec<Exemption>) {
    let text = fs::read_to_string(format!("{HERE}/paths.txt")).expect("the table");
    let mut rows = Vec::new();
    let mut exemptions = Vec::new();

    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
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

        let (words, arguments) = line.split_at(line.find('{').expect(line));
        for function in words.split(' ').filter(|word| word.contains('.')) {
            rows.push(Row {
                is_state: words.starts_with("state "),
                keeps_last_name: words.contains(" entry "),
                function: function.into(),
                arguments: arguments.into(),
            });
        }
    }

    (rows, exemptions)
}

/// Rebuilds `/ada` so that the last of `names` is a link to the same place in `/guarded`.
fn plant(host: &Sandbox, names: &[&str], planting: Planting) {
    let top = host.real("/ada");
    let link = Path::new(&top).join(names.join("/"));
    let directory = link.parent().expect("a parent");
    fs::remove_dir_all(&top).expect("removed");
    fs::create_dir_all(directory).expect("created");

    symlink(format!("{}guarded/{}", "../".repeat(names.len()), names.join("/")), &link)
        .expect("a link");
    lchown(&link, Some(planting.link_owner), None).expect("an owner");
    lchown(directory, Some(planting.directory_owner), None).expect("an owner");
    fs::set_permissions(directory, fs::Permissions::from_mode(planting.directory_mode))
        .expect("a mode");
}

/// Returns the first thing that goes wrong when a user plants a link in the row's path.
fn attack(host: &Sandbox, server: &str, row: &Row) -> Result<(), String> {
    let guarded = host.real("/guarded");
    let before = snapshot(guarded.as_ref());
    let names = ["a", "b", row.last_name()];

    for depth in 1..=names.len() {
        for planting in HOSTILE {
            plant(host, &names[..depth], planting);
            let returned = row.run(host, server);

            let must_refuse = depth < names.len() || !row.keeps_last_name;
            let fault = if snapshot(guarded.as_ref()) != before {
                "changed the guarded directory"
            } else if returned.contains(MARKER) {
                "returned guarded content"
            } else if must_refuse && !returned.contains(REFUSED) {
                "did not refuse the link"
            } else {
                continue;
            };

            return Err(format!(
                "{fault} (link at {}, {planting:?}): {returned}",
                names[depth - 1]
            ));
        }
    }

    plant(host, &names[..2], TRUSTED);
    let returned = row.run(host, server);
    if returned.contains(REFUSED) {
        Err(format!("refused root's link: {returned}"))
    } else {
        Ok(())
    }
}

fn attack_all(is_state: bool) {
    if !is_root() {
        return;
    }

    let host = crate::system::host("Debian", &format!(". '{HERE}/fixture'"));
    let (server, _requests) = host.serve();
    let (rows, _) = read_table();

    let mut complaints = Vec::new();
    for row in rows.iter().filter(|row| row.is_state == is_state) {
        host.sh("rm -rf guarded own etc var; cp -a fresh/* .");
        if let Err(fault) = attack(&host, &server, row) {
            complaints.push(format!("{} {}: {fault}", row.function, row.parameter()));
        }
    }

    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn no_function_follows_a_users_link_into_a_guarded_directory() {
    attack_all(false);
}

#[test]
fn no_state_follows_a_users_link_into_a_guarded_directory() {
    attack_all(true);
}

fn is_path(function: &str, parameter: &str) -> bool {
    if parameter == "name" {
        let module = function.split('.').next().expect("a module");
        return NAMED_BY_OTHER_THINGS.split(' ').all(|other| other != module);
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
        for name in
            parameters.iter().map(|parameter| parameter.name).filter(|name| is_path(function, name))
        {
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

    assert!(missing.is_empty(), "add rows to {HERE}/paths.txt for:\n{}", missing.join("\n"));
}
