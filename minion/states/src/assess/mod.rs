//! Assesses whether each host of a Salt installation will behave as it does under Salt.
//!
//! The result for a host is a list of *findings*, each about one file and line. The most severe
//! finding decides the host's *verdict*. The *bridge* is the feature that passes functions which
//! are not built in to an installed stock Salt.
//!
//! Each host goes through these steps:
//!
//! 1. Render its pillar as a master would, compile its highstate without the bridge, and check each
//!    state with the code that checks it in a real run.
//! 2. If stock Salt may be used and the host needs the bridge, repeat that with the bridge.
//! 3. Scan the files that it has read as text, for what a rendering does not show. Check whether
//!    the tree's Python that it has used needs Salt.
//! 4. Check that no output depends on a grain that differs from Salt's.
//! 5. If stock Salt may be used, render the same files with it, and compare the results.
//!
//! The SLS files that no host uses are then rendered one by one, and all files are scanned for
//! problems in branches that no host has reached. Those findings affect no host's verdict.
//!
//! No state runs. The functions that templates call run on this machine, not on the assessed host.

mod compare;
mod findings;
mod grains;
mod layout;
mod master;
mod offline;
mod orchestration;
mod python;
mod render;
mod salt_failures;
mod salt_functions;
mod scan;
mod subject;
mod template;
mod text_pass;
mod unused;

pub use grains::salt_release;
pub use layout::Layout;
pub use offline::OfflineHost;
pub use python::PythonSurvey;
pub use salt_failures::failure_only_in_salt;
pub(crate) use subject::{add_to_pillar, merge_passes};
pub use template::FileTemplate;

use crate::definitions::obstacles;
use findings::{Findings, GRAINS_FILE, STATE_TREE};
use parking_lot::Mutex;
use render::{RenderPass, Rendered};
use saltern_bridge::{Bridge, CustomModules, MasterModules, Request};
use saltern_sls::compile::State;
use saltern_sls::{BASE, Error, Host, Minion, Renderer, SourceLocation, Tree};
use saltern_wire::id::MASTER_ID;
use saltern_wire::master_options::{SaltVersion, top_file_path};
use saltern_wire::migration::{
    Assessment, Finding, FindingKind, HostAssessment, ServedTrees, Verdict,
};
use saltern_wire::text::plural;
use saltern_wire::{Map, MinionId, Value};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use subject::Subject;
use unused::OtherFindings;

/// The inputs that are the same for all assessed hosts: the trees, the configuration and stock
/// Salt.
pub struct Site<'a> {
    /// The roots and options from Salt's configuration, and the findings from converting it.
    pub served: &'a ServedTrees,
    /// Whether a whole installation is assessed (`--salt-config`), with all of its environments.
    /// Otherwise the trees hold one environment, which is visible under its own name and as `base`.
    pub is_whole: bool,
    /// Whether masters serve the files and render the pillar.
    pub has_masters: bool,
    /// The release of Salt that Saltern follows.
    pub version: SaltVersion,
    /// The state tree.
    pub files: Arc<dyn Tree>,
    /// The files in the roots that are not state files, or that masters would not publish.
    pub layout: Layout,
    /// The only environment to select from the top file, if one is named.
    pub environment: Option<&'a str>,
    /// The pillar tree.
    pub pillar: Arc<dyn Tree>,
    /// The only environment of the pillar tree that minions get, if one is configured.
    pub pillar_environment: Option<&'a str>,
    /// The passes over the pillar tree, in the order in which their results are merged.
    pub pillar_passes: &'a [PillarPass],
    /// The grains of this machine.
    pub machine_grains: &'a Map,
    /// The grains in the minions' configuration.
    pub configured_grains: &'a Map,
    /// Stock Salt, if the assessment may use it. Templates may then also run commands.
    pub salt: Option<SaltProcesses>,
    /// The parser of the trees' Python files.
    pub python: PythonSurvey,
    /// The custom modules that masters load for pillar templates.
    pub master_modules: Arc<MasterModules>,
    /// A function that creates the engine of a host from its id, its grains, and whether it has the
    /// bridge.
    pub new_engine: &'a NewEngine<'a>,
}

/// The type of [`Site::new_engine`].
pub type NewEngine<'a> = dyn Fn(&MinionId, Map, bool) -> Box<dyn HostEngine> + 'a;

/// One rendering of a part of the pillar tree, with its own top files. As in Salt, there is one
/// pass for `pillar_roots` and one for each repository of `git_pillar`.
pub struct PillarPass {
    /// The files that the pass sees.
    pub tree: Arc<dyn Tree>,
    /// Whether this is the pass over `pillar_roots`. Only its templates see the pillar data of
    /// earlier passes.
    pub is_local: bool,
}

/// The processes of stock Salt that all hosts share. Each starts when it is first needed.
pub struct SaltProcesses {
    /// The process that renders the state tree for comparisons.
    pub for_states: RefCell<Bridge>,
    /// The processes that render pillar files for comparisons, one for each [`PillarPass`].
    pub for_pillar: Vec<RefCell<Bridge>>,
    /// The process that runs the Python code that a master would run, such as external pillars.
    pub for_master: Arc<Mutex<Bridge>>,
}

/// The state engine of one host, as far as an assessment needs it.
pub trait HostEngine {
    /// Returns the grains and the options that templates see, with an empty pillar.
    fn minion(&self) -> Minion;
    /// Returns the execution functions.
    fn functions(&self) -> Arc<dyn Host>;
    /// Returns whether the execution function `function` is built in.
    fn is_built_in(&self, function: &str) -> bool;
    /// Makes execution functions and state checks read the grains, pillar and options of
    /// `renderer`.
    fn use_renderer(&self, renderer: &Renderer);
    /// Adds the custom modules of `environment`. Fails if they cannot be read.
    fn load_python(&self, environment: &str) -> io::Result<()>;
    /// Returns the custom modules of `base` and of the added environments.
    fn custom_python(&self) -> CustomModules;
    /// Checks `state` as a run does before its first state.
    fn check_state(&self, state: &State, minion: &Minion) -> StateCheck;
}

/// The result of [`HostEngine::check_state`].
#[derive(Default)]
pub struct StateCheck {
    /// The reasons why the state needs the bridge, or fails only in Saltern.
    pub obstacles: Vec<Error>,
    /// The mistakes in the state that Salt and Saltern both ignore, or for which both fail it.
    pub mistakes: Vec<Error>,
    /// The errors for the files and pillar keys that the state needs, and that do not exist.
    pub missing_inputs: Vec<Error>,
    /// The execution functions that the state calls, and that are not built in.
    pub calls: Vec<String>,
    /// The directory and the name of each custom module that the state uses.
    pub modules: Vec<(&'static str, String)>,
}

/// An assessment in progress.
struct Assessor<'a> {
    site: &'a Site<'a>,
    other: OtherFindings,
    /// The environment and the name of each SLS that a host has rendered or imported.
    used_sls: BTreeSet<(String, String)>,
    /// The grains that stock Salt finds on this machine, once it has been asked.
    core_grains: Option<Map>,
    same_as_salt: usize,
}

/// Assesses the `minions` of `site`. The map holds the grains that each minion has in Salt, by its
/// id, or `None` if the minion did not return its grains.
///
/// Fails if a tree cannot be listed or stock Salt does not start.
pub fn assess(site: &Site<'_>, minions: &BTreeMap<String, Option<Map>>) -> io::Result<Assessment> {
    let mut assessor = Assessor {
        site,
        other: OtherFindings::new(site),
        used_sls: BTreeSet::new(),
        core_grains: None,
        same_as_salt: 0,
    };

    let mut hosts = BTreeMap::new();
    let mut results = Vec::new();
    let mut first = None;
    for (name, given) in minions {
        let Some(given) = given else {
            hosts.insert(name.clone(), host_without_grains());
            continue;
        };
        match MinionId::new(name) {
            Ok(id) => {
                let (rendered, findings) = assessor.assess_host(&id, given)?;
                results.push((name, rendered.states.len(), rendered.is_unmatched, findings));
                first.get_or_insert((id, given));
            }
            Err(error) => {
                let mut findings = Findings::new(site.is_whole);
                let location = SourceLocation::new("id".into(), 0);
                findings.add(FindingKind::Refused, GRAINS_FILE, &location, error.to_string());
                results.push((name, 0, false, findings));
            }
        }
    }
    if let Some((id, given)) = first {
        assessor.assess_rest(&id, given)?;
    }

    // A host that the top file does not match is only a warning, because Salt applies nothing to it
    // either. But if no host matches, the assessed hosts are probably not the real ones.
    let are_all_unmatched = results.iter().all(|(_, _, is_unmatched, _)| *is_unmatched);
    for (id, states, is_unmatched, mut findings) in results {
        findings.extend(is_unmatched.then(|| site.unmatched_finding(are_all_unmatched)));
        let findings = findings.into_list();
        hosts.insert(
            id.to_string(),
            HostAssessment { verdict: Verdict::of(&findings), states, findings },
        );
    }
    assessor.finish(hosts)
}

impl Assessor<'_> {
    /// Runs all passes for the host `id`, which has the `given` grains in Salt.
    fn assess_host(&mut self, id: &MinionId, given: &Map) -> io::Result<(Rendered, Findings)> {
        let site = self.site;
        let render = |subject: &Subject<'_>| -> io::Result<(Rendered, Findings)> {
            let mut findings = Findings::new(site.is_whole);
            let rendered =
                RenderPass::new(subject, subject.minion.clone(), &mut findings).render_host()?;
            text_pass::scan_files_of_host(subject, &mut findings);
            python::check_host(subject, &mut findings);
            Ok((rendered, findings))
        };

        let mut subject = Subject::new(site, id, given, /* has_bridge */ false)?;
        self.complete_salt_grains(&mut subject)?;
        let (mut rendered, mut findings) = render(&subject)?;

        // Without the bridge, rendering stops at the first function that is not built in. Render
        // again with the bridge, to check the rest of such files.
        let needs = findings.of_kind(FindingKind::Bridge);
        if site.salt.is_some() && !needs.is_empty() {
            let refusals = findings.of_kind(FindingKind::Refused);
            subject = Subject::new(site, id, given, /* has_bridge */ true)?;
            self.complete_salt_grains(&mut subject)?;
            (rendered, findings) = render(&subject)?;
            findings.extend(needs);
            findings.settle(refusals);
        }

        let read = subject.files.files_read().into_iter();
        self.used_sls.extend(read.filter_map(|(environment, path)| {
            Some((if site.is_whole { environment } else { BASE.into() }, sls_name(&path)?))
        }));
        findings.extend(site.served.host_findings.iter().chain(&site.layout.refusals).cloned());
        if site.has_masters {
            self.other.add_exposures(&subject);
        }

        grains::check_release(given, site.version, &mut findings);
        if grains::check_system(&subject, &mut findings) {
            self.same_as_salt += compare::compare_with_salt(&subject, &rendered, &mut findings)?;
            grains::compare_outputs(&subject, &rendered, &mut findings);
        }
        Ok((rendered, findings))
    }

    /// Fills the gaps in `subject.salt_grains` with the grains that stock Salt finds on this
    /// machine. Does nothing if the assessment may not use Salt. Fails if Salt does not start.
    fn complete_salt_grains(&mut self, subject: &mut Subject<'_>) -> io::Result<()> {
        if self.core_grains.is_none()
            && let Some(response) = compare::ask_salt(subject, &Request::CoreGrains)
        {
            let mut found =
                response.map_err(io::Error::other)?.as_object().cloned().unwrap_or_default();
            found.shift_remove("server_id");
            self.core_grains = Some(found);
        }

        let Some(found) = &self.core_grains else { return Ok(()) };
        for (name, value) in found {
            subject.salt_grains.entry(name.as_str()).or_insert_with(|| value.clone());
        }

        // This grain is derived from the host's id.
        let ours = saltern_sls::data::to_json(&subject.minion.grains);
        subject.salt_grains.insert("server_id".into(), ours["server_id"].clone());
        Ok(())
    }

    /// Assesses the files that no host uses, with the grains of the host `id`.
    fn assess_rest(&mut self, id: &MinionId, given: &Map) -> io::Result<()> {
        let with_pillar =
            |subject: &Subject<'_>| match subject.render_pillar(&subject.minion.grains) {
                Ok((pillar, _)) => Minion { pillar, ..subject.minion.clone() },
                Err(_) => subject.minion.clone(),
            };

        let subject = Subject::new(self.site, id, given, /* has_bridge */ false)?;
        let all = self.site.sls_names()?;
        let (orchestrations, rest): (Vec<_>, Vec<_>) = all
            .difference(&self.used_sls)
            .partition(|(environment, sls)| unused::is_orchestration(&subject, environment, sls));

        let mut pass = RenderPass::new(&subject, with_pillar(&subject), &mut self.other.unused);
        for (environment, sls) in rest {
            pass.render_alone(environment, sls);
        }

        // Masters render orchestrations with the grains of the minion in the setting
        // `orchestration_minion`. Use the grains of this host instead.
        let master_id: MinionId = MASTER_ID.parse().map_err(io::Error::other)?;
        let subject = Subject::new(self.site, &master_id, given, /* has_bridge */ false)?;
        if !orchestrations.is_empty() {
            let mut pass =
                RenderPass::new(&subject, with_pillar(&subject), &mut self.other.orchestrations);
            for (environment, sls) in orchestrations {
                pass.render_orchestration(environment, sls);
            }
        }

        self.other.enter(BASE);
        for error in obstacles::of_modules(&subject.engine.custom_python()) {
            self.other.installation.add(
                FindingKind::Refused,
                STATE_TREE,
                &error.location,
                error.summary(),
            );
        }
        text_pass::scan_trees(&subject, &mut self.other)
    }

    /// Combines the results of the `hosts` with the other findings.
    fn finish(self, hosts: BTreeMap<String, HostAssessment>) -> io::Result<Assessment> {
        let Self { site, mut other, same_as_salt, .. } = self;
        other
            .installation
            .extend(site.served.findings.iter().chain(&site.layout.reactor_refusals).cloned());
        let installation = other.installation.into_list();

        // List each place only once.
        let of_hosts = hosts.values().flat_map(|host| &host.findings);
        let places: BTreeSet<_> = of_hosts.map(|finding| (&finding.file, finding.line)).collect();
        let mut unused = other.unused.into_list();
        unused.retain(|finding| !places.contains(&(&finding.file, finding.line)));

        // For a file in `layout.broken` the problem is known, so report that problem instead of
        // `Unknown`.
        let is_broken = |file: &str| site.layout.broken.iter().any(|broken| broken.file == file);
        unused.retain(|finding| finding.kind != FindingKind::Unknown || !is_broken(&finding.file));
        for broken in &site.layout.broken {
            let is_listed = places.iter().any(|(file, _)| **file == broken.file);
            unused.extend((!is_listed).then(|| broken.clone()));
        }

        let losses = installation.iter().filter(|one| one.kind == FindingKind::Refused).count();
        let worst = hosts.values().map(|host| host.verdict).max().unwrap_or(Verdict::Yes);
        let verdict = if losses > 0 { Verdict::No } else { worst };
        Ok(Assessment {
            verdict,
            ready: verdict <= Verdict::Bridge,
            summary: summarize(&hosts, worst, losses) + &caveat(&installation),
            hosts,
            installation,
            orchestrations: other.orchestrations.into_list(),
            unused,
            sls: site.sls_names()?.len(),
            salt_compatibility: site.version.number(),
            same_as_salt: site.salt.is_some().then_some(same_as_salt),
        })
    }
}

impl Site<'_> {
    /// Returns the environments of `tree` whose files are assessed.
    fn environments(&self, tree: &Arc<dyn Tree>) -> Vec<String> {
        if !self.is_whole {
            return vec![BASE.into()];
        }

        let is_pillar = Arc::ptr_eq(tree, &self.pillar);
        let only = if is_pillar { self.pillar_environment } else { self.environment };
        let mut environments = tree.environments();
        environments.retain(|name| only.is_none_or(|only| only == name));
        environments
    }

    fn top_file(&self) -> &str {
        top_file_path(self.served.options.get("state_top").and_then(Value::as_str))
    }

    /// Returns the environment and the name of every SLS that may have states.
    fn sls_names(&self) -> io::Result<BTreeSet<(String, String)>> {
        let mut names = BTreeSet::new();
        for environment in self.environments(&self.files) {
            let mut paths = self.files.list(&environment)?;
            paths.retain(|path| path != self.top_file() && !self.layout.has_other_use(path));
            names.extend(
                paths.iter().filter_map(|path| Some((environment.clone(), sls_name(path)?))),
            );
        }
        Ok(names)
    }

    /// Returns the finding for a host to which the top file assigns nothing.
    fn unmatched_finding(&self, are_all_unmatched: bool) -> Finding {
        let (kind, message) = if are_all_unmatched {
            let message = "no highstate was checked, because the top file matches none of the \
                           assessed hosts; pass the grains of real hosts with --grains";
            (FindingKind::Unknown, message)
        } else {
            (FindingKind::Warning, "the top file assigns no states to this host")
        };
        Finding { kind, file: self.top_file().into(), line: 0, message: message.into() }
    }
}

/// Returns the assessment of a host that did not return its grains.
fn host_without_grains() -> HostAssessment {
    let finding = Finding {
        kind: FindingKind::Unknown,
        file: format!("{GRAINS_FILE}id"),
        line: 0,
        message: "the minion did not return its grains; export them again when it is up".into(),
    };
    HostAssessment { verdict: Verdict::Unknown, states: 0, findings: vec![finding] }
}

/// Returns the dotted name of the SLS at `path`, or `None` if no name can refer to that file.
fn sls_name(path: &str) -> Option<String> {
    let stem = path.strip_suffix("/init.sls").or(path.strip_suffix(".sls"))?;
    (!stem.contains('.')).then(|| stem.replace('/', "."))
}

/// Returns the overall answer in words. `worst` is the worst verdict of the `hosts`, and `losses`
/// the number of features that the installation would lose.
fn summarize(hosts: &BTreeMap<String, HostAssessment>, worst: Verdict, losses: usize) -> String {
    let count = hosts.values().filter(|host| host.verdict == worst).count();
    let share = format!("{count} of {}", plural(hosts.len(), "host"));
    let all_behave = "every host will behave as it does under Salt";
    let (answer, reason) = match worst {
        Verdict::Yes => ("Yes", all_behave.into()),
        Verdict::Bridge => {
            ("Yes, with the bridge", format!("{all_behave}, {share} with `salt_bridge: true`"))
        }
        Verdict::Unknown => {
            ("Cannot tell here", format!("{share} could not be checked completely"))
        }
        Verdict::No => ("No", format!("{share} will not behave as under Salt")),
    };

    let decide = format!("decide about {} of the installation", plural(losses, "refused feature"));
    match losses {
        0 => format!("{answer}: {reason}."),
        _ if worst <= Verdict::Bridge => format!("Not yet: {reason}, but first {decide}."),
        _ => format!("{answer}: {reason}. Also {decide}."),
    }
}

/// Returns a sentence about the findings of the `installation` that change no verdict, but that an
/// operator has to read. It begins with a space, and is empty if there is no such finding.
fn caveat(installation: &[Finding]) -> String {
    let may_differ =
        |finding: &&Finding| matches!(finding.kind, FindingKind::Differs | FindingKind::Unknown);
    match installation.iter().filter(may_differ).count() {
        0 => String::new(),
        count => format!(
            " Other parts of the installation may behave differently; read its {}.",
            plural(count, "finding")
        ),
    }
}
