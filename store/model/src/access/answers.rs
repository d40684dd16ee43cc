//! The permission to read the answers that a host gave to its templates, for previews.

use super::Grant;
use saltern_wire::function::Invocation;
use saltern_wire::template_answers::{TemplateAnswers, is_public_option};
use saltern_wire::{Map, MinionId};

impl Grant {
    /// Withholds the options in the `answers` of `minion` that are not public, unless this grant
    /// allows reading them there with `config.get`.
    pub fn restrict_options(&self, answers: &mut TemplateAnswers, minion: &MinionId) {
        let read = |name: &str| Invocation {
            function: "config.get".into(),
            arguments: vec![name.into()],
            keywords: Map::new(),
        };
        answers.withhold_options(|name, _| {
            !is_public_option(name) && !self.may_read_answer(minion, &read(name))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Role;
    use saltern_wire::Value;
    use serde_json::json;

    fn call(line: &str) -> Invocation {
        let words: Vec<String> = line.split(' ').map(Into::into).collect();
        Invocation::from_words(&words[0], &words[1..]).unwrap()
    }

    fn operator(function: &str, target: &str) -> Grant {
        Grant {
            functions: vec![function.into()],
            targets: vec![target.into()],
            ..Grant::from_role(Role::Operator)
        }
    }

    #[test]
    fn reading_an_answer_needs_the_permission_to_make_the_call() {
        let web = "web-1".parse().unwrap();
        let may_read = |grant: Grant| grant.may_read_answer(&web, &call("cmd.run id"));

        assert!(may_read(Grant::admin()));
        assert!(may_read(operator("cmd.run", "web-*")));
        assert!(!may_read(operator("cmd.run", "db-*")));
        assert!(!may_read(operator("state.*", "*")));
        assert!(!may_read(Grant::from_role(Role::Viewer)));
    }

    #[test]
    fn a_private_option_needs_the_permission_for_config_get() {
        let all = json!({"saltenv": "prod", "mysql.pass": "sesame"});
        let seen_by = |grant: Grant| {
            let options = all.as_object().unwrap().clone();
            let mut answers = TemplateAnswers { options, ..TemplateAnswers::default() };
            grant.restrict_options(&mut answers, &"web-1".parse().unwrap());
            Value::from(answers.opts())
        };

        assert_eq!(seen_by(operator("config.get", "web-*")), all);
        assert_eq!(seen_by(operator("pkg.*", "*")), json!({"saltenv": "prod", "mysql.pass": null}));
    }
}
