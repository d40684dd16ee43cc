//! Generates a state tree and a pillar tree of 20 roles. Each role has one pillar template and ten
//! states: a directory, a template that reads the pillar, and eight small files.

use super::saltern;
use saltern_fleet::bring_up::Cluster;
use std::fs;
use std::path::Path;

/// The number of roles.
pub const ROLES: usize = 20;

/// The number of states in each role.
pub const STATES_PER_ROLE: usize = 10;

const PILLAR: &str = "ROLE:
  host: {{ grains['id'] }}
  settings:
{% for n in range(10) %}    key{{ n }}: value-{{ n * 7 }}
{% endfor %}";

const TEMPLATE: &str = "# ROLE on {{ pillar['ROLE']['host'] }}
{% for k, v in pillar['ROLE']['settings'].items() %}{{ k }} = {{ v }}
{% endfor %}";

const STATES: &str = "/etc/ROLE:
  file.directory:
    - makedirs: True
/etc/ROLE/main.conf:
  file.managed:
    - source: salt://ROLE/conf.j2
    - template: jinja
{% for n in range(8) %}
/etc/ROLE/part{{ n }}.conf:
  file.managed:
    - contents: part {{ n }}
    - require:
      - file: /etc/ROLE
{% endfor %}
";

/// The way in which the top files give roles to hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Assignment {
    /// Host web-N has only role N modulo 20
    One,
    /// Every host has all 20 roles
    All,
}

/// Writes the trees to `dir/salt` and `dir/pillar`, and pushes them to `cluster`.
///
/// Fails if a file cannot be written or a push is refused.
pub fn publish(cluster: &Cluster, dir: &Path, assignment: Assignment) -> anyhow::Result<()> {
    let states = dir.join("salt");
    let pillar = dir.join("pillar");
    fs::create_dir_all(&pillar)?;
    for role in (0..ROLES).map(|number| format!("role{number}")) {
        fs::create_dir_all(states.join(&role))?;
        fs::write(states.join(&role).join("init.sls"), STATES.replace("ROLE", &role))?;
        fs::write(states.join(&role).join("conf.j2"), TEMPLATE.replace("ROLE", &role))?;
        fs::write(pillar.join(format!("{role}.sls")), PILLAR.replace("ROLE", &role))?;
    }
    fs::write(states.join("top.sls"), top_file(assignment))?;
    fs::write(pillar.join("top.sls"), top_file(assignment))?;
    set_version(dir, 1)?;

    saltern(cluster, &["files", "push", &states.to_string_lossy()])?;
    saltern(cluster, &["files", "push", "--pillar", &pillar.to_string_lossy()])?;
    Ok(())
}

/// Sets the last line in the template of role 0, without pushing it, and returns that line.
///
/// Fails if the file cannot be written.
pub fn set_version(dir: &Path, version: u32) -> std::io::Result<String> {
    let line = format!("version = {version}");
    let template = TEMPLATE.replace("ROLE", "role0");
    fs::write(dir.join("salt/role0/conf.j2"), format!("{template}{line}\n"))?;
    Ok(line)
}

fn top_file(assignment: Assignment) -> String {
    let mut text = String::from("base:\n");
    if assignment == Assignment::All {
        text.push_str("  '*':\n");
        text.extend((0..ROLES).map(|role| format!("    - role{role}\n")));
        return text;
    }

    // The last two digits of a number decide its remainder. The first nine hosts have one digit.
    for role in 0..ROLES {
        let tens = if role < 10 { "[02468]" } else { "[13579]" };
        text.push_str(&format!("  'web-*{tens}{}': [role{role}]\n", role % 10));
    }
    text.extend((1..10).map(|role| format!("  'web-{role}': [role{role}]\n")));
    text
}
