//! Rewrites expressions. The functions are ordered from the weakest operator to the strongest.
//!
//! Each function consumes the tokens of one construct, and returns its source text for minijinja.
//! [`Parser::sum`] and the functions after it return text to which the caller can append `|filter`
//! without adding parentheses.

use super::{
    ADD, Access, COMPARE, FILTER, ITEM, KEYWORDS, MEMBER, MUTABLE, OPERAND, PERCENT, Parser,
    RESTORE, Result, SECRET, SLICE, TEXT_OPERAND, TokenKind, UNPACK, literals,
};
use crate::data::python::json_string;
use crate::jinja::members;

impl Parser<'_> {
    /// Reads `a` or `a, b`, where `item` reads each element. Returns the result in parentheses.
    pub(super) fn tuple(&mut self, item: fn(&mut Self) -> Result) -> Result {
        let mut code = item(self)?;
        while self.skip(",") {
            code.push(',');
            if self.peek(0).kind == TokenKind::TagEnd || self.is_at(")") {
                break;
            }
            code += &item(self)?;
        }
        Ok(format!("({code})"))
    }

    pub(super) fn expression(&mut self) -> Result {
        let mut code = self.logic()?;
        while self.skip("if") {
            code += &format!(" if {}", self.logic()?);
            if self.skip("else") {
                code += &format!(" else {}", self.logic()?);
            }
        }
        Ok(code)
    }

    /// Reads an expression without `if`. The precedence of `or`, `and` and `not` is left to
    /// minijinja.
    pub(super) fn logic(&mut self) -> Result {
        let mut code = String::new();
        loop {
            while self.skip("not") {
                code += "not ";
            }
            code += &self.comparison()?;

            if !self.is_at("and") && !self.is_at("or") {
                return Ok(code);
            }
            code += &format!(" {} ", self.advance().text);
        }
    }

    fn comparison(&mut self) -> Result {
        let first = self.sum()?;
        let mut chain = String::new();
        loop {
            let operator = match self.peek(0).symbol() {
                operator @ ("==" | "!=" | "<" | "<=" | ">" | ">=" | "in") => operator,
                "not" if self.peek(1).symbol() == "in" => "not in",
                _ if chain.is_empty() => return Ok(first),
                _ => return Ok(format!("{first}|{COMPARE}({chain})")),
            };
            self.position += operator.split(' ').count();
            chain += &format!("'{operator}',{},", self.sum()?);
        }
    }

    fn sum(&mut self) -> Result {
        let mut code = self.concatenation()?;
        loop {
            if self.skip("+") {
                code += &format!("|{ADD}({})", self.concatenation()?);
            } else if self.skip("-") {
                code = format!("({code} - {})", self.concatenation()?);
            } else {
                return Ok(code);
            }
        }
    }

    fn concatenation(&mut self) -> Result {
        let mut code = self.product()?;
        if !self.is_at("~") {
            return Ok(code);
        }

        while self.skip("~") {
            code += &format!("|{TEXT_OPERAND} ~ {}", self.product()?);
        }
        Ok(format!("({code}|{TEXT_OPERAND})|{RESTORE}"))
    }

    fn product(&mut self) -> Result {
        let mut code = self.power()?;
        while let operator @ ("*" | "/" | "//" | "%") = self.peek(0).symbol() {
            self.advance();
            let right = self.power()?;
            code = match operator {
                "*" => format!("({code}|{OPERAND} * {right}|{OPERAND})|{RESTORE}|{MUTABLE}"),
                "%" => format!("{code}|{FILTER}('{PERCENT}',{right})"),
                _ => format!("({code} {operator} {right})"),
            };
        }
        Ok(code)
    }

    fn power(&mut self) -> Result {
        let mut code = self.nested(Self::filtered)?;
        while self.skip("**") {
            code = format!("({code} ** {})", self.nested(Self::filtered)?);
        }
        Ok(code)
    }

    /// Reads an operand with its filters and tests.
    fn filtered(&mut self) -> Result {
        let mut code = self.signed()?;
        loop {
            if self.skip("|") {
                code += &self.filter()?;
            } else if self.skip("is") {
                code += &self.test()?;
            } else if self.is_at("(") {
                code = format!("({code})({})", self.arguments()?);
            } else {
                return Ok(code);
            }
        }
    }

    /// Reads a filter after its `|`, such as `join(',')`. The result begins with `|`.
    pub(super) fn filter(&mut self) -> Result {
        let breaks = self.line_breaks();
        let name = self.dotted_name()?;
        Ok(format!("|{breaks}{FILTER}('{name}',{})", self.arguments()?))
    }

    /// Reads a test after its `is`. A single argument needs no parentheses, as in `divisibleby 3`.
    fn test(&mut self) -> Result {
        let negation = if self.skip("not") { "not " } else { "" };
        let name = self.dotted_name()?;

        let next = self.peek(0);
        let is_operand =
            matches!(next.kind, TokenKind::Name | TokenKind::String | TokenKind::Number);
        let arguments = match next.symbol() {
            "else" | "or" | "and" => String::new(),
            symbol if is_operand || symbol == "[" || symbol == "{" => self.operand()?,
            _ => self.arguments()?,
        };
        Ok(format!(" is {negation}{name}({arguments})"))
    }

    fn dotted_name(&mut self) -> Result {
        let mut name = self.name()?.to_owned();
        while self.skip(".") {
            name.extend([".", self.name()?]);
        }
        Ok(name)
    }

    fn signed(&mut self) -> Result {
        if self.skip("-") {
            Ok(format!("(-{})", self.nested(Self::signed)?))
        } else if self.skip("+") {
            Ok(format!("({} - 0)", self.nested(Self::signed)?))
        } else {
            self.operand()
        }
    }

    /// Reads a name, a literal or a bracket, with its attributes, subscripts and calls.
    fn operand(&mut self) -> Result {
        let mut code = self.line_breaks() + &self.primary()?;
        loop {
            if self.is_at("(") {
                code += &format!("({})", self.arguments()?);
            } else if self.skip("[") {
                code = self.subscript(code)?;
            } else if !self.skip(".") {
                return Ok(code);
            } else if self.peek(0).kind == TokenKind::Number {
                code += &format!("[{}]", self.primary()?);
                code = self.with_item_hook(code);
            } else {
                let name = self.name()?;
                code = self.member(code, name, /* is_attribute */ true);
            }
        }
    }

    /// Returns the lookup `subject.name`, or `subject['name']` unless `is_attribute` is set.
    fn member(&self, mut subject: String, name: &str, is_attribute: bool) -> String {
        let is_called = self.is_at("(");
        if !is_called && members::needs_preparation(name) {
            subject = format!("({subject}|{MEMBER}('{name}',{is_attribute}))");
        }

        // `salt['a.b'](…)` becomes a method call, so that the error for an unknown function
        // includes its name.
        let is_word = |part: &str| {
            part.starts_with(|c: char| !c.is_ascii_digit())
                && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        if (is_attribute || is_called) && name.split('.').all(is_word) {
            subject + "." + name
        } else {
            subject + "[" + &json_string(name, /* ascii */ false) + "]"
        }
    }

    /// Reads a subscript or a slice of `subject`, from after its opening bracket.
    fn subscript(&mut self, subject: String) -> Result {
        if self.peek(0).kind == TokenKind::String && self.peek(1).symbol() == "]" {
            let key = self.string()?;
            self.advance();
            return Ok(self.member(subject, &key, /* is_attribute */ false));
        }

        let first = if self.is_at(":") { "none".into() } else { self.tuple(Self::expression)? };
        let mut bounds = vec![first];
        while bounds.len() < 3 && self.skip(":") {
            let is_omitted = self.is_at(":") || self.is_at("]");
            bounds.push(if is_omitted { "none".into() } else { self.expression()? });
        }
        self.expect("]")?;

        Ok(match &bounds[..] {
            [index] => self.with_item_hook(format!("{subject}[{index}]")),
            _ => format!("{subject}.{SLICE}({})", bounds.join(",")),
        })
    }

    /// Applies the filter [`ITEM`] to a `subscript` such as `a[0]`, which may have taken a
    /// character from a foreign string.
    ///
    /// The filter is left out if a further lookup or call follows, because a method marks its own
    /// subject. The exception is `join`, as in `a[0].join(b)`, which does not.
    fn with_item_hook(&self, subscript: String) -> String {
        match self.peek(0).symbol() {
            "." | "[" if self.peek(1).text.trim_matches(['"', '\'']) == "join" => {
                format!("({subscript}|{ITEM})")
            }
            "." | "[" | "(" => subscript,
            _ => format!("{subscript}|{ITEM}"),
        }
    }

    /// Reads the arguments of a call, if a bracket follows. The result has no brackets.
    fn arguments(&mut self) -> Result {
        if !self.skip("(") {
            return Ok(String::new());
        }

        let arguments = self.separated(")", |parser| {
            if parser.skip("*") {
                return Ok(format!("*({})|{UNPACK}", parser.expression()?));
            }
            if parser.skip("**") {
                return Ok(format!("**({})|{KEYWORDS}", parser.expression()?));
            }

            let mut prefix = String::new();
            if parser.peek(1).symbol() == "=" {
                prefix.extend([parser.name()?, parser.advance().text]);
            }
            Ok(prefix + &parser.expression()?)
        });
        Ok(arguments?.join(","))
    }

    fn primary(&mut self) -> Result {
        let token = self.peek(0);
        if token.kind == TokenKind::Name {
            self.constant_or_variable()
        } else if token.kind == TokenKind::String {
            Ok(json_string(&self.string()?, /* ascii */ false))
        } else if token.kind == TokenKind::Number {
            literals::normalize_number(self.advance().text).ok_or_else(|| {
                self.error("an integer has a leading zero or more than 128 bits; put it in quotes")
            })
        } else if self.skip("(") {
            let code = if self.is_at(")") { "()".into() } else { self.tuple(Self::expression)? };
            self.expect(")").map(|()| code)
        } else if self.skip("[") {
            Ok(format!("([{}]|{MUTABLE})", self.separated("]", Self::expression)?.join(",")))
        } else if self.skip("{") {
            let entries = self.separated("}", |parser| {
                let key = parser.expression()?;
                parser.expect(":")?;
                Ok(key + ":" + &parser.expression()?)
            });
            Ok(format!("({{{}}}|{MUTABLE})", entries?.join(",")))
        } else {
            Err(self.unexpected("an expression"))
        }
    }

    fn constant_or_variable(&mut self) -> Result {
        let name = self.variable()?;
        if !matches!(name, "true" | "True" | "false" | "False" | "none" | "None") {
            self.accesses.push(Access::Read(name));
        }

        match (name, self.peek(0).symbol()) {
            ("secret", "(") => Ok(format!("(secret if secret is callable else {SECRET})")),
            ("super", ".") if self.peek(1).symbol() == "super" => {
                Err(self.error("super.super() is not supported; move the shared text into a macro"))
            }
            _ => Ok(name.into()),
        }
    }

    /// Reads adjacent string literals, and returns the string that they stand for.
    fn string(&mut self) -> Result {
        let mut text = String::new();
        while self.peek(0).kind == TokenKind::String {
            let literal = self.peek(0).text.replace('\n', &self.newline);
            text += &literals::unescape(&literal).map_err(|message| self.error(message))?;
            self.advance();
        }
        Ok(text)
    }
}
