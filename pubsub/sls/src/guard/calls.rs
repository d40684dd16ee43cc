//! Checks where foreign text has ended up in a state or a call.
//!
//! Most arguments are data, and may hold anything. The [`Role`] of the others follows from the
//! names that Salt's functions use for them, so it also holds for functions that are not built in.

use super::derive::visit_scalars;
use super::shell::{self, Word};
use super::walk::{children, is_collection, map_children, replace};
use super::{Guard, Harm, MarkedText, Part, Refusal, Source, SourceKind, is_plain};
use crate::data::{
    MARKS_KEY, Value, ValueKind, from_json, get, items, list_of, lookup_path, map_of, pairs,
    python_str, to_json,
};
use crate::slot::parse as parse_slot;
use crate::words::{SALT_WORDS, read_word};
use indexmap::IndexMap;
use saltern_wire::catalog;
use saltern_wire::function::{Invocation, WordRule};
use saltern_wire::lowstate::KEYWORDS_MARK;
use saltern_wire::runner::catalog::opens_job;
use saltern_wire::wrapping_functions::{
    CONDITIONS, DataFormat, DeclaringParameter, Forwarded, FunctionKind, Slot, Wrapper,
};

/// The start of a Salt slot, which calls a function when its state runs.
const SLOT: &str = "__slot__";

/// The texts that stand in for the unknown result of a slot. The first has an option, a command and
/// a Jinja tag, and the second looks like a keyword argument.
const WORST_SLOT_RESULTS: [&str; 2] = ["-; {{", "a=b"];

/// The arguments that hold the keyword arguments of an inner call.
const KEYWORD_MAPS: [&str; 3] = ["kwarg", "kwargs", "job_kwargs"];

/// The arguments whose entries a later template gets as its variables.
const VARIABLES: [&str; 3] = ["pillar", "context", "defaults"];

/// The arguments that a function renders if `template` is set.
const RENDERED: [&str; 8] = ["contents", "content", "text", "name", "cmd", "cwd", "path", "dest"];

/// The modules whose arguments other than [`RENDERED`] are data, or the variables of a template.
const MODULES_WITH_VARIABLES: [&str; 5] = ["cmd", "cp", "cron", "debconf", "file"];

/// A call of an execution function, a runner or a state function, with marked arguments.
#[derive(Clone, Default)]
pub(crate) struct Call {
    pub function: String,
    pub positional: Vec<Value>,
    pub keywords: IndexMap<String, Value>,
}

/// The properties of a state run that the checks of its states need.
#[derive(Clone, Default)]
pub(crate) struct Surroundings {
    /// The pillar, from which a state can take values when it runs.
    pub pillar: Value,
    /// Whether the states are those of an orchestration, and so run on other hosts.
    pub is_orchestration: bool,
}

/// The part of the pillar that a slot reads.
enum PillarRead {
    /// The slot returns this value.
    Exact(Value),
    /// The slot may return anything that is made from this value.
    Within(Value),
}

/// The meaning that a function gives to an argument.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Data,
    /// A command line, or the list of a command's words.
    Command,
    /// The further words of a command.
    Arguments,
    /// The name or the path of something that is run.
    Program,
    /// The name of another function that the function calls, such as `fail_function`.
    Function,
    /// The source code of a program.
    Code,
    /// The source of a Jinja template.
    Template,
    /// A map of environment variables.
    Environment,
    /// The pillar of other templates.
    Pillar,
}

type Checked = Result<(), Refusal>;

impl Role {
    /// Returns the role of the argument `name` of `call`.
    fn of(call: &Call, name: &str) -> Self {
        let (module, function) = call.function.split_once('.').unwrap_or_default();
        let is_script = module == "cmd" && function.contains("script");
        match (module, name) {
            // These only store or return their arguments, whatever those are called.
            ("event" | "grains" | "test", _) => Self::Data,
            ("cmd", _) if function.starts_with("which") || function == "has_exec" => Self::Data,

            ("cmd", "name") if is_script && call.keywords.contains_key("source") => Self::Arguments,
            ("cmd", "name" | "source") if is_script => Self::Program,
            ("cmd", "name" | "undo") | ("at", "job") | (_, "cmd" | "command") => Self::Command,
            ("cron", "name") if function == "present" => Self::Command,
            ("cmd", "args") | (_, "opts" | "options" | "extra_args") => Self::Arguments,
            _ if name.ends_with("_opts") || name.ends_with("_options") => Self::Arguments,
            ("cmd", "lang" | "path") | (_, "shell" | "prepend_path" | "bin_env") => Self::Program,
            (_, "compare_operator" | "fail_function" | "jinja_template_function") => Self::Function,
            ("cmd", "code") | ("loop", "condition") => Self::Code,
            ("slsutil", "string") | ("state", "tem") => Self::Template,
            ("slsutil", "default_renderer") => Self::Program,
            (_, "env" | "env_vars") if !["salt", "state"].contains(&module) => Self::Environment,
            ("salt" | "state" | "cloud" | "rollout", "pillar") => Self::Pillar,
            _ => Self::Data,
        }
    }
}

impl PillarRead {
    /// Returns what the slot `value` reads from `pillar`. Returns `None` if `value` is no slot for
    /// `pillar.*` or `config.*`, or if the pillar lacks its key.
    fn of(value: &Value, pillar: &Value) -> Option<Self> {
        let slot = parse_slot(value.as_str()?)?;
        let Invocation { function, arguments, keywords } = &slot.call;
        if !function.starts_with("pillar.") && !function.starts_with("config.") {
            return None;
        }

        // Any further argument, such as `delimiter` or `merge`, can change the result.
        let is_lookup = ["pillar.get", "pillar.fetch", "config.get"].contains(&function.as_str())
            && arguments.len() <= 2
            && keywords.keys().all(|name| ["key", "default"].contains(&name.as_str()));
        let key = match (arguments.first(), keywords.get("key")) {
            (Some(key), None) | (None, Some(key)) if is_lookup => Value::from(key.as_str()?),
            _ => return Some(Self::Within(pillar.clone())),
        };

        let master = || get(pillar, "master").filter(|_| function == "config.get");
        let mut found =
            lookup_path(pillar, &key, ":").or_else(|| lookup_path(&master()?, &key, ":"))?;
        if let Some(path) = &slot.path {
            found = lookup_path(&found, &path.as_str().into(), ".")?;
        }
        Some(if slot.suffix.is_empty() { Self::Exact(found) } else { Self::Within(found) })
    }
}

impl Call {
    /// Returns the call as JSON, without its marks.
    pub(crate) fn to_invocation(&self) -> Invocation {
        let keywords = self.keywords.iter().map(|(name, value)| (name.clone(), to_json(value)));
        Invocation {
            function: self.function.clone(),
            arguments: self.positional.iter().map(to_json).collect(),
            keywords: keywords.collect(),
        }
    }

    /// Returns whether the call can lead to another call, a state run or an orchestration.
    fn passes_variables_on(&self) -> bool {
        let module = self.function.split('.').next().unwrap_or_default();
        ["state", "salt", "cloud", "rollout"].contains(&module) || self.wrapper().is_some()
    }

    /// Returns how the function passes its arguments on to another, or `None` if it does not.
    fn wrapper(&self) -> Option<Wrapper> {
        FunctionKind::ALL.into_iter().find_map(|kind| Wrapper::of(kind, &self.function))
    }

    /// Returns the arguments for `slot`: the one that is passed by name, and the positional one.
    fn arguments_for(&self, slot: Slot) -> impl Iterator<Item = &Value> {
        let by_position = slot.position.and_then(|position| self.positional.get(position));
        self.keywords.get(slot.name).into_iter().chain(by_position)
    }

    /// Returns whether the function renders a template with the variables in its arguments.
    fn renders_template(&self) -> bool {
        self.function.starts_with("cmd.script")
            || self.function == "cp.get_template"
            || self.keywords.contains_key("template")
    }

    /// Returns whether the function may render its argument `name`, given that `template` is set.
    fn may_render(&self, name: &str, is_jinja: bool) -> bool {
        match self.function.split('.').next().unwrap_or_default() {
            _ if RENDERED.contains(&name) => true,
            _ if VARIABLES.contains(&name) || name == "password" => false,
            "archive" => true,
            // For `lxc`, `git` and others, `template` is not the name of an engine.
            module => is_jinja && !MODULES_WITH_VARIABLES.contains(&module),
        }
    }

    /// Returns this state with the values that it will take from `pillar` when it runs, through
    /// `contents_pillar` or a slot.
    fn with_values_from(&self, pillar: &Value) -> Self {
        let mut fill_slot = |value: &Value| match PillarRead::of(value, pillar)? {
            PillarRead::Exact(found) => Some(found),
            PillarRead::Within(_) => None,
        };

        let mut state = self.clone();
        for value in state.keywords.values_mut() {
            *value = replace(value, &mut fill_slot).unwrap_or_else(|| value.clone());
        }
        if let Some(keys) = state.keywords.get("contents_pillar").map(items) {
            let delimiter = state.keywords.get("contents_delimiter").filter(|text| text.is_true());
            let delimiter = delimiter.map_or_else(|| ":".to_owned(), python_str);
            let look_up = |key: &Value| lookup_path(pillar, &python_str(key).into(), &delimiter);
            let contents = keys.iter().filter_map(look_up).flat_map(|found| items(&found));
            state.keywords.insert("contents".into(), list_of(contents));
        }
        state
    }

    /// Adds the entries of `map`, or of each map in a list, as keyword arguments.
    fn add_keywords(&mut self, map: &Value) {
        let entries = items(map).into_iter().flat_map(|item| pairs(&item));
        self.keywords.extend(entries.map(|(name, value)| (python_str(&name), value)));
    }

    /// Removes and returns the argument that is passed by `name` or at `position`. Also removes the
    /// positional arguments before it.
    fn take(&mut self, position: usize, name: &str) -> Option<Value> {
        let by_name = self.keywords.shift_remove(name);
        let taken = self.positional.len().min(position + usize::from(by_name.is_none()));
        let by_position = self.positional.drain(..taken).nth(position);
        by_name.or(by_position)
    }
}

impl Guard {
    /// Checks `call`, and puts the marks into each pillar that it passes on.
    ///
    /// Fails if foreign text chooses a function or a program, or changes a command line.
    pub(crate) fn prepare_call(&self, call: &mut Call) -> Checked {
        if self.is_active() {
            self.check_call(call)?;
            if call.passes_variables_on() || call.renders_template() {
                self.export_variables(call);
            }
        }
        Ok(())
    }

    /// Does the work of [`Self::prepare_call`] for the low chunk `arguments` of a state `function`.
    /// Also keeps the marks for the templates that the state renders.
    pub(crate) fn prepare_state(
        &self,
        function: &str,
        arguments: &mut IndexMap<String, Value>,
        surroundings: &Surroundings,
    ) -> Checked {
        check_foreign_slots(function, arguments, &source_of_slot)?;
        if !self.is_active() {
            return Ok(());
        }

        let mut call = Call { function: function.into(), ..Call::default() };
        call.keywords.clone_from(arguments);
        if function.starts_with("salt.") {
            self.move_written_keywords(&mut call)?;
        }
        self.check_state(&call)?;
        self.check_pillar_reads(&call, &surroundings.pillar)?;

        if surroundings.is_orchestration || call.passes_variables_on() {
            self.export_variables(&mut call);
        }
        if arguments.contains_key("template") {
            self.remember(&map_of(arguments.clone()));
            for variables in ["defaults", "context"].iter().filter_map(|name| arguments.get(*name))
            {
                self.remember(variables);
            }
        }
        *arguments = call.keywords;
        Ok(())
    }

    /// Fails if foreign text in `body`, which is the declaration under a state's ID, names a
    /// function or an argument of an entry of `names`.
    pub(crate) fn check_declaration(&self, body: &Value) -> Checked {
        if !self.is_active() {
            return Ok(());
        }
        if body.kind() != ValueKind::Map {
            return self.forbid(body, Harm::Function);
        }

        for (function, arguments) in pairs(body) {
            self.forbid(&function, Harm::Function)?;
            let names_functions = python_str(&function).split('.').next() == Some("module");
            for item in items(&arguments).iter().filter(|_| is_collection(&arguments)) {
                if item.as_str().is_some() {
                    self.forbid(item, Harm::Function)?;
                }
                for (name, _) in pairs(item).iter().filter(|_| names_functions) {
                    self.forbid(name, Harm::Function)?;
                }

                // An entry of `names` may be a map that has further arguments for its state.
                let entries = get(item, "names").map(|names| items(&names)).unwrap_or_default();
                let further = entries.iter().flat_map(pairs).flat_map(|(_, list)| items(&list));
                for (name, _) in further.flat_map(|argument| pairs(&argument)) {
                    self.forbid(&name, Harm::Keyword)?;
                }
            }
        }
        Ok(())
    }

    /// Checks the calls that a minion makes because they are in its `pillar`, and returns the
    /// pillar with its marks. The minion's own grains do not count.
    pub(crate) fn prepare_pillar(&self, pillar: &Value) -> Result<Value, Refusal> {
        let exported = self.export_to_same_minion(pillar);
        if get(&exported, MARKS_KEY).is_none() {
            return Ok(exported);
        }

        let guard = Self::default();
        let pillar = guard.import(&exported);
        for (_, schedule) in get(&pillar, "schedule").map(|map| pairs(&map)).unwrap_or_default() {
            let mut call = Call { function: "schedule.add".into(), ..Call::default() };
            call.add_keywords(&schedule);
            guard.check_call(&call)?;
        }
        if let Some(functions) = get(&pillar, "mine_functions") {
            guard.check_mine_functions(&functions)?;
        }

        // A scheduled state run may have a pillar of its own.
        let mut with_marks = |key: Option<&Value>, _: &Value| {
            let schedules =
                get(&pillar, key.filter(|key| key.as_str() == Some("schedule"))?.clone())?;
            guard.with_exported_variables(None, &schedules)
        };
        Ok(map_children(&exported, &mut with_marks).unwrap_or(exported))
    }

    /// Checks the `text` of a managed file or a script, if it is for a shell and has foreign text
    /// that is more than plain words.
    pub(crate) fn check_script(&self, text: &Value) -> Checked {
        let Some(script) = self.marked_text(text) else { return Ok(()) };
        let first_line = script.text.lines().next().unwrap_or_default();
        if !shell::is_shebang(first_line) || script.foreign_texts().all(|(_, text)| is_plain(text))
        {
            return Ok(());
        }
        shell::check_line(&shell::chars_of(&script))
    }

    /// Checks the rendered `text` of a command line, or of a script with or without a `#!` line.
    pub(crate) fn check_command_or_script(&self, text: &Value) -> Checked {
        if python_str(text).starts_with("#!") {
            return self.check_script(text);
        }
        self.check_argument(Role::Command, text)
    }

    /// Turns the positional arguments of `call` that the author wrote as `name=value` into keyword
    /// arguments, as a Salt minion does. Foreign text stays a value.
    ///
    /// Fails with a message if a keyword is written twice or is too complex.
    pub(crate) fn take_written_keywords(
        &self,
        call: &mut Call,
    ) -> Result<Vec<(String, Value)>, String> {
        // By Salt's rule, foreign text could hide `..` in an escape, or turn into null.
        let is_foreign = call.positional.iter().any(|value| self.source_in(value).is_some());
        let rule = if is_foreign { WordRule::Saltern } else { SALT_WORDS };

        let concealed = call.positional.iter().map(|value| self.conceal_strings(value));
        let concealed = Call { positional: concealed.collect(), ..call.clone() };
        let mut outline = concealed.to_invocation();
        let written = outline.take_written_keywords(rule).map_err(|error| error.to_string())?;

        let mut keywords = Vec::new();
        for (name, outline) in written {
            let is_written = |value: &Value| {
                let concealed = self.conceal_string(value.clone());
                let keyword = concealed.as_str().and_then(|word| rule.keyword(word));
                keyword.is_some_and(|(found, _)| found == name)
            };
            let Some(position) = call.positional.iter().rposition(is_written) else { continue };
            let word = python_str(&call.positional.remove(position));

            // Parse the real word too, for the types of its values.
            let outline = from_json(&outline, true);
            let real = Invocation::read(rule, &call.function, &["0".into(), word.into()]).ok();
            let real = real.and_then(|mut real| real.keywords.shift_remove(&name));
            let value = real.and_then(|real| self.transfer(&outline, &from_json(&real, true)));
            keywords.push((name, value.unwrap_or_else(|| self.restore_all(&outline))));
        }
        Ok(keywords)
    }

    /// Replaces the `name=value` items in the `arg` of an orchestration's state with a map, if the
    /// list has foreign text. The state's function would parse that text without its marks.
    fn move_written_keywords(&self, state: &mut Call) -> Checked {
        let Some(arg) = state.keywords.get("arg").filter(|arg| self.source_in(arg).is_some())
        else {
            return Ok(());
        };
        if arg.kind() != ValueKind::Seq {
            return self.forbid(arg, Harm::Keyword);
        }

        let function = state.keywords.get("name").map(python_str).unwrap_or_default();
        let mut call = Call { function, positional: items(arg), ..Call::default() };
        let Ok(written) = self.take_written_keywords(&mut call) else {
            return self.forbid(arg, Harm::Keyword);
        };

        // No remaining item may look like a keyword. Saltern's rule finds every keyword that Salt's
        // rule finds.
        let remaining = call.to_invocation().take_written_keywords(WordRule::Saltern);
        if !remaining.is_ok_and(|more| more.is_empty()) {
            let suspects = call.positional.iter().filter(|item| python_str(item).contains('='));
            self.forbid(&list_of(suspects.cloned()), Harm::Keyword)?;
        }

        if !written.is_empty() {
            let mark = (KEYWORDS_MARK.to_owned(), Value::from(true));
            call.positional.push(map_of(written.into_iter().chain([mark])));
            state.keywords.insert("arg".into(), list_of(call.positional));
        }
        Ok(())
    }

    /// Checks `state` with the values that it will take from `pillar` when it runs.
    fn check_pillar_reads(&self, state: &Call, pillar: &Value) -> Checked {
        self.check_state(&state.with_values_from(pillar))?;

        let quoting_slot = |slot: &Value, source: Source| {
            Source::new(source.kind, source.sender, &python_str(slot))
        };
        let of_unknown_result = |slot: &Value| match PillarRead::of(slot, pillar)? {
            PillarRead::Exact(_) => None,
            PillarRead::Within(read) => Some(quoting_slot(slot, self.source_in(&read)?)),
        };
        check_foreign_slots(&state.function, &state.keywords, &of_unknown_result)?;

        // Even a known result arrives without its marks.
        let of_known_result = |slot: &Value| match PillarRead::of(slot, pillar)? {
            PillarRead::Exact(found) => {
                let refusal = self.require(&found, is_plain, Harm::Slot).err()?;
                Some(quoting_slot(slot, refusal.source))
            }
            PillarRead::Within(_) => None,
        };
        check_places_of_slots(state, &of_known_result)
    }

    fn check_state(&self, state: &Call) -> Checked {
        let conditions = CONDITIONS.iter();
        let conditions = conditions.filter_map(|name| state.keywords.get(*name)).flat_map(items);
        for condition in conditions {
            if condition.kind() == ValueKind::Map {
                let mut call = Call::default();
                call.add_keywords(&condition);
                let function = call.take(0, "fun").unwrap_or_default();
                self.check_inner_call(&function, call.clone())?;

                // The check above also takes arguments from keywords such as `arg` and `kwargs`,
                // which a condition ignores, and which could mask a dangerous value. So check again
                // with the positional arguments that the function really gets.
                call.function = python_str(&function);
                call.positional =
                    call.keywords.shift_remove("args").iter().flat_map(items).collect();
                self.check_call(&call)?;
            } else {
                self.check_argument(Role::Command, &condition)?;
            }
        }

        let mut slots = Vec::new();
        for value in state.keywords.values() {
            visit_scalars(value, &mut |scalar| slots.extend(self.marked_text(scalar)));
        }
        slots.iter().filter(|text| text.text.starts_with(SLOT)).try_for_each(check_slot)?;

        // In a low chunk, `fun` is the state's own function.
        let mut call = state.clone();
        call.keywords.shift_remove("fun");
        self.check_call(&call)
    }

    fn check_call(&self, call: &Call) -> Checked {
        let mut all = call.positional.iter().chain(call.keywords.values());
        if all.all(|value| self.source_in(value).is_none()) {
            return Ok(());
        }

        // Salt reads a positional map with this key as keyword arguments.
        for (key, _) in call.positional.iter().flat_map(pairs) {
            if key.as_str() == Some(KEYWORDS_MARK) {
                self.forbid(&key, Harm::Keyword)?;
            }
        }

        self.check_declared_calls(call)?;
        if opens_job(&call.function) {
            self.check_job_runner(call)?;
        }
        if let Some(wrapper) = call.wrapper() {
            self.check_wrapped_call(&wrapper, call.clone())?;

            // Forwarded arguments have the roles that the inner function gives them.
            if wrapper.forwarded != Forwarded::Nothing {
                return Ok(());
            }
        }

        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let mut arguments: Vec<(&str, &Value)> = Vec::new();
        for (position, value) in call.positional.iter().enumerate() {
            let name = match catalog::by_position(parameters, position) {
                Some(parameter) if parameter.is_single() => parameter.name,
                _ if position == 0 && call.function.starts_with("cmd.") => "cmd",
                _ if position == 0 && call.function.ends_with("high") => "data",
                _ => "",
            };

            // Marks travel only in a pillar that is passed by name.
            if call.function.starts_with("state.")
                && name != "data"
                && value.kind() == ValueKind::Map
            {
                self.forbid(value, Harm::PillarAsText)?;
            }
            arguments.push((name, value));
        }
        arguments.extend(call.keywords.iter().map(|(name, value)| (name.as_str(), value)));

        // A dry run executes the `test_name` in `stateful` in place of `name`.
        let mut test_names = Vec::new();
        let stateful = call.keywords.get("stateful").filter(|_| call.function.starts_with("cmd."));
        for option in stateful.into_iter().flat_map(items) {
            if option.kind() != ValueKind::Map {
                self.require(&option, is_plain, Harm::Code)?;
            }
            test_names.extend(get(&option, "test_name"));
        }
        arguments.extend(test_names.iter().map(|test_name| ("name", test_name)));

        let engine = arguments.iter().find(|(name, value)| *name == "template" && value.is_true());
        let is_script_function =
            call.function.starts_with("cmd.script") && !call.keywords.contains_key("__id__");
        let runs_its_input = || {
            arguments.iter().any(|(name, value)| {
                let line = || Vec::from_iter(items(value).iter().map(python_str)).join(" ");
                Role::of(call, name) == Role::Command && shell::line_runs_its_input(&line())
            })
        };
        for (name, value) in &arguments {
            let role = Role::of(call, name);
            self.check_argument(role, value)?;
            if role == Role::Command && call.function.starts_with("cron.") {
                self.require(value, |text| !text.contains(['%', '\n']), Harm::Command)?;
            }

            if *name == "contents" {
                self.check_script(&self.joined_lines(value))?;
            }
            if *name == "stdin" && runs_its_input() {
                self.check_argument(Role::Command, value)?;
            }

            // The further keywords of a script are variables of its template, and carry no marks.
            let is_further =
                !VARIABLES.contains(name) && parameters.iter().all(|known| known.name != *name);
            if is_script_function && is_further {
                self.require(value, is_plain, Harm::Code)?;
            }

            // With `template`, a function renders its own arguments.
            let is_jinja = engine.is_some_and(|(_, engine)| engine.as_str() == Some("jinja"));
            if let Some((_, engine)) = engine.filter(|_| call.may_render(name, is_jinja)) {
                self.forbid(engine, Harm::Program)?;
                self.check_argument(if is_jinja { Role::Template } else { Role::Code }, value)?;
            }
        }
        Ok(())
    }

    /// Checks the calls that the data in the arguments of `call` declares.
    fn check_declared_calls(&self, call: &Call) -> Checked {
        let of_kind = |kind| DeclaringParameter::all_of(kind, &call.function);
        for parameter in FunctionKind::ALL.into_iter().flat_map(of_kind) {
            for data in call.arguments_for(parameter.slot) {
                match parameter.format {
                    DataFormat::HighData => self.check_states(data)?,
                    DataFormat::LowChunk => self.check_low_chunk(data)?,
                    DataFormat::MineFunctions => self.check_mine_functions(data)?,
                    DataFormat::Runners => self.check_runners(data)?,
                    // Only a state has conditions, and `check_state` has checked them.
                    DataFormat::Conditions => {}
                }
            }
        }
        Ok(())
    }

    /// Checks the call to which `call` passes its arguments, in the way that `wrapper` describes.
    fn check_wrapped_call(&self, wrapper: &Wrapper, mut call: Call) -> Checked {
        // Each key with a dot is a function in the newer style of `module.run`.
        let listed: Vec<_> = call.keywords.iter().filter(|(name, _)| name.contains('.')).collect();
        if wrapper.is_module_run && !listed.is_empty() {
            for (function, arguments) in listed {
                self.check_call(&self.call_from_list(function, arguments))?;
            }
            return Ok(());
        }

        let given = |slot: Option<Slot>| -> Vec<Value> {
            slot.into_iter().flat_map(|slot| call.arguments_for(slot)).flat_map(items).collect()
        };
        let list = given(wrapper.list);
        let maps = given(wrapper.map);
        if call.function == "saltutil.wheel" {
            call.positional.iter().try_for_each(|item| self.check_salt_word(item))?;
        }
        if call.function.starts_with("publish.") || call.function == "saltutil.runner" {
            list.iter().try_for_each(|item| self.check_salt_word(item))?;
        }

        // Only a schedule has no position for its function, and its own name comes first.
        let position = wrapper.function.position.unwrap_or(1);
        let named = call.take(position, wrapper.function.name);
        let overriding =
            wrapper.overriding_keyword.and_then(|name| call.keywords.shift_remove(name));
        let function = overriding.filter(Value::is_true).or(named).unwrap_or_default();
        if wrapper.kind == FunctionKind::State {
            return self.check_single_state(function, call);
        }

        // The last check below accepts arguments in every form, so a keyword that this function
        // ignores could mask a dangerous value. First check the call with only the arguments that
        // the function really passes on.
        if wrapper.is_module_run {
            let ignored = ["arg", "kwarg", "job_args", "job_kwargs"];
            let mut real = call.clone();

            // A function such as `publish.publish` has a parameter `arg` of its own.
            if catalog::find(&python_str(&function)).is_some_and(|entry| entry.has_parameter("arg"))
                && let Some(arg) = real.keywords.shift_remove("arg")
            {
                real.keywords.entry("m_arg".into()).or_insert(arg);
            }
            real.keywords.retain(|name, _| !ignored.contains(&name.as_str()));
            self.check_inner_call(&function, real)?;
        } else if wrapper.list.is_some() {
            let keywords = [("args".into(), list_of(list)), ("kwargs".into(), list_of(maps))];
            self.check_inner_call(
                &function,
                Call { keywords: keywords.into(), ..Call::default() },
            )?;
        }

        // For example, the name of a schedule is no argument of its function.
        if wrapper.forwarded == Forwarded::Nothing {
            call.keywords.shift_remove("name");
        }
        self.check_inner_call(&function, call)
    }

    /// Checks the state of `function` with the remaining arguments of `call`, as `state.single`
    /// runs it.
    fn check_single_state(&self, function: Value, mut call: Call) -> Checked {
        self.forbid(&function, Harm::Function)?;
        let name = call.take(0, "name").unwrap_or_default();
        call.keywords.insert("name".into(), name);

        let state = map_of([(function, list_of([map_of(call.keywords)]))]);
        self.check_states(&map_of([("", state)]))
    }

    /// Checks the compiled state that `state.low` runs.
    fn check_low_chunk(&self, chunk: &Value) -> Checked {
        if chunk.kind() != ValueKind::Map {
            return self.forbid(chunk, Harm::Function);
        }

        let parts = ["state", "fun"].map(|key| get(chunk, key).unwrap_or_default());
        parts.iter().try_for_each(|part| self.forbid(part, Harm::Function))?;
        let function = parts.each_ref().map(python_str).join(".");
        let state = map_of([(function, list_of([chunk.clone()]))]);
        self.check_states(&map_of([("", state)]))
    }

    /// Checks the calls in the argument `runners` of `salt.parallel_runners`.
    fn check_runners(&self, runners: &Value) -> Checked {
        if !is_collection(runners) {
            return self.forbid(runners, Harm::Function);
        }

        for (id, options) in pairs(runners) {
            let mut inner = Call::default();
            inner.add_keywords(&options);
            let function = inner.take(0, "name").unwrap_or(id);
            self.check_inner_call(&function, inner)?;
        }
        Ok(())
    }

    /// Checks an `item` that will be parsed like a word on Salt's command line, which loses the
    /// marks on its foreign text. The other checks see only the unparsed text, so parsing must
    /// leave it unchanged, or turn it into a number or a boolean.
    fn check_salt_word(&self, item: &Value) -> Checked {
        let Some(marked) = self.marked_text(item) else { return Ok(()) };
        let whole: &str = &marked.text;

        let keyword = SALT_WORDS.keyword(whole);
        if let Some((name, _)) = keyword
            && marked.parts.iter().any(|part| part.range.start <= name.len())
        {
            return self.forbid(item, Harm::Keyword);
        }

        // An `arg` that is not a list is read as a whole before it is split.
        let keeps_its_meaning = |word: &str| {
            read_word(word).is_ok_and(|read| read == word || read.is_number() || read.is_boolean())
        };
        if keeps_its_meaning(whole) && keyword.is_none_or(|(_, text)| keeps_its_meaning(text)) {
            return Ok(());
        }
        self.forbid(item, Harm::Reread)
    }

    /// Checks the calls in a value of `mine_functions`, which is a map or a list of names.
    fn check_mine_functions(&self, functions: &Value) -> Checked {
        if functions.kind() != ValueKind::Map {
            return self.forbid(functions, Harm::Function);
        }

        for (name, arguments) in pairs(functions) {
            let mut call = self.call_from_list("mine.send", &arguments);
            call.positional.insert(0, name);
            self.check_call(&call)?;
        }
        Ok(())
    }

    /// Checks what is particular to a runner that opens a job.
    fn check_job_runner(&self, call: &Call) -> Checked {
        // The leader reads `name=value` among the arguments as a keyword, without its marks.
        for item in call.positional.iter().chain(call.keywords.get("arg")).flat_map(items) {
            if item.as_str().is_some_and(|word| WordRule::Saltern.keyword(word).is_some()) {
                self.forbid(&item, Harm::Keyword)?;
            }
        }
        Ok(())
    }

    /// Checks the call of `function` with the remaining arguments of the `outer` call, in any of
    /// the forms in which Salt's functions pass them on.
    fn check_inner_call(&self, function: &Value, mut outer: Call) -> Checked {
        self.forbid(function, Harm::Function)?;

        let mut call = Call { function: python_str(function), ..Call::default() };
        call.positional = match outer.positional.as_slice() {
            [list, ..] if list.kind() == ValueKind::Seq => items(list),
            _ => outer.positional,
        };
        for name in ["arg", "args", "job_args"] {
            call.positional.extend(outer.keywords.shift_remove(name).iter().flat_map(items));
        }

        // The callee would parse foreign text that is written as `name=value` without its marks.
        for (name, value) in self.take_written_keywords(&mut call).unwrap_or_default() {
            if is_collection(&value) {
                self.forbid(&value, Harm::Keyword)?;
            }
            call.keywords.insert(name, value);
        }
        for (name, value) in outer.keywords {
            if KEYWORD_MAPS.contains(&name.as_str()) {
                call.add_keywords(&value);
            } else {
                call.keywords.insert(name.strip_prefix("m_").unwrap_or(&name).into(), value);
            }
        }

        let is_own_mark = |(key, _): &(Value, Value)| {
            key.as_str() == Some(KEYWORDS_MARK) && self.source_in(key).is_none()
        };
        for marked in
            call.positional.clone().iter().filter(|item| pairs(item).iter().any(is_own_mark))
        {
            call.positional.retain(|item| item != marked);
            call.add_keywords(marked);
        }
        self.check_call(&call)
    }

    /// Returns the call of `function` with `arguments`, a list in which each map holds keywords.
    fn call_from_list(&self, function: &str, arguments: &Value) -> Call {
        let mut call = Call { function: function.into(), ..Call::default() };
        call.add_keywords(arguments);
        call.positional = items(arguments);
        call.positional.retain(|item| item.kind() != ValueKind::Map);
        call
    }

    /// Checks the state declarations in `high`, which another host will compile.
    fn check_states(&self, high: &Value) -> Checked {
        if high.kind() != ValueKind::Map {
            return self.forbid(high, Harm::Function);
        }

        for (id, body) in pairs(high) {
            self.check_declaration(&body)?;
            if id.as_str() == Some("extend") {
                self.check_states(&body)?;
                continue;
            }

            for (key, arguments) in pairs(&body) {
                let mut state = self.call_from_list(&python_str(&key), &arguments);
                for function in std::mem::take(&mut state.positional) {
                    state.function += &format!(".{function}");
                }

                let names = state.keywords.shift_remove("names");
                let name = state.keywords.get("name").unwrap_or(&id).clone();
                for name in items(&names.unwrap_or(name)) {
                    // An entry of `names` may be a map that has further arguments for its state.
                    for (own_name, further) in pairs(&name) {
                        let mut state = state.clone();
                        state.keywords.insert("name".into(), own_name);
                        state.add_keywords(&further);
                        self.check_state(&state)?;
                    }
                    state.keywords.insert("name".into(), name);
                    self.check_state(&state)?;
                }
            }
        }
        Ok(())
    }

    fn check_argument(&self, role: Role, value: &Value) -> Checked {
        if role == Role::Data || self.source_in(value).is_none() {
            return Ok(());
        }

        let texts: Vec<MarkedText> = items(value).iter().map(|item| self.text_of(item)).collect();
        let mut words: Vec<Word<'_>> = texts.iter().map(shell::chars_of).collect();
        match role {
            Role::Data => Ok(()),
            Role::Command if is_collection(value) => shell::check_words(&words),
            Role::Command => shell::check_line(&words.concat()),
            Role::Arguments if is_collection(value) => {
                words.insert(0, shell::own_chars("program"));
                shell::check_words(&words)
            }
            Role::Arguments => {
                words.insert(0, shell::own_chars("program "));
                shell::check_line(&words.concat())
            }
            Role::Program => words.iter().try_for_each(|word| shell::check_program(word)),
            Role::Function => self.forbid(value, Harm::Function),
            Role::Code => self.require(value, is_plain, Harm::Code),
            Role::Template => texts.iter().try_for_each(check_template),
            Role::Environment => self.check_environment(value),
            Role::Pillar if is_collection(value) => Ok(()),
            Role::Pillar => self.forbid(value, Harm::PillarAsText),
        }
    }

    fn check_environment(&self, variables: &Value) -> Checked {
        for item in items(variables) {
            // Salt parses a string as YAML.
            if item.kind() != ValueKind::Map {
                self.require(&item, is_plain, Harm::Program)?;
            }
            for (name, value) in pairs(&item) {
                self.forbid(&name, Harm::Program)?;
                if shell::selects_code(&python_str(&name)) {
                    self.forbid(&value, Harm::Program)?;
                }
            }
        }
        Ok(())
    }

    /// Fails with `harm` if `value` has a foreign text for which `accepts` returns false.
    fn require(&self, value: &Value, accepts: fn(&str) -> bool, harm: Harm) -> Checked {
        let Some(marked) = self.marked_text(value) else {
            return children(value).iter().try_for_each(|child| self.require(child, accepts, harm));
        };
        let mut texts = marked.foreign_texts();
        texts.find(|(_, text)| !accepts(text)).map_or(Ok(()), |(part, _)| refuse(part, harm))
    }

    /// Returns the text of a file whose `contents` are a string or a list of lines.
    fn joined_lines(&self, contents: &Value) -> Value {
        let lines = items(contents).into_iter().map(|line| self.print(&line, python_str(&line)));
        self.restore(Vec::from_iter(lines).join("\n").into())
    }

    /// Returns `value` as a text with its marks, even if it is not a marked string.
    fn text_of(&self, value: &Value) -> MarkedText {
        self.marked_text(value).unwrap_or_else(|| {
            let text = python_str(value);
            let whole = |source| Part { range: 0..text.len(), source, data: None };
            let parts = self.source_in(value).map(whole).into_iter().collect();
            MarkedText { text: text.into(), parts }
        })
    }

    /// Puts the marks into each map among the arguments of `call` whose entries a later template
    /// gets.
    fn export_variables(&self, call: &mut Call) {
        for value in &mut call.positional {
            *value = self.with_exported_variables(None, value).unwrap_or_else(|| value.clone());
        }
        for (name, value) in &mut call.keywords {
            *value =
                self.with_exported_variables(Some(name), value).unwrap_or_else(|| value.clone());
        }
    }

    /// Returns a copy of `value` in which each map under a key of [`VARIABLES`] carries its marks.
    /// Returns `None` if there is no such map. `key` is the key of `value` itself.
    fn with_exported_variables(&self, key: Option<&str>, value: &Value) -> Option<Value> {
        if key.is_some_and(|key| VARIABLES.contains(&key)) && value.kind() == ValueKind::Map {
            return Some(self.export(value));
        }
        map_children(value, &mut |key, child| {
            self.with_exported_variables(key.and_then(Value::as_str), child)
        })
    }
}

/// Fails if a slot among the `arguments` of the state `function` returns a foreign value in a place
/// where a printed one could be refused.
///
/// A slot gets its value only when its state runs, and no guard sees that value. So the state is
/// checked now, with each of [`WORST_SLOT_RESULTS`] in place of the slot. `source_of` tells which
/// values are such slots.
fn check_foreign_slots(
    function: &str,
    arguments: &IndexMap<String, Value>,
    source_of: &dyn Fn(&Value) -> Option<Source>,
) -> Checked {
    if arguments.values().all(|value| first_slot_in(value, source_of).is_none()) {
        return Ok(());
    }

    let state = Call { function: function.into(), keywords: arguments.clone(), ..Call::default() };
    check_places_of_slots(&state, source_of)?;

    for result in WORST_SLOT_RESULTS {
        // A new guard knows no other marks, so whatever it refuses is a slot.
        let guard = Guard::default();
        let mut fill_slot = |value: &Value| {
            let source = source_of(value)?;
            guard.mark_scalar(&Value::from(result), || source, None)
        };
        let mut filled = state.clone();
        for value in filled.keywords.values_mut() {
            *value = replace(value, &mut fill_slot).unwrap_or_else(|| value.clone());
        }

        let blame_slot = |refusal: Refusal| Refusal { harm: Harm::Slot, ..refusal };
        if function.starts_with("salt.") {
            guard.move_written_keywords(&mut filled).map_err(blame_slot)?;
        }
        guard.check_state(&filled).map_err(blame_slot)?;
    }
    Ok(())
}

/// Fails if the result of a slot in `state` would reach other templates or a shell script without a
/// mark, or would choose a call's arguments. `source_of` tells which values are such slots.
fn check_places_of_slots(state: &Call, source_of: &dyn Fn(&Value) -> Option<Source>) -> Checked {
    let is_script = |lines: &Value| {
        children(lines).first().is_some_and(|line| shell::is_shebang(&python_str(line)))
    };
    let keyword_map = state.wrapper().and_then(|wrapper| wrapper.map);
    for (name, value) in &state.keywords {
        let source = match Role::of(state, name) {
            Role::Pillar => first_slot_in(value, source_of),
            _ if VARIABLES.contains(&name.as_str()) || is_script(value) => {
                first_slot_in(value, source_of)
            }
            _ if KEYWORD_MAPS.contains(&name.as_str()) => source_of(value),
            _ if keyword_map.is_some_and(|map| map.name == name) => source_of(value),
            _ => None,
        };
        if let Some(source) = source {
            return Err(Refusal { source, harm: Harm::Slot });
        }
    }
    Ok(())
}

/// Returns the first source that `source_of` finds for a scalar within `value`.
fn first_slot_in(value: &Value, source_of: &dyn Fn(&Value) -> Option<Source>) -> Option<Source> {
    let mut sources = Vec::new();
    visit_scalars(value, &mut |scalar| sources.extend(source_of(scalar)));
    sources.into_iter().next()
}

/// Returns the source of the result, if `value` is a slot whose function returns a foreign value.
fn source_of_slot(value: &Value) -> Option<Source> {
    let slot = value.as_str()?;
    let kind = SourceKind::of_function(&parse_slot(slot)?.call.function)?;
    Some(Source::new(kind, None, slot))
}

/// Fails unless each foreign text in `slot` is a plain word among the arguments of its function.
fn check_slot(slot: &MarkedText) -> Checked {
    for (part, text) in slot.foreign_texts() {
        let Some((function, arguments)) = slot.text[..part.range.start].split_once('(') else {
            return refuse(part, Harm::Function);
        };
        if !is_plain(text) {
            return refuse(part, Harm::Code);
        }
        if function.contains(":cmd.") && !arguments.contains(' ') {
            return refuse(part, Harm::Program);
        }
    }
    Ok(())
}

/// Fails if foreign text in the Jinja `template` opens a tag, or is inside one.
fn check_template(template: &MarkedText) -> Checked {
    let source = &*template.text;
    let last = |end: usize, signs: [&str; 3]| {
        signs.map(|sign| source[..end].rfind(sign)).into_iter().max()
    };
    for (part, text) in template.foreign_texts() {
        let start = part.range.start;
        let is_in_tag = last(start, ["{{", "{%", "{#"]) > last(start, ["}}", "%}", "#}"]);

        // A tag may begin one character before the text, or end one after it.
        let around = source.floor_char_boundary(start.saturating_sub(1))
            ..source.ceil_char_boundary(part.range.end + 1);
        let opens_tag = ["{{", "{%", "{#"].iter().any(|sign| source[around.clone()].contains(sign));

        // The first line can choose the renderer and its options.
        let is_header = source[..start].trim().is_empty() && text.trim_start().starts_with('#');
        if is_in_tag || opens_tag || is_header {
            return refuse(part, Harm::Code);
        }
    }
    Ok(())
}

fn refuse(part: &Part, harm: Harm) -> Checked {
    Err(Refusal { source: part.source.clone(), harm })
}
