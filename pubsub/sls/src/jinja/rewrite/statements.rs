//! Rewrites the statements of Jinja2 and those that Salt adds.
//!
//! The function for a statement is called once its keyword has been consumed, and leaves the last
//! `%}` to its caller. For `{% if a %}…{% endif %}`, it reads from `a` to `endif`.

use super::{
    ACYCLIC, AT_LINE, Access, IMPORTED, INHERITED, ITERABLE, LOAD, LOOP, MACRO, MISSING, MODULE,
    MUTABLE, Parser, RECURSIVE, REMEMBER, RESTORE, Result, TEMPLATE, TokenKind, UNPACK, renamed,
};
use crate::jinja::globals::ROOT_CONTEXT_VARIABLE;
use crate::jinja::imports::LOCATION_VARIABLES;
use crate::jinja::warning;
use std::collections::BTreeSet;

/// Returns a tag `{% … %}`, whose content is given as for `format!`.
macro_rules! tag {
    ($($content:tt)*) => {
        format!("{{% {} %}}", format_args!($($content)*))
    };
}

/// A block whose variables end with it.
pub(super) struct Scope<'a> {
    kind: ScopeKind,
    variables: Vec<&'a str>,
    /// The number of `break` and `continue` tags that leave this scope. For a loop, it counts only
    /// those that first leave another scope.
    jumps: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum ScopeKind {
    Loop,
    /// A macro or a `block`, which no jump can leave.
    Function,
    Filter,
    Autoescape,
    Plain,
}

/// The left side of an assignment.
#[derive(Default)]
struct Target<'a> {
    code: String,
    is_tuple: bool,
    variables: Vec<&'a str>,
    /// The namespaces whose attributes are set.
    namespaces: Vec<&'a str>,
}

/// The name of a macro's parameter, and the expression for its default.
type Parameter<'a> = (&'a str, Option<String>);

impl Target<'_> {
    /// Returns the filters through which the assigned value has to go.
    fn filters(&self) -> String {
        let mut code = format!("|{}", if self.is_tuple { UNPACK } else { MUTABLE });
        code.extend(self.namespaces.iter().map(|name| format!("|{ACYCLIC}({name})")));
        code
    }

    /// Returns the tag that assigns `value` to this target.
    fn assign(&self, value: &str) -> String {
        tag!("set {} = {value}{}", self.code, self.filters())
    }
}

impl<'a> Parser<'a> {
    /// Reads text and tags up to a keyword among `ends`, or to the end of the template if there are
    /// none.
    pub(super) fn body(&mut self, ends: &[&str]) -> Result {
        let mut code = String::new();
        let mut closing_tags = String::new();
        loop {
            let breaks = self.line_breaks();
            if !breaks.is_empty() {
                code += &format!("{{#{breaks}#}}");
            }

            let token = self.advance();
            match token.kind {
                TokenKind::Text => code += &self.text(token.text),
                TokenKind::End if ends.is_empty() => break,
                TokenKind::StatementStart if ends.contains(&self.peek(0).symbol()) => break,
                TokenKind::PrintStart => {
                    code.extend(self.line_marker().as_deref().map(evaluate));
                    code += &print(&self.tuple(Self::expression)?);
                    self.end_tag()?;
                }
                TokenKind::StatementStart => {
                    let jumps_before = self.scopes.last().map_or(0, |scope| scope.jumps);
                    code.extend(self.line_marker().as_deref().map(evaluate));
                    code += &self.nested(Self::statement)?;
                    self.end_tag()?;

                    // The statement has a `break` or `continue` that only sets `__sls_jump` (see
                    // `Self::jump`). In the loop's own scope, perform the jump now. In an inner
                    // scope, skip the rest of the scope.
                    match self.scopes.last().filter(|scope| scope.jumps > jumps_before) {
                        Some(scope) if scope.kind == ScopeKind::Loop => {
                            code += &only_if("'break' in __sls_jump", &tag!("break"));
                            code += &only_if("__sls_jump", &tag!("continue"));
                        }
                        Some(_) => {
                            code += &tag!("if not __sls_jump");
                            closing_tags += &tag!("endif");
                        }
                        None => {}
                    }
                }
                _ => return Err(self.unexpected("end of block")),
            }
        }
        Ok(code + &closing_tags)
    }

    /// Returns `text` in a form in which minijinja finds no tag.
    fn text(&mut self, text: &str) -> String {
        let text = text.replace('\n', &self.newline);
        self.line += text.matches('\n').count();
        if text.ends_with('{') || ["{{", "{%", "{#"].iter().any(|open| text.contains(open)) {
            return text.replace('{', "{% raw %}{{% endraw %}");
        }
        text
    }

    /// Returns a call of [`AT_LINE`] if the rest of this tag may cause a warning, so that the
    /// warning names the right line.
    fn line_marker(&self) -> Option<String> {
        let pairs = self.tokens[self.position..].windows(2);
        pairs
            .take_while(|pair| pair[0].kind != TokenKind::TagEnd)
            .any(|pair| warning::is_possible(pair[0].symbol(), pair[1].symbol() == "("))
            .then(|| format!("{AT_LINE}({})", self.line))
    }

    fn is_at_tag_end(&self) -> bool {
        self.peek(0).kind == TokenKind::TagEnd
    }

    fn end_tag(&mut self) -> Result<()> {
        if !self.is_at_tag_end() {
            return Err(self.unexpected("end of block"));
        }
        self.advance();
        Ok(())
    }

    /// Reads the end of this tag, and then a body and the keyword `end`.
    fn block(&mut self, end: &str) -> Result {
        self.end_tag()?;
        let body = self.body(&[end])?;
        self.advance();
        Ok(body)
    }

    /// Reads a [`Self::block`] in a new scope that begins with `variables`.
    fn scope(&mut self, kind: ScopeKind, variables: Vec<&'a str>, end: &str) -> Result {
        self.scopes.push(Scope { kind, variables, jumps: 0 });
        let body = self.block(end);
        self.scopes.pop();
        body
    }

    /// Records that the current scope defines `variables`, and returns the tags to put after their
    /// assignment. At the top level of a template with blocks, those copy each variable to
    /// `__sls_top_NAME`, where [`Self::named_block`] finds it. Otherwise there are none.
    fn declare(&mut self, variables: &[&'a str]) -> String {
        if let Some(scope) = self.scopes.last_mut() {
            scope.variables.extend(variables);
            return String::new();
        }

        self.exports.extend(variables);
        let kept = variables.iter().filter(|_| self.has_blocks);
        kept.map(|name| tag!("set __sls_top_{name} = {name}")).collect()
    }

    fn statement(&mut self) -> Result {
        match self.name()? {
            "if" => self.condition(),
            "for" => self.for_loop(),
            keyword @ ("break" | "continue") => self.jump(keyword),
            "set" => self.assignment(),
            "with" => self.with_block(),
            "do" => Ok(evaluate(&self.tuple(Self::expression)?)),
            "print" => self.print_statement(),
            "filter" => self.filter_block(),
            "autoescape" => self.autoescape(),
            "macro" => self.macro_definition(),
            "call" => self.call_block(),
            "block" => self.named_block(),
            "extends" => Ok(tag!("extends {TEMPLATE}({}, true)", self.expression()?)),
            "include" => self.include(),
            "from" => self.import_names(),
            "import" => self.import(None),
            keyword @ ("import_yaml" | "import_json" | "import_text") => {
                self.import(keyword.strip_prefix("import_"))
            }
            keyword @ ("load_yaml" | "load_json" | "load_text") => {
                self.load(keyword.trim_start_matches("load_"))
            }
            // Salt only logs how long the block takes. The label is evaluated, but not used.
            "profile" if self.skip("as") => {
                Ok(evaluate(&self.expression()?) + &self.block("endprofile")?)
            }
            "profile" => Err(self.error("invalid Jinja `profile` tag; write `profile as 'LABEL'`")),
            keyword => Err(self.error(format!("unknown statement {keyword}"))),
        }
    }

    fn condition(&mut self) -> Result {
        let mut code = tag!("if {}", self.tuple(Self::expression)?);
        loop {
            self.end_tag()?;
            code += &self.body(&["elif", "else", "endif"])?;
            match self.advance().text {
                "elif" => {
                    let marker = self.line_marker().map(|call| call + " or ").unwrap_or_default();
                    code += &tag!("elif {marker}{}", self.tuple(Self::expression)?);
                }
                "else" => return Ok(code + &tag!("else") + &self.block("endif")? + &tag!("endif")),
                _ => return Ok(code + &tag!("endif")),
            }
        }
    }

    /// Rewrites `for`. In outline, `for a in b if c` becomes:
    ///
    /// ```text
    /// {% for __sls_next in b|__iterable %}
    ///   {% set a = __sls_next %}{% if c %}…{% endif %}
    /// {% endfor %}
    /// ```
    ///
    /// If the body uses `loop`, that variable (renamed to `loop__`) does the iterating. minijinja's
    /// own loop is endless, and only yields the variable again and again:
    ///
    /// ```text
    /// {% macro __sls_test(__sls_next) %}
    ///   {% set a = __sls_next %}{% if c %}1{% endif %}
    /// {% endmacro %}
    /// {% for loop__ in b|__loop(__sls_test, none) %}
    ///   {% if not loop__.__advance() %}{% break %}{% endif %}
    ///   {% set a = loop__.__current %}…
    /// {% endfor %}
    /// ```
    ///
    /// A recursive loop puts this into a `call` block, which `loop()` runs again. The block's
    /// parameters `__sls_items` and `__sls_level` take the places of `b` and `none`.
    fn for_loop(&mut self) -> Result {
        let start = self.accesses.len();
        let target = self.target()?;
        self.expect("in")?;
        let iterable = self.tuple(Self::logic)?;
        let condition = if self.skip("if") { Some(self.tuple(Self::expression)?) } else { None };
        let is_recursive = self.skip("recursive");
        self.end_tag()?;

        let body_start = self.accesses.len();
        let mut body = self.loop_body(&target)?;
        let variable = renamed("loop");
        let needs_variable = self.accesses[body_start..].contains(&Access::Read(variable));

        // As in Jinja2, the `else` branch runs unless an iteration has reached the end of the body.
        let mut code = String::new();
        let mut otherwise = String::new();
        if self.advance().text == "else" {
            let passes = format!("__sls_passes{start}");
            code += &tag!("set {passes} = []|{MUTABLE}");
            body += &evaluate(&format!("{passes} or {passes}.append(1)"));
            let branch = self.scope(ScopeKind::Plain, Vec::new(), "endfor")?;
            otherwise = only_if(&format!("not {passes}"), &with("", &branch));
        }

        // minijinja would test the condition for all items before the first pass. If `loop` has to
        // look ahead, it gets the condition as a macro that prints something for each match.
        let (items, level) =
            if is_recursive { ("__sls_items", "__sls_level") } else { (&*iterable, "none") };
        if needs_variable {
            let mut inner = match &condition {
                Some(condition) => {
                    let test = target.assign("__sls_next") + &only_if(condition, "1");
                    tag!("macro __sls_test(__sls_next)") + &test + &tag!("endmacro")
                }
                None => tag!("set __sls_test = none"),
            };
            inner += &tag!("for {variable} in {items}|{LOOP}(__sls_test, {level})");
            inner += &only_if(&format!("not {variable}.__advance()"), &tag!("break"));
            inner += &target.assign(&format!("{variable}.__current"));
            code += &with("", &(inner + &body + &tag!("endfor")));
        } else {
            if let Some(condition) = &condition {
                body = only_if(condition, &body);
            }
            code += &tag!("for __sls_next in {items}|{ITERABLE}");
            code += &(target.assign("__sls_next") + &body + &tag!("endfor"));
        }
        code += &otherwise;

        if !is_recursive {
            return Ok(code);
        }
        let call = tag!("call(__sls_items, __sls_level) {RECURSIVE}({iterable})");
        Ok(with("", &(call + &self.closure(start) + &code + &tag!("endcall"))))
    }

    fn loop_body(&mut self, target: &Target<'a>) -> Result {
        let variables = [&target.variables[..], &[renamed("loop")]].concat();
        self.scopes.push(Scope { kind: ScopeKind::Loop, variables, jumps: 0 });
        let body = self.body(&["else", "endfor"])?;

        let has_jumps = self.scopes.pop().is_some_and(|scope| scope.jumps > 0);
        Ok(if has_jumps { tag!("set __sls_jump = []|{MUTABLE}") + &body } else { body })
    }

    /// Rewrites `break` or `continue`.
    ///
    /// minijinja's own `break` and `continue` do not close the scopes that they leave, such as a
    /// `with` inside the loop. In such a scope, the keyword is therefore only appended to the list
    /// `__sls_jump`. [`Self::body`] then skips the rest of each scope, and jumps in the loop's own.
    fn jump(&mut self, keyword: &str) -> Result {
        let can_be_left =
            |scope: &Scope| matches!(scope.kind, ScopeKind::Plain | ScopeKind::Autoescape);
        let target = self.scopes.iter().rposition(|scope| !can_be_left(scope));
        let Some(index) = target.filter(|index| self.scopes[*index].kind == ScopeKind::Loop) else {
            return Err(self.error(format!(
                "'{keyword}' must be placed inside a loop, and cannot leave a macro or a filter \
                 block"
            )));
        };
        if index + 1 == self.scopes.len() {
            return Ok(tag!("{keyword}"));
        }

        for scope in &mut self.scopes[index..] {
            scope.jumps += 1;
        }
        Ok(evaluate(&format!("__sls_jump.append('{keyword}')")))
    }

    fn target(&mut self) -> Result<Target<'a>> {
        let mut target = Target::default();
        loop {
            if self.skip("(") {
                let inner = self.nested(Self::target)?;
                self.expect(")")?;
                target.code += &inner.code;
                target.is_tuple |= inner.is_tuple;
                target.variables.extend(inner.variables);
                target.namespaces.extend(inner.namespaces);
            } else if self.peek(1).symbol() == "." {
                let namespace = self.variable()?;
                target.code.extend([namespace, self.advance().text, self.name()?]);
                target.namespaces.push(namespace);
                self.accesses.push(Access::Read(namespace));
            } else {
                let variable = self.assigned_variable()?;
                target.code += variable;
                target.variables.push(variable);
            }

            if !self.skip(",") {
                break;
            }
            target.code.push(',');
            target.is_tuple = true;
            if matches!(self.peek(0).symbol(), ")" | "in" | "=") {
                break;
            }
        }
        Ok(Target { code: format!("({})", target.code), ..target })
    }

    fn assigned_variable(&mut self) -> Result<&'a str> {
        let variable = self.variable()?;
        self.accesses.push(Access::Write(variable));
        Ok(variable)
    }

    fn assignment(&mut self) -> Result {
        let target = self.target()?;
        let code = if self.skip("=") {
            target.assign(&self.tuple(Self::expression)?)
        } else {
            let start =
                tag!("set {}|{RESTORE}{}{}", target.code, self.filters()?, target.filters());
            let body = self.scope(ScopeKind::Plain, Vec::new(), "endset")?;
            start + &with("", &body) + &tag!("endset")
        };
        Ok(code + &self.declare(&target.variables))
    }

    /// Rewrites `with a = x, b = y` to `with (a, b) = (x, y)`, because in Jinja2 `y` does not see
    /// the new `a`.
    fn with_block(&mut self) -> Result {
        let mut targets = String::new();
        let mut values = String::new();
        let mut variables = Vec::new();
        while !self.is_at_tag_end() {
            if !targets.is_empty() {
                self.expect(",")?;
            }
            let target = self.target()?;
            self.expect("=")?;
            targets += &format!("{},", target.code);
            values += &format!("({}){},", self.expression()?, target.filters());
            variables.extend(target.variables);
        }

        let body = self.scope(ScopeKind::Plain, variables, "endwith")?;
        Ok(with(&format!("({targets}) = ({values})"), &body))
    }

    fn print_statement(&mut self) -> Result {
        let mut code = print(&self.expression()?);
        while self.skip(",") {
            code += &print(&self.expression()?);
        }
        Ok(code)
    }

    fn filters(&mut self) -> Result {
        let mut code = String::new();
        while self.skip("|") {
            code += &self.filter()?;
        }
        Ok(code)
    }

    fn filter_block(&mut self) -> Result {
        let start = tag!("filter {RESTORE}{}{}", self.filter()?, self.filters()?);
        let body = self.scope(ScopeKind::Filter, Vec::new(), "endfilter")?;
        Ok(start + &with("", &body) + &tag!("endfilter"))
    }

    fn autoescape(&mut self) -> Result {
        let assignment = format!("__sls_escapes = not not ({})", self.expression()?);
        let body = self.scope(ScopeKind::Autoescape, Vec::new(), "endautoescape")?;
        Ok(with(&assignment, &(tag!("autoescape __sls_escapes") + &body + &tag!("endautoescape"))))
    }

    fn macro_definition(&mut self) -> Result {
        let name = self.assigned_variable()?;
        self.expect("(")?;
        let start = self.accesses.len();
        let parameters = self.separated(")", Self::parameter)?;
        let (signature, body) = self.macro_body(start, &parameters, "endmacro")?;

        let definition = tag!("macro {name}({signature})") + &body + &tag!("endmacro");
        Ok(definition + &tag!("set {name} = {name}|{MACRO}") + &self.declare(&[name]))
    }

    fn call_block(&mut self) -> Result {
        let start = self.accesses.len();
        let parameters =
            if self.skip("(") { self.separated(")", Self::parameter)? } else { Vec::new() };
        let call = self.expression()?;
        let (signature, body) = self.macro_body(start, &parameters, "endcall")?;

        // Without a scope of its own, the body would see variables of a loop's earlier passes.
        Ok(with("", &(tag!("call({signature}) {call}") + &body + &tag!("endcall"))))
    }

    fn parameter(&mut self) -> Result<Parameter<'a>> {
        let name = self.assigned_variable()?;
        Ok((name, if self.skip("=") { Some(self.expression()?) } else { None }))
    }

    /// Reads the body of a macro up to the keyword `end`. Returns the source text of its parameter
    /// list and of its body. `start` is the index in `self.accesses` at which the macro begins.
    fn macro_body(
        &mut self,
        start: usize,
        parameters: &[Parameter<'a>],
        end: &str,
    ) -> Result<(String, String)> {
        if !parameters.is_sorted_by_key(|(_, default)| default.is_some()) {
            return Err(self.error("a macro's parameters with defaults must come last"));
        }
        let mut names: Vec<&str> = parameters.iter().map(|(name, _)| *name).collect();
        let body_start = self.accesses.len();
        let body = self.scope(ScopeKind::Function, names.clone(), end)?;

        // The macro has a special variable if its body reads it before setting it.
        names.push(MISSING);
        for name in ["varargs", "kwargs", renamed("caller")] {
            let accesses = self.accesses[body_start..].iter();
            let mut unset = accesses.take_while(|access| **access != Access::Write(name));
            if !names.contains(&name) && unset.any(|access| *access == Access::Read(name)) {
                names.push(name);
            }
        }

        // Assign the defaults in the body. In Jinja2, a default may use earlier parameters, and
        // applies only if the argument is left out, not if its value is undefined.
        let mut code = self.closure(start);
        for (index, (name, default)) in parameters.iter().enumerate() {
            if let Some(default) = default {
                code += &only_if(&format!("{MISSING}[{index}]"), &tag!("set {name} = {default}"));
            }
        }

        // A macro escapes HTML if `autoescape` is on where it is defined, not where it is called.
        let may_escape = self.scopes.iter().any(|scope| scope.kind == ScopeKind::Autoescape);
        code += &tag!("autoescape {may_escape} and __sls_escapes");
        Ok((names.join(","), code + &body + &tag!("endautoescape")))
    }

    /// Returns dead code that reads each variable which a macro may need. The macro's accesses
    /// begin at the index `start`.
    ///
    /// minijinja gives a macro only the outer variables that it finds in its body, and overlooks
    /// some, as in `set a = a + 1`.
    fn closure(&mut self, start: usize) -> String {
        let mut variables = self.variables_since(start);

        // A template that gets the macro's context may read what the macro never mentions.
        if self.accesses[start..].contains(&Access::All) {
            variables = self.variables_since(0);
            variables.extend(LOCATION_VARIABLES);
            variables.insert(INHERITED);
            self.macro_shares_context = true;
        }

        let variables = Vec::from_iter(variables).join(",");
        only_if("false", &print(&format!("[__sls_escapes,{variables}]")))
    }

    /// Rewrites `block`, which sees only the variables of the top level unless it is `scoped`.
    fn named_block(&mut self) -> Result {
        let name = self.name()?;
        let mut hidden: BTreeSet<&str> = BTreeSet::new();
        if self.skip("scoped") {
            self.accesses.push(Access::Read(renamed("loop")));
        } else {
            hidden.extend(self.scopes.iter().flat_map(|scope| &scope.variables));
        }
        let resets = Vec::from_iter(hidden.into_iter().map(|name| {
            format!("{name} = __sls_top_{name}|default({ROOT_CONTEXT_VARIABLE}.{name})")
        }));

        let start = tag!("block {name} {}", if self.skip("required") { "required" } else { "" });
        let body = self.scope(ScopeKind::Function, Vec::new(), "endblock")?;
        self.skip(name);
        Ok(with(&resets.join(","), &(start + &body + &tag!("endblock"))))
    }

    fn is_at_context(&self) -> bool {
        (self.is_at("with") || self.is_at("without")) && self.peek(1).symbol() == "context"
    }

    /// Reads `with context` or `without context`, and returns whether the other template gets the
    /// context. Returns `default` if there is neither.
    fn context(&mut self, default: bool) -> bool {
        let mut has_context = default;
        if self.is_at_context() {
            has_context = self.is_at("with");
            self.position += 2;
        }
        self.accesses.extend(has_context.then_some(Access::All));
        has_context
    }

    fn include(&mut self) -> Result {
        let name = self.expression()?;
        let mut option = "";
        if self.skip("ignore") {
            self.expect("missing")?;
            option = "ignore missing";
        }

        // The scope keeps the variables that the included file sets out of this template.
        if self.context(true) {
            return Ok(with("", &tag!("include {TEMPLATE}({name}, true) {option}")));
        }

        // The macro hides this template's variables from the file and from all that it includes.
        let body = tag!("include __sls_name {option}");
        let definition = tag!("macro __sls_include(__sls_name)") + &body + &tag!("endmacro");
        let call = print(&format!("__sls_include(__sls_name)|{RESTORE}"));
        let output = tag!("autoescape false") + &call + &tag!("endautoescape");
        Ok(with(&format!("__sls_name = {TEMPLATE}({name}, false)"), &(definition + &output)))
    }

    /// Rewrites `import`, or Salt's tag that parses the imported template's output as `format`.
    fn import(&mut self, format: Option<&str>) -> Result {
        let name = self.expression()?;
        self.expect("as")?;
        let variable = self.assigned_variable()?;
        let code = self.load_module(&name);

        let Some(format) = format else { return Ok(code + &tag!("set {variable} = {MODULE}")) };
        let parse = tag!("set {variable} = {LOAD}('{format}', {MODULE} ~ '')");
        Ok(code + &parse + &self.declare(&[variable]))
    }

    fn import_names(&mut self) -> Result {
        let name = self.expression()?;
        self.expect("import")?;

        let mut assignments = String::new();
        while !self.is_at_context() {
            let export = self.variable()?;
            if export.starts_with('_') {
                return Err(self.error("a name that begins with an underscore cannot be imported"));
            }
            let variable = if self.skip("as") { self.variable()? } else { export };
            self.accesses.push(Access::Write(variable));
            assignments += &tag!("set {variable} = {MODULE}.{export}");
            if !self.skip(",") {
                break;
            }
        }
        Ok(self.load_module(&name) + &assignments)
    }

    /// Reads the end of an import of the template `name`, and returns tags that set [`MODULE`].
    ///
    /// `__sls_key` identifies the import, and `__sls_name` is the loader's name for the file. In
    /// outline, an import with context becomes:
    ///
    /// ```text
    /// {% set __sls_key = ('lib', true) %}
    /// {% set __sls_name = __sls_template(*__sls_key) %}
    /// {% import __sls_name as __sls_module %}
    /// {% do __sls_remember(__sls_key, __sls_module) %}
    /// {% set __sls_module = __sls_imported(__sls_key) %}
    /// ```
    ///
    /// Without context, the third and fourth tag are in a macro, and run only for a new key.
    fn load_module(&mut self, name: &str) -> String {
        let has_context = self.context(false);
        let mut import = tag!("import __sls_name as {MODULE}");
        import += &evaluate(&format!("{REMEMBER}(__sls_key, {MODULE})"));

        // Without context, a template runs only once for each spelling of its name. The macro hides
        // this template's variables from it and from all that it imports.
        if !has_context {
            let definition = tag!("macro __sls_import(__sls_name)") + &import + &tag!("endmacro");
            let run = with("", &(definition + &evaluate("__sls_import(__sls_name)")));
            import = only_if(&format!("{IMPORTED}(__sls_key) is none"), &run);
        }
        tag!("set __sls_key = ({name}, {has_context})")
            + &tag!("set __sls_name = {TEMPLATE}(*__sls_key)")
            + &import
            + &tag!("set {MODULE} = {IMPORTED}(__sls_key)")
    }

    /// Rewrites Salt's block that parses its content as `format`.
    fn load(&mut self, format: &str) -> Result {
        self.expect("as")?;
        let target = self.target()?;
        let body = self.scope(ScopeKind::Plain, Vec::new(), "endload")?;

        let capture = tag!("set __sls_text") + &with("", &body) + &tag!("endset");
        let parse = target.assign(&format!("{LOAD}('{format}', __sls_text)"));
        Ok(capture + &parse + &self.declare(&target.variables))
    }
}

fn print(expression: &str) -> String {
    format!("{{{{ {expression} }}}}")
}

/// Returns a tag that evaluates `expression` for its effects. minijinja's `do` accepts only calls.
fn evaluate(expression: &str) -> String {
    tag!("set __sls_done = {expression}")
}

fn only_if(condition: &str, body: &str) -> String {
    tag!("if {condition}") + body + &tag!("endif")
}

/// Returns `body` in a new scope, which begins with `assignments`.
fn with(assignments: &str, body: &str) -> String {
    tag!("with {assignments}") + body + &tag!("endwith")
}
