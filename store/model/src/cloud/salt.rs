//! The results of operations in the shapes that Salt's `cloud` runners and `salt-cloud` return.
//!
//! Creating returns `{name: details}`. Everything else returns
//! `{provider: {driver: {name: details}}}`. In Salt, the details depend on the driver. Here they
//! are always the fields of Salt's `list_nodes`.

use super::operation::{MachineTask, TaskStatus};
use super::{MachineRequest, Operation};
use saltern_wire::Value;
use serde_json::json;

/// The reason that is shown for a task that was skipped without a comment.
pub(crate) const NOT_ATTEMPTED: &str = "not attempted, because another part of the request failed";

impl Operation {
    /// Returns the machines of a finished operation in Salt's shape. A machine that has failed or
    /// was skipped has only the key `Error`. [`Self::errors`] are not included.
    pub fn salt_value(&self) -> Value {
        let mut value = json!({});
        let mut not_found = Vec::new();
        for task in &self.tasks {
            let name = task.name.as_str();
            match &task.provider {
                Some(provider) if self.request.as_apply().is_none() => {
                    value[&provider.name][&provider.driver][name] = self.details(task);
                }
                None if self.request.as_apply().is_none() => not_found.push(name),
                Some(_) | None => value[name] = self.details(task),
            }
        }

        if !not_found.is_empty() {
            value["Not Found"] = not_found.into();
        }
        value
    }

    fn details(&self, task: &MachineTask) -> Value {
        if matches!(task.status, TaskStatus::Failed | TaskStatus::Skipped) {
            let reason = task.comment.as_ref().map_or(NOT_ATTEMPTED.into(), ToString::to_string);
            return json!({"Error": reason});
        }

        let mut details = match task.instances.first() {
            Some(instance) => json!({
                "name": task.name,
                "id": instance.id,
                "image": instance.image,
                "size": instance.size,
                "state": instance.state,
                "private_ips": instance.private_ips,
                "public_ips": instance.public_ips,
            }),
            None => json!({"name": task.name, "state": "absent"}),
        };

        // The task of a destroyed machine keeps the instance as it was before.
        if matches!(self.request, MachineRequest::Destroy(_)) {
            details["state"] = "destroyed".into();
        }
        if let Some(apply) = self.request.as_apply() {
            if task.status == TaskStatus::Unchanged {
                details["Message"] = "Already exists".into();
            } else if apply.test {
                details["Message"] = "Would be created".into();
            }
        }
        details
    }
}
