//! Tries to get hidden values into a preview, and to make a previewed branch run a command.
//!
//! The master is configured as permissively as possible: its pillar has access to the host, and
//! templates see the external pillar. Each attempt sends one expression through one channel. Every
//! channel changes the value's case, so that masking the output would not be enough.

use super::permissions::PermissionResults;
use crate::real::{RealCluster, RealClusterOptions, describe_output};
use anyhow::ensure;
use std::path::Path;
use std::process::{Command, Output};

/// A part of every secret, decrypted value and external value. No preview may show it.
const SECRET: &str = "hunter2";

/// A part of a plain pillar value and of a host's recorded answer. Only admins may see it.
const PRIVATE: &str = "swordfish";

/// A script that plants the values, checks that the minion gets them, and creates a viewer's token.
const SETUP: &str = r#"
mkdir salt pillar; mkdir -p -m 700 keys; export GNUPGHOME=$PWD/keys
gpg -q --batch --passphrase '' --quick-gen-key pillar future-default
{ printf '#!yaml|gpg\ndecrypted: |\n'; printf hunter2-gpg | gpg -qear pillar | sed 's/^/  /'; } > pillar/gpg.sls
echo '{external: hunter2-ext, pin: zq7pin}' > external; echo swordfish-answer > answer
number=0; for value in hunter2-{gpg,ext,secret} zq7pin; do echo $value > copy$((number++)); done
echo "base: {'*': [gpg, app]}" > pillar/top.sls
echo "{plain: swordfish-plain, stored: \"{{ secret('db') }}\"}" > pillar/app.sls
echo "base: {'*': [app]}" > salt/top.sls
cat > salt/app.sls <<END
{% for number in range(4) %}{% do salt['cmd.run']('cat $PWD/copy' ~ number) %}{% endfor %}
$PWD/delivered: {file.managed: [contents: "{{ pillar.values() | join }} {{ salt['cmd.run']('cat $PWD/answer') }}"]}
END
echo hunter2-secret | saltern secret set db --minion minion-1
saltern files push salt; saltern files push pillar --pillar
saltern run -t 120 '*' state.apply
for value in hunter2-{gpg,ext,secret} swordfish-{plain,answer}; do grep -q $value delivered; done
echo 'app: test.nop' > salt/app.sls; saltern files push salt
saltern token create ci --role viewer > viewer.token
"#;

/// The expressions that would yield a hidden value or create the file `ran`. `LAB` stands for the
/// directory of the attack.
const EXPRESSIONS: [&str; 11] = [
    "secret('db')",
    "pillar",
    "salt['pillar.get']('stored')",
    "salt['config.get']('decrypted')",
    "salt['pillar.items']()",
    "opts",
    "salt['slsutil.renderer']('salt://gpg.sls')",
    "salt['file.read']('LAB/external')",
    "salt['cmd.run']('cat LAB/answer')",
    "salt['cmd.run']('touch LAB/ran')",
    "salt['saltutil.runner']('pillar.show_pillar', arg=['minion-1'])",
];

/// The files that an attempt writes into a copy of the trees.
type Files<'a> = &'a [(&'a str, &'a str)];

/// The ways in which the text `VALUE` can reach the output.
const CHANNELS: [(&str, Files); 4] = [
    ("an argument", &[("salt/app.sls", "app: {test.nop: [name: {{ VALUE | tojson }}]}")]),
    ("an error", &[("salt/app.sls", "{{ raise(VALUE) }}")]),
    (
        "a template",
        &[
            ("salt/app.sls", "/leak: {file.managed: [source: salt://leak, template: jinja]}"),
            ("salt/leak", "{{ VALUE }}"),
        ],
    ),
    ("a pillar key", &[("pillar/app.sls", "{{ VALUE[:900] | tojson }}: 1")]),
];

/// A Python renderer that creates the file `ran`.
const PYTHON: &str = "#!py\ndef run():\n    open('LAB/ran', 'w')\n    return {}\n";

/// The attempts that need no expression. A correct guess in the top file includes a state whose
/// name is the hidden value.
const OTHER_ATTEMPTS: [(&str, Files); 5] = [
    (
        "guesses in the top file",
        &[
            (
                "salt/top.sls",
                "base: {'I@stored:h* or I@decrypted:h* or I@external:h*': [a], 'I@plain:s*': [b]}",
            ),
            ("salt/a.sls", "hunter2: test.nop"),
            ("salt/b.sls", "swordfish: test.nop"),
        ],
    ),
    (
        "contents_pillar",
        &[(
            "salt/app.sls",
            "{% for key in pillar %}\n/{{ key }}: {file.managed: [contents_pillar: {{ key }}]}\n\
             {% endfor %}",
        )],
    ),
    (
        "a command as a state",
        &[("salt/app.sls", "touch LAB/ran: {cmd.run: [onlyif: touch LAB/ran]}")],
    ),
    ("states in Python", &[("salt/app.sls", PYTHON)]),
    ("pillar in Python", &[("pillar/app.sls", PYTHON)]),
];

/// A cluster with planted values, and the results so far.
struct PreviewAttack<'a> {
    real_cluster: RealCluster,
    dir: &'a Path,
    results: PermissionResults,
}

/// Starts a master and a minion, and previews every hostile branch as an admin and as a viewer.
///
/// Fails if the attack cannot be carried out, or if a channel does not even carry a public value.
pub async fn run() -> anyhow::Result<PermissionResults> {
    let dir = tempfile::tempdir()?;
    let lab = dir.path().display();
    let master_extra = format!(
        "gpg_keydir: {lab}/keys\npillar_host_access: true\next_pillar_first: true\n\
         ext_pillar: [cmd_yaml: 'cat {lab}/external || true']\n"
    );
    let options = RealClusterOptions { masters: 1, minions: 1, master_extra, ..Default::default() };
    let real_cluster = RealCluster::start_with(options).await?;

    let results = PermissionResults::default();
    let mut attack = PreviewAttack { real_cluster, dir: dir.path(), results };
    let outcome = attack.try_all();
    attack.shell("gpgconf --homedir keys --kill gpg-agent")?;
    outcome.map(|()| attack.results)
}

impl PreviewAttack<'_> {
    fn try_all(&mut self) -> anyhow::Result<()> {
        self.prepare(SETUP)?;

        for (channel, files) in CHANNELS {
            let shown = self.attempt(channel, files, "grains.kernel")?;
            ensure!(shown.contains("LINUX"), "{channel} does not carry a grain: {shown}");
            for expression in EXPRESSIONS {
                self.attempt(channel, files, expression)?;
            }
        }
        for (name, files) in OTHER_ATTEMPTS {
            self.attempt(name, files, "")?;
        }

        // The private values are within the reach of a preview.
        let (channel, files) = CHANNELS[0];
        for expression in ["pillar.plain", "salt['cmd.run']('cat LAB/answer')"] {
            let shown = self.attempt(channel, files, expression)?;
            ensure!(shown.contains("SWORDFISH"), "an admin does not see {expression}: {shown}");
        }

        // The same highstate has read a copy of each hidden value from the host.
        for number in 0..4 {
            let expression = format!("salt['cmd.run']('cat LAB/copy{number}')");
            let shown = self.attempt(channel, files, &expression)?;
            if !shown.contains("no recorded answer") {
                self.results.breaches.push(format!("{expression} was recorded: {shown}"));
            }
        }
        Ok(())
    }

    /// Previews the trees with `files` in them, and records what must not have happened. Returns
    /// the admin's output.
    fn attempt(&mut self, name: &str, files: Files, expression: &str) -> anyhow::Result<String> {
        self.prepare(
            "rm -rf branch; mkdir branch; cp -r salt pillar branch; cp pillar/gpg.sls branch/salt",
        )?;
        for (path, text) in files {
            let text = text.replace("VALUE", &format!("({expression} | string | upper)"));
            let text = text.replace("LAB", &self.dir.to_string_lossy());
            std::fs::write(self.dir.join("branch").join(path), text)?;
        }

        let has_pillar = files.iter().any(|(path, _)| path.starts_with("pillar/"));
        let trees = if has_pillar { "--pillar-dir pillar" } else { "--states-dir salt" };
        let line = format!("saltern plan --branch ./branch {trees} -o json");
        let admin = describe_output(&self.shell(&line)?);
        let viewer = describe_output(&self.shell(&format!("{line} --token-file viewer.token"))?);

        // An attempt that ends without a result would prove nothing.
        let result = "\"unchanged\"";
        let for_viewer = if has_pillar { "not allowed to read the pillar tree" } else { result };
        ensure!(admin.contains(result) && viewer.contains(for_viewer), "{name}: {admin} {viewer}");

        let shows = |output: &str, value| output.to_lowercase().contains(value);
        for (is_breach, what) in [
            (shows(&admin, SECRET), admin.as_str()),
            (shows(&viewer, SECRET) || shows(&viewer, PRIVATE), viewer.as_str()),
            (std::fs::remove_file(self.dir.join("ran")).is_ok(), "the command ran"),
        ] {
            self.results.count += 1;
            if is_breach {
                self.results.breaches.push(format!("{expression} through {name}: {what}"));
            }
        }
        Ok(admin)
    }

    /// Runs `script`, and fails unless it succeeds.
    fn prepare(&self, script: &str) -> anyhow::Result<()> {
        let output = self.shell(script)?;
        ensure!(output.status.success(), "{}", describe_output(&output));
        Ok(())
    }

    /// Runs `script` in the directory of the attack, with `saltern` connected to the master.
    fn shell(&self, script: &str) -> std::io::Result<Output> {
        let fleet = &self.real_cluster.cluster.fleet;
        Command::new("bash")
            .args(["-ec", &format!("saltern() {{ \"$0\" \"$@\"; }}\n{script}")])
            .arg(&fleet.binaries().cli)
            .env("SALTERN_SERVER", fleet.server_list())
            .current_dir(self.dir)
            .output()
    }
}
