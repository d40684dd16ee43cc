//! A property test: no cache gives a highstate a stale answer.
//!
//! Two real minions write every input of a highstate into a file, as the state template sees it and
//! as the pillar saw it. The test changes the inputs in a random order. After each change, the
//! files must show the current values. After each sequence, a run with empty caches must write the
//! same.
//!
//! The runs pass through the master's caches of pillars and secrets, its workers' compiled
//! templates, and the minions' file caches. Each input has only three values, so it often returns
//! to one for which a result is cached.

use super::PillarLab;
use anyhow::{Context, Result, ensure};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use saltern_jepsen::real::RealClusterOptions;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::SystemTime;

const MINIONS: [&str; 2] = ["minion-1", "minion-2"];

/// The number of values of each input.
const VALUES: u8 = 3;

/// The word before a value that must differ in every run.
const UNIQUE: &str = "unique-";

/// The highstate.
const STATES: &str = "{% from 'value.jinja' import value %}
$LAB/{{ grains.id }}.out:
  file.managed: [source: 'salt://out.jinja', template: jinja, context: {file: {{ value }} }]
";

/// The part of the pillar whose inputs a master tracks. The list would grow if a worker kept more
/// of a template than its code.
const TRACKED: &str = "{% from 'value.jinja' import value, ids %}
{% do ids.append(grains.id) %}
tracked: {{ ids | join }} {{ value }} {{ grains.value }} {{ grains.labels.value }}
secret: {{ secret('value') }}
external: 0
";

/// An input of a highstate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    /// A file that an SLS imports.
    File,
    /// A file that the pillar imports.
    Pillar,
    /// The name of a pillar file that a glob in the top file selects.
    PillarName,
    /// A pillar file that nothing reads.
    UnusedPillar,
    Grain,
    Label,
    Secret,
    Mine,
    Clock,
    Random,
    /// A file that templates read on the machine that renders them.
    Host,
    /// The file that the highstate manages.
    ManagedFile,
    External,
}

impl Input {
    /// All inputs but the external pillar, with which a master reuses no pillar.
    const INTERNAL: [Self; 12] = [
        Self::File,
        Self::Pillar,
        Self::PillarName,
        Self::UnusedPillar,
        Self::Grain,
        Self::Label,
        Self::Secret,
        Self::Mine,
        Self::Clock,
        Self::Random,
        Self::Host,
        Self::ManagedFile,
    ];
}

/// The inputs whose changes a master cannot track, each with a template that prints it. The pillar
/// reads only one at a time, because each would keep the others out of the cache.
const UNTRACKED: [(Input, &str); 4] = [
    (Input::Mine, "{{ salt['mine.get']('minion-1', 'value')['minion-1'] }}"),
    (Input::Clock, "unique-{{ None | strftime('%H%M%S%f') }}"),
    (Input::Random, "unique-{{ 24 | random_str }}"),
    (Input::Host, "{{ salt['file.read']('$LAB/host') }}"),
];

/// An input, and the amount by which its value advances.
type Change = (Input, u8);

/// A cluster, and the values that the test has given to the inputs.
struct Model {
    lab: PillarLab,
    values: BTreeMap<Input, u8>,
    /// The entry of [`UNTRACKED`] that the pillar reads.
    untracked: Option<(Input, &'static str)>,
    has_external: bool,
    /// The times and random values that each minion has written so far.
    seen: BTreeSet<(&'static str, String)>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cache_gives_a_stale_answer() -> Result<()> {
    let runner = &mut TestRunner::deterministic();
    check(&sequence(runner, &Input::INTERNAL), &sequence(runner, &[Input::External])).await
}

/// Checks longer sequences, which differ on each call. Fails if a run gets a stale answer.
pub async fn check_long_sequences() -> Result<()> {
    let runner = &mut TestRunner::default();
    let all = [Input::INTERNAL.as_slice(), &[Input::External; 4]].concat();
    check(&sequence(runner, &Input::INTERNAL.repeat(4)), &sequence(runner, &all)).await
}

/// Draws one change for each of `inputs`, in a random order.
fn sequence(runner: &mut TestRunner, inputs: &[Input]) -> Vec<Change> {
    let changes: Vec<_> = inputs.iter().map(|input| (Just(*input), 1..VALUES)).collect();
    changes.prop_shuffle().new_tree(runner).expect("nothing is filtered").current()
}

/// Checks the changes `before` on a master without an external pillar, and then the changes `after`
/// on a master that has one.
async fn check(before: &[Change], after: &[Change]) -> Result<()> {
    println!("changes: {before:?}, and with an external pillar: {after:?}");
    let mut model = Model::start().await?;

    for changes in [before, after] {
        for (number, change) in changes.iter().enumerate() {
            model.check_change(*change).with_context(|| format!("change {number}, {change:?}"))?;
        }
        model.restart_without_caches()?;
        model.check_highstate().context("without caches")?;
    }
    Ok(())
}

impl Model {
    /// Starts a cluster in which every input has the value 0, and fills its caches.
    async fn start() -> Result<Self> {
        let lab = PillarLab::up(RealClusterOptions {
            masters: 1,
            minions: MINIONS.len(),
            master_extra: "pillar_host_access: true\n".into(),
            ..RealClusterOptions::default()
        })
        .await?;

        let untracked = UNTRACKED.map(|(_, template)| template).join(" ");
        let template = [
            "{{ file }} {{ grains.value }} {{ grains.labels.value }} {{ secret('value') }}",
            &untracked,
            "pillar: {{ pillar.tracked }} {{ pillar.secret }} {{ pillar.name }}",
            "{{ pillar.external }} {{ pillar.untracked }}",
        ];
        lab.write("salt/top.sls", "base: {'*': [out]}")?;
        lab.write("salt/out.sls", STATES)?;
        lab.write("salt/out.jinja", &template.join("\n"))?;
        lab.write("pillar/top.sls", "base: {'*': [tracked, untracked, 'named.*']}")?;
        lab.write("pillar/tracked.sls", TRACKED)?;
        lab.write("pillar/untracked.sls", "untracked: nothing")?;
        lab.write("pillar/named/v0.sls", "name: {{ sls }}")?;
        lab.write("pillar/unused.sls", "unused: 0")?;

        let mut model = Self {
            lab,
            values: BTreeMap::new(),
            untracked: None,
            has_external: false,
            seen: BTreeSet::new(),
        };

        // A pushed pillar must render, so it comes last.
        use Input::{External, File, Grain, Host, Label, Mine, Pillar, Secret};
        for input in [File, Grain, Label, Secret, Mine, Host, External, Pillar] {
            model.set(input, 0)?;
        }
        model.check_highstate()?;
        Ok(model)
    }

    /// Changes an input while the caches hold a result for its old value, and checks the next run.
    fn check_change(&mut self, (input, step): Change) -> Result<()> {
        let untracked = UNTRACKED.into_iter().find(|(other, _)| *other == input);
        if untracked != self.untracked {
            self.untracked = untracked;
            let template = untracked.map_or("nothing", |(_, template)| template);
            self.lab.push("pillar", &[("untracked.sls", &format!("untracked: {template}"))])?;
            self.check_highstate()?;
        }

        let renderings = self.renderings()?;
        let last_download = self.last_download()?;
        self.set(input, (self.value(input) + step) % VALUES)?;

        // The files now hold what a stale cache would give, and the comparison must notice that.
        let noticed = self.check_files().expect_err("the times are those of the last run");
        let is_invisible = matches!(input, Input::UnusedPillar | Input::Clock | Input::Random);
        ensure!(is_invisible || noticed.to_string().contains("instead of"), "{noticed}");

        self.check_highstate()?;

        // The test would prove nothing if the caches were not used.
        let keeps_pillar = matches!(input, Input::File | Input::UnusedPillar | Input::ManagedFile);
        if keeps_pillar && !self.has_external {
            ensure!(self.renderings()? == renderings, "an unchanged pillar was rendered again");
        }
        if input != Input::File {
            ensure!(self.last_download()? == last_download, "unchanged files were sent again");
        }
        Ok(())
    }

    /// Gives `input` the `value`, and returns once the cluster has acknowledged that.
    fn set(&mut self, input: Input, value: u8) -> Result<()> {
        self.values.insert(input, value);
        let lab = &self.lab;
        let import = format!("{{% set value = {value} %}}{{% set ids = [] %}}");
        let run = |line: &str| lab.run(&format!("set -e; cd $LAB; value={value}; {line}"));

        let output = match input {
            Input::File => lab.push("salt", &[("value.jinja", &import)]),
            Input::Pillar => lab.push("pillar", &[("value.jinja", &import)]),
            // The first file stays, so a change to 1 or 2 from there shows only in the listing.
            Input::PillarName => {
                run("rm -f pillar/named/v[12].sls")?;
                lab.push("pillar", &[(&format!("named/v{value}.sls"), "name: {{ sls }}")])
            }
            Input::UnusedPillar => {
                lab.push("pillar", &[("unused.sls", &format!("unused: {value}"))])
            }
            Input::Grain => run("salt '*' grains.setval value $value"),
            Input::Label => {
                run("for n in 1 2; do saltern minion label minion-$n value=$value; done")
            }
            Input::Secret => run("printf password-$value | saltern secret set value --minion '*'"),
            Input::Mine => run("salt minion-1 mine.send value mine_function=test.echo text=$value"),
            Input::Host => run("printf $value > host"),
            Input::ManagedFile => run("echo $value | tee minion-1.out minion-2.out"),
            Input::External => run("echo external: $value > external"),
            Input::Clock | Input::Random => return Ok(()),
        };
        output.map(drop)
    }

    /// Restarts the master and its workers with an external pillar, and deletes the minions' cached
    /// and managed files.
    fn restart_without_caches(&mut self) -> Result<()> {
        self.lab.test_cluster.kill_master(0)?;
        if !std::mem::replace(&mut self.has_external, true) {
            let config = self.lab.test_cluster.cluster.fleet.masters[0].config();
            let source = "ext_pillar: [{cmd_yaml: cat $LAB/external, secret: false}]";
            self.lab.run(&format!("echo \"{source}\" >> {}", config.display()))?;
        }
        for minion in &self.lab.test_cluster.cluster.fleet.minions {
            fs::remove_dir_all(minion.data().join("objects"))?;
        }
        self.lab.run("rm $LAB/minion-?.out")?;

        self.lab.test_cluster.start_master(0)?;
        self.lab.retry("salt '*' test.ping").map(drop)
    }

    fn check_highstate(&mut self) -> Result<()> {
        self.lab.run("salt '*' state.apply")?;
        self.check_files()
    }

    /// Checks that each minion's file has the current values, and new times and random values.
    fn check_files(&mut self) -> Result<()> {
        for minion in MINIONS {
            let path = self.lab.test_cluster.dir.path().join(format!("{minion}.out"));
            let text = fs::read_to_string(path)?;
            let is_unique = |word: &&str| word.starts_with(UNIQUE);

            let words = text.split_whitespace();
            let fixed = words.clone().map(|word| if is_unique(&word) { UNIQUE } else { word });
            let actual = fixed.collect::<Vec<_>>().join(" ");
            let expected = self.expected(minion);
            ensure!(actual == expected, "{minion} wrote {actual:?} instead of {expected:?}");

            for word in words.filter(is_unique) {
                ensure!(self.seen.insert((minion, word.into())), "{minion} wrote {word} again");
            }
        }
        Ok(())
    }

    /// Returns the words that `minion` must write, with [`UNIQUE`] for times and random values.
    fn expected(&self, minion: &str) -> String {
        use Input::{Clock, External, File, Grain, Label, Pillar, PillarName, Random, Secret};
        let shown = |input| {
            if matches!(input, Clock | Random) {
                UNIQUE.into()
            } else {
                self.value(input).to_string()
            }
        };

        let own = format!("{} {} password-{}", shown(Grain), shown(Label), shown(Secret));
        let untracked = UNTRACKED.map(|(input, _)| shown(input)).join(" ");
        let untracked_in_pillar =
            self.untracked.map_or("nothing".into(), |(input, _)| shown(input));
        format!(
            "{} {own} {untracked} pillar: {minion} {} {own} named.v{} {} {untracked_in_pillar}",
            shown(File),
            shown(Pillar),
            shown(PillarName),
            shown(External),
        )
    }

    fn value(&self, input: Input) -> u8 {
        self.values.get(&input).copied().unwrap_or_default()
    }

    /// Returns the number of pillars that the master has rendered.
    fn renderings(&self) -> Result<u64> {
        let filter = "sed -n 's/^saltern_pillar_renderings_total //p'";
        Ok(self.lab.run(&format!("{}/metrics | {filter}", self.lab.curl()))?.parse()?)
    }

    /// Returns the time at which the first minion last added a file to its cache.
    fn last_download(&self) -> Result<SystemTime> {
        let cache = self.lab.test_cluster.cluster.fleet.minions[0].data().join("objects");
        Ok(fs::metadata(cache)?.modified()?)
    }
}
