//! Runs the programs of the `ext_pillar` sources on a master. [`saltern_sls::ext_pillar`] has the
//! rules for reading them. The token for Vault is one of the cluster's secrets.

use crate::pillar_host::RenderHost;
use crate::programs::shell;
use saltern_bridge::Request;
use saltern_config::pillar::{ExtPillar, Vault};
use saltern_sls::data::{Value, from_json};
use saltern_sls::ext_pillar::{SourceError, SourceHost, file_tree};
use saltern_wire::Value as Json;
use saltern_wire::ext_pillar::ExtPillarSource;

impl SourceHost for RenderHost {
    fn id(&self) -> &str {
        self.inputs.minion.as_str()
    }

    fn grains(&self) -> Value {
        from_json(&self.inputs.grains.clone().into(), false)
    }

    fn nodegroups(&self) -> Value {
        from_json(&self.inputs.nodegroups.definitions().clone().into(), false)
    }

    fn shell(&self, line: &str) -> Result<Vec<u8>, SourceError> {
        self.wait_for(|programs| programs.stdout(&mut shell(line), &[])).map_err(SourceError::of)
    }

    fn get(&self, options: &[(&str, String)]) -> Result<(u16, Vec<u8>), SourceError> {
        let response = self.wait_for(|programs| programs.get(options)).map_err(SourceError::of)?;
        Ok((response.status, response.body))
    }

    fn vault(&self) -> Result<(Vault, String), SourceError> {
        self.master.vault()
    }

    fn module(&self, name: &str, arguments: &Json, pillar: &Value) -> Result<Json, SourceError> {
        let request = Request::ExtPillar { name, arguments };
        self.call_salt(&self.minion(pillar), &request).map_err(SourceError)
    }
}

/// Returns a warning for each unverified grain in the URL of an HTTP source. A minion could forge
/// such a grain to get another minion's data.
pub(crate) fn forgeable_url_warnings(sources: &[ExtPillar]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (number, source) in (1..).zip(sources) {
        let name = &source.name;
        for grain in source.forgeable_grains() {
            warnings.push(format!(
                "ext_pillar {number} ({name}): 'grains.{grain}' selects the URL, but a minion can \
                 forge that grain to get another minion's data"
            ));
        }
    }
    warnings
}

/// Returns a warning for each unverified grain with which a minion could join one of `nodegroups`,
/// and so get that group's directory in a `file_tree`.
pub(crate) fn forgeable_group_warnings(sources: &[ExtPillar], nodegroups: &Json) -> Vec<String> {
    let mut warnings = Vec::new();
    for (number, source) in (1..).zip(sources) {
        let ExtPillarSource::FileTree(tree) = &source.source else { continue };
        for (group, grain) in file_tree::forgeable_groups(tree, nodegroups) {
            warnings.push(format!(
                "ext_pillar {number} (file_tree): 'grains.{grain}' decides who gets \
                 nodegroups/{group}"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_grains_that_a_minion_can_invent_are_reported_as_exposed() {
        let http = json!({"url": "https://cmdb/<id>/<labels:site>/<role>", "with_grains": true});
        let source = serde_json::from_value(json!({"http_json": http})).unwrap();

        let warnings = forgeable_url_warnings(&[source]);

        assert_eq!(
            warnings,
            ["ext_pillar 1 (http_json): 'grains.role' selects the URL, but a minion can forge \
                 that grain to get another minion's data"]
        );
    }
}
