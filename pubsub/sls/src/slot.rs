//! Salt's slots. An argument of the form `__slot__:salt:module.function(a, b=c).path ~ text` is
//! replaced by the function's return value when the state runs.
//!
//! The state engine and the guard share this parser, so that they read a slot alike.

use saltern_wire::function::Invocation;

/// A parsed slot, which is a call of an execution function whose result becomes an argument of a
/// state.
pub(crate) struct Slot {
    pub call: Invocation,
    /// The dotted path of the part of the return value to use, or `None` for all of it.
    pub path: Option<String>,
    /// The text to append if the value is a string.
    pub suffix: String,
}

/// Parses a Salt slot: `__slot__:salt:module.function(a, b=c).path ~ text`. Returns `None` if
/// `text` is not a complete slot. As in Salt, all arguments of the call are strings.
pub(crate) fn parse(text: &str) -> Option<Slot> {
    let (function, rest) = text.strip_prefix("__slot__:salt:")?.split_once('(')?;
    let mut call = Invocation { function: function.trim().into(), ..Invocation::default() };
    let mut chars = rest.chars();

    // Read the arguments up to the closing bracket, which brings the depth below zero. A `,` or `=`
    // within quotes or nested brackets belongs to the argument.
    let mut keyword = None;
    let mut word = String::new();
    let mut depth = 0;
    while depth >= 0 {
        match chars.next()? {
            quote @ ('\'' | '"') => {
                word.extend(chars.by_ref().take_while(|character| *character != quote))
            }
            '=' if depth == 0 && keyword.is_none() => keyword = Some(std::mem::take(&mut word)),
            end @ (',' | ')') if depth == 0 => {
                match (keyword.take(), std::mem::take(&mut word)) {
                    (Some(keyword), word) => {
                        call.keywords.insert(keyword, word.into());
                    }
                    (None, word) if word.is_empty() => {}
                    (None, word) => call.arguments.push(word.into()),
                }
                depth -= i32::from(end == ')');
            }
            character if character.is_whitespace() => {}
            character => {
                depth +=
                    i32::from("([{".contains(character)) - i32::from(")]}".contains(character));
                word.push(character);
            }
        }
    }

    // An optional `.path` and an optional `~ suffix` follow the call.
    let (path, suffix) = chars.as_str().split_once('~').unwrap_or((chars.as_str(), ""));
    Some(Slot {
        call,
        path: path.trim().strip_prefix('.').map(str::to_owned),
        suffix: suffix.trim().trim_matches(['\'', '"']).into(),
    })
}
