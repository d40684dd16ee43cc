//! Assesses the files that are in no host's highstate: unused SLS files and orchestrations.
//!
//! Each SLS is rendered on its own, for one of the hosts. A real use may pass pillar data to it, so
//! an error here proves nothing.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::render::{RenderPass, own_states};
use super::subject::Subject;
use super::{Site, orchestration};
use saltern_modules::find_state;
use saltern_sls::compile::{High, State};
use saltern_sls::top::SlsSelection;
use saltern_sls::{BASE, Minion, Renderer, pillar};
use saltern_wire::migration::FindingKind::{Exposed, Unknown};
use saltern_wire::salt_states;

/// The findings that belong to no host.
pub(super) struct OtherFindings {
    pub installation: Findings,
    pub orchestrations: Findings,
    pub unused: Findings,
}

impl OtherFindings {
    pub(super) fn new(site: &Site<'_>) -> Self {
        let new = || Findings::new(site.is_whole);
        Self { installation: new(), orchestrations: new(), unused: new() }
    }

    /// Calls [`Findings::enter`] on all three collections.
    pub(super) fn enter(&mut self, environment: &str) {
        for findings in [&mut self.installation, &mut self.orchestrations, &mut self.unused] {
            findings.enter(environment);
        }
    }

    /// Reports the targets in the pillar's top files that `subject` can match by forging a grain.
    pub(super) fn add_exposures(&mut self, subject: &Subject<'_>) {
        let minion = Minion { options: subject.pillar_options(), ..subject.minion.clone() };
        self.enter(BASE);
        for pass in subject.site.pillar_passes {
            // The rendering of the pillar has already reported any error.
            let renderer = Renderer::new(pass.tree.clone(), subject.pillar_functions(), &minion);
            for exposure in pillar::find_exposures(&renderer).unwrap_or_default() {
                let message = format!("'{}' decides who gets {}", exposure.target, exposure.sls);
                self.installation.add(Exposed, PILLAR_TREE, &exposure.location, message);
            }
        }
    }
}

impl RenderPass<'_> {
    /// Checks the states that `sls` declares or extends, as if it were applied by its name.
    pub(super) fn render_alone(&mut self, environment: &str, sls: &str) {
        let renderer = self.subject.renderer(&self.rendered.minion);
        if is_test_data(&renderer, environment, sls) {
            return;
        }

        self.rendered.sls.insert((environment.into(), sls.into()));
        for state in self.gather_alone(&renderer, environment, sls) {
            self.check_state(&renderer, &state);
        }
    }

    /// Checks the orchestration `sls`, with the functions that it has on a master.
    pub(super) fn render_orchestration(&mut self, environment: &str, sls: &str) {
        let subject = self.subject;
        let minion = Minion { options: subject.pillar_options(), ..self.rendered.minion.clone() };
        let renderer = Renderer::new(subject.files.clone(), subject.master.clone(), &minion);
        for state in self.gather_alone(&renderer, environment, sls) {
            orchestration::report_delegation(&state, self.findings);
            if state.module == salt_states::MODULE {
                orchestration::assess_salt_state(&state, self.findings);
            } else {
                self.check_state(&renderer, &state);
            }
        }
    }

    /// Returns the states that `sls` declares or extends, and reports its errors.
    fn gather_alone(&mut self, renderer: &Renderer, environment: &str, sls: &str) -> Vec<State> {
        self.findings.enter(environment);
        let selection = SlsSelection {
            environment: environment.into(),
            sls: sls.into(),
            ..SlsSelection::default()
        };
        let high = match High::gather(renderer, &[selection]) {
            Ok(high) => high,
            Err(errors) => {
                for error in &errors {
                    self.report_stop(STATE_TREE, error, Unknown);
                }
                return own_states(renderer, environment, sls).unwrap_or_default();
            }
        };

        // On its own, an SLS may lack the requisites that it has in real use. It is therefore
        // compiled only to apply `extend`, and the compiler's complaints are ignored.
        self.report_warnings(renderer);
        let own = high.states().filter(|state| state.sls == sls && !state.function.is_empty());
        let mut states = Vec::from_iter(own);
        let file = renderer.tree().read_sls(environment, sls).ok().flatten();
        if file.is_some_and(|(_, source)| source.contains("extend:"))
            && let Ok(low) = high.compile()
        {
            states.extend(low.states().filter(|state| state.sls != sls).cloned());
        }
        states
    }
}

/// Returns whether the text of `sls` has a `salt.*` state.
pub(super) fn is_orchestration(subject: &Subject<'_>, environment: &str, sls: &str) -> bool {
    let file = subject.site.files.read_sls(environment, sls).ok().flatten();
    file.is_some_and(|(_, source)| orchestration::has_salt_states(&source))
}

/// Returns whether `sls` is a pillar file or a top file that a formula keeps among its states for
/// its own tests. A file with such a name counts as states if it declares a built-in one.
fn is_test_data(renderer: &Renderer, environment: &str, sls: &str) -> bool {
    if !sls.contains(".pillar.") && !sls.starts_with("pillar.") && !sls.ends_with(".top") {
        return false;
    }
    let states = own_states(renderer, environment, sls).unwrap_or_default();
    !states.iter().any(|state| find_state(&state.full_function()).is_some())
}
