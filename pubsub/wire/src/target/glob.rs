//! Globs with the meaning of Python's `fnmatch.fnmatchcase`, which is what Salt's operators have in
//! their fingers.
//!
//! `*` any text, `?` one character, `[seq]` one of, `[!seq]` none of; a `[` that is never closed
//! stands for itself, a backslash has no special meaning, and nothing is special about dots or
//! slashes.
//!
//! The stars divide a glob into segments. The first segment has to fit the start of the text, and
//! the last one its end. Each of the others is searched for from left to right, without going back.
//! That takes linear time, unless such a segment has a `?` or a set: then it may take the length of
//! the text times that of the segment.

use super::budget::{Budget, OverBudget};

/// Steps to begin a search for plain text, and the bytes that it passes in one step.
const SEARCH_STEPS: u64 = 8;
const SEARCH_BYTES_PER_STEP: u64 = 4;

/// A parsed glob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Glob {
    /// The segment before the first star.
    head: Segment,
    /// The segment after each star.
    starred: Vec<Segment>,
}

/// A part of a glob without a star.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Segment {
    Text(String),
    Tokens(Vec<Token>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    /// Any one character.
    One,
    /// This character.
    Char(char),
    /// One character inside (or, negated, outside) these inclusive ranges.
    Set { negated: bool, ranges: Vec<(char, char)> },
}

impl Glob {
    /// Parses `pattern`; every text is a glob.
    pub fn new(pattern: &str) -> Self {
        let chars: Vec<char> = pattern.chars().collect();
        let mut segments = Vec::new();
        let mut tokens = Vec::new();

        // Once a `[` has found no `]`, no later one searches again.
        let mut may_close = true;
        let mut at = 0;
        while let Some(&c) = chars.get(at) {
            at += 1;
            match c {
                '*' if tokens.is_empty() && !segments.is_empty() => {}
                '*' => segments.push(Segment::new(std::mem::take(&mut tokens))),
                '?' => tokens.push(Token::One),
                '[' if may_close => match set(&chars[at..]) {
                    Some((token, length)) => {
                        tokens.push(token);
                        at += length;
                    }
                    None => {
                        tokens.push(Token::Char('['));
                        may_close = false;
                    }
                },
                other => tokens.push(Token::Char(other)),
            }
        }

        segments.push(Segment::new(tokens));

        let head = segments.remove(0);
        segments.shrink_to_fit();
        Self { head, starred: segments }
    }

    /// Parses `pattern` and charges `budget` for the work and the memory.
    pub fn new_within(pattern: &str, budget: &mut Budget) -> Result<Self, OverBudget> {
        budget.spend(8 * pattern.len() as u64)?;
        let glob = Self::new(pattern);
        budget.keep(glob.segments().map(Segment::bytes).sum())?;
        Ok(glob)
    }

    /// Returns whether all of `text` fits, without a limit on the steps.
    ///
    /// Use it if the glob is trusted or [`Glob::steps_max`] was checked. Otherwise use
    /// [`Glob::matches_within`].
    pub fn matches(&self, text: &str) -> bool {
        self.matches_within(text, &mut Budget::new(u64::MAX, 0)) == Ok(true)
    }

    /// Returns whether all of `text` fits. Fails if that takes more steps than `budget` has left.
    pub fn matches_within(&self, text: &str, budget: &mut Budget) -> Result<bool, OverBudget> {
        let Some(rest) = self.head.strip_prefix(text, budget)? else { return Ok(false) };
        let Some((tail, middle)) = self.starred.split_last() else { return Ok(rest.is_empty()) };
        let Some(mut rest) = tail.strip_suffix(rest, budget)? else { return Ok(false) };

        for segment in middle {
            let Some(after) = segment.skip_past(rest, budget)? else { return Ok(false) };
            rest = after;
        }
        Ok(true)
    }

    /// Returns the most steps that matching any text of `len` bytes can take.
    pub fn steps_max(&self, len: usize) -> u64 {
        let len = len as u64;
        let searched = self.starred.split_last().map_or(&[][..], |(_, middle)| middle);

        // The searches never go back, so each position of the text is a starting point for only one
        // of them.
        let search_steps = |segment: &Segment| match segment {
            Segment::Text(_) => len / SEARCH_BYTES_PER_STEP,
            Segment::Tokens(_) => len * segment.steps(),
        };
        let searching = searched.iter().map(search_steps).max().unwrap_or(0)
            + SEARCH_STEPS * searched.len() as u64;
        searching + self.segments().map(Segment::steps).sum::<u64>()
    }

    /// Returns the only text that fits, if the glob has no wildcard.
    pub(super) fn as_text(&self) -> Option<&str> {
        match &self.head {
            Segment::Text(text) if self.starred.is_empty() => Some(text),
            Segment::Text(_) | Segment::Tokens(_) => None,
        }
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        std::iter::once(&self.head).chain(&self.starred)
    }
}

impl Segment {
    fn new(mut tokens: Vec<Token>) -> Self {
        let as_char = |token: &Token| if let Token::Char(c) = token { Some(*c) } else { None };
        if let Some(text) = tokens.iter().map(as_char).collect() {
            return Self::Text(text);
        }
        tokens.shrink_to_fit();
        Self::Tokens(tokens)
    }

    /// Returns the most steps that one comparison takes.
    fn steps(&self) -> u64 {
        match self {
            Self::Text(text) => 1 + text.len() as u64 / 16,
            Self::Tokens(tokens) => tokens.iter().map(Token::steps).sum(),
        }
    }

    fn bytes(&self) -> usize {
        let heap = match self {
            Self::Text(text) => text.capacity(),
            Self::Tokens(tokens) => tokens.iter().map(Token::bytes).sum(),
        };
        size_of::<Self>() + heap
    }

    /// Returns the rest of `text` if it begins with this segment.
    fn strip_prefix<'a>(
        &self,
        text: &'a str,
        budget: &mut Budget,
    ) -> Result<Option<&'a str>, OverBudget> {
        match self {
            Self::Text(own) => budget.spend(self.steps()).map(|()| text.strip_prefix(own.as_str())),
            Self::Tokens(tokens) => {
                let mut chars = text.chars();
                for token in tokens {
                    if !token.takes(chars.next(), budget)? {
                        return Ok(None);
                    }
                }
                Ok(Some(chars.as_str()))
            }
        }
    }

    /// Returns the rest of `text` if it ends with this segment.
    fn strip_suffix<'a>(
        &self,
        text: &'a str,
        budget: &mut Budget,
    ) -> Result<Option<&'a str>, OverBudget> {
        match self {
            Self::Text(own) => budget.spend(self.steps()).map(|()| text.strip_suffix(own.as_str())),
            Self::Tokens(tokens) => {
                let mut chars = text.chars();
                for token in tokens.iter().rev() {
                    if !token.takes(chars.next_back(), budget)? {
                        return Ok(None);
                    }
                }
                Ok(Some(chars.as_str()))
            }
        }
    }

    /// Returns what follows the first occurrence of this segment in `text`.
    fn skip_past<'a>(
        &self,
        text: &'a str,
        budget: &mut Budget,
    ) -> Result<Option<&'a str>, OverBudget> {
        match self {
            Self::Text(own) if own.len() > text.len() => Ok(None),
            Self::Text(own) => {
                let end = text.find(own.as_str()).map(|start| start + own.len());
                budget.spend(
                    SEARCH_STEPS + end.unwrap_or(text.len()) as u64 / SEARCH_BYTES_PER_STEP,
                )?;
                Ok(end.map(|end| &text[end..]))
            }
            Self::Tokens(_) => {
                for (start, _) in text.char_indices() {
                    if let Some(rest) = self.strip_prefix(&text[start..], budget)? {
                        return Ok(Some(rest));
                    }
                }
                Ok(None)
            }
        }
    }
}

impl Token {
    /// Returns whether `c` fits. `None` is the end of the text, which fits no token.
    fn takes(&self, c: Option<char>, budget: &mut Budget) -> Result<bool, OverBudget> {
        budget.spend(self.steps())?;
        let Some(c) = c else { return Ok(false) };
        Ok(match self {
            Self::One => true,
            Self::Char(own) => *own == c,
            Self::Set { negated, ranges } => {
                ranges.iter().any(|(low, high)| *low <= c && c <= *high) != *negated
            }
        })
    }

    fn steps(&self) -> u64 {
        match self {
            Self::One | Self::Char(_) => 1,
            Self::Set { ranges, .. } => 1 + ranges.len() as u64 / 2,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::One | Self::Char(_) => size_of::<Self>(),
            Self::Set { ranges, .. } => {
                size_of::<Self>() + ranges.capacity() * size_of::<(char, char)>()
            }
        }
    }
}

/// Reads a set from behind its `[`; how many characters it took with its `]`. `None` if it is never
/// closed.
fn set(chars: &[char]) -> Option<(Token, usize)> {
    let negated = chars.first() == Some(&'!');
    let start = usize::from(negated);

    // A `]` right at the start is a member, as in every shell.
    let search = if chars.get(start) == Some(&']') { start + 1 } else { start };
    let end = search + chars.get(search..)?.iter().position(|c| *c == ']')?;

    let members = &chars[start..end];
    let mut ranges = Vec::new();
    let mut at = 0;
    while let Some(&low) = members.get(at) {
        match (members.get(at + 1), members.get(at + 2)) {
            (Some('-'), Some(&high)) => {
                // An upside-down range holds nothing.
                if low <= high {
                    ranges.push((low, high));
                }
                at += 3;
            }
            _ => {
                ranges.push((low, low));
                at += 1;
            }
        }
    }

    Some((Token::Set { negated, ranges }, end + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_mean_what_they_mean_in_python() {
        for (pattern, text, expect) in [
            ("*", "", true),
            ("*", "web-a", true),
            ("web-?", "web-a", true),
            ("web-?", "web-", false),
            ("web-[ab]", "web-b", true),
            ("web-[!ab]", "web-b", false),
            ("web-[!ab]", "web-c", true),
            ("web[0-9]*", "web12", true),
            ("web[0-9]*", "weba", false),
            ("[]]", "]", true),
            ("[!]]", "]", false),
            ("[!]]", "a", true),
            ("[", "[", true),
            ("[!", "[!", true),
            ("[abc", "[abc", true),
            ("[a-]", "-", true),
            ("[-a]", "-", true),
            ("[z-a]", "m", false),
            ("[!z-a]", "m", true),
            (r"a\*", r"a\b", true),
            ("*.example.org", "web.example.org", true),
            ("*a*b*c", "xaxbxbxc", true),
            ("*a*b*c", "xaxbxbx", false),
            ("a**b", "ab", true),
            ("web", "web-a", false),
            ("?", "ä", true),
            ("", "", true),
            ("", "a", false),
        ] {
            assert_eq!(Glob::new(pattern).matches(text), expect, "{pattern:?} on {text:?}");
        }
    }

    #[test]
    fn plain_text_between_stars_takes_linear_steps() {
        let text = "a".repeat(100_000);
        let almost = "a".repeat(1000) + "b";
        for pattern in ["*a".repeat(500) + "b*", format!("*{almost}"), format!("*{almost}*")] {
            assert_eq!(
                Glob::new(&pattern).matches_within(&text, &mut Budget::new(100_000, 0)),
                Ok(false)
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn a_glob_means_its_regular_expression_and_keeps_its_bound(
            pattern in r"(a|b|ä|\*|\?|\[ab\]){0,8}",
            text in "[abä]{0,8}",
        ) {
            let translated = format!("^{}$", pattern.replace('*', ".*").replace('?', "."));
            let expected = ::regex::Regex::new(&translated).expect("it is valid").is_match(&text);

            let glob = Glob::new(&pattern);
            let mut budget = Budget::new(glob.steps_max(text.len()), 0);
            proptest::prop_assert_eq!(glob.matches_within(&text, &mut budget), Ok(expected));
        }
    }
}
