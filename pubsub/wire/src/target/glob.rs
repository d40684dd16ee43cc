//! Globs with the semantics of Python's `fnmatch.fnmatchcase`, which Salt's operators are used to.
//!
//! `*` matches any text and `?` any one character. `[seq]` matches one character in the set, and
//! `[!seq]` one that is not in it. A `[` that is never closed matches itself. Backslashes, dots and
//! slashes have no special meaning.
//!
//! The stars split a glob into segments. The first segment must match the start of the text, and
//! the last one its end. The others are searched for from left to right, without backtracking. That
//! takes linear time, unless such a segment contains a `?` or a set. In that case it may take the
//! length of the text times the length of the segment.

use super::budget::{Budget, OverBudget};

/// The work charged to a request's [`Budget`] for starting a substring search, in steps (about one
/// character comparison each).
const SEARCH_STEPS: u64 = 8;
/// The number of bytes that a substring search scans for each step of work charged to a request's
/// [`Budget`].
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
    /// Literal text without wildcards.
    Text(String),
    /// A sequence with at least one `?` or set.
    Tokens(Vec<Token>),
}

/// An element of a glob that matches exactly one character.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    /// A `?`, which matches any character.
    AnyChar,
    /// A literal character.
    Char(char),
    /// A set such as `[a-z]`, which matches a character inside these inclusive ranges, or outside
    /// them if it is negated.
    Set { negated: bool, ranges: Vec<(char, char)> },
}

impl Glob {
    /// Parses `pattern`. This cannot fail, because every string is a valid glob.
    ///
    /// The pattern is split at its stars into segments. `head` is the segment before the first
    /// star, and `starred` holds the segment after each star.
    pub fn new(pattern: &str) -> Self {
        let chars: Vec<char> = pattern.chars().collect();
        let mut segments = Vec::new();
        let mut tokens = Vec::new();

        // Once a `[` has no closing `]`, no later `[` can have one, so do not search again.
        let mut may_close = true;
        let mut at = 0;
        while let Some(&c) = chars.get(at) {
            at += 1;
            match c {
                // Consecutive stars mean the same as one star.
                '*' if tokens.is_empty() && !segments.is_empty() => {}
                '*' => segments.push(Segment::new(std::mem::take(&mut tokens))),
                '?' => tokens.push(Token::AnyChar),
                '[' if may_close => match parse_set(&chars[at..]) {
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
    ///
    /// Fails if that exceeds the budget.
    pub fn new_within(pattern: &str, budget: &mut Budget) -> Result<Self, OverBudget> {
        budget.spend(8 * pattern.len() as u64)?;
        let glob = Self::new(pattern);
        budget.charge_memory(glob.segments().map(Segment::bytes).sum())?;
        Ok(glob)
    }

    /// Returns whether the glob matches all of `text`, without a limit on the steps.
    ///
    /// Use this only if the glob is trusted or [`Glob::steps_max`] was checked. Otherwise use
    /// [`Glob::matches_within`].
    pub fn matches(&self, text: &str) -> bool {
        self.matches_within(text, &mut Budget::new(u64::MAX, 0)) == Ok(true)
    }

    /// Returns whether the glob matches all of `text`.
    ///
    /// Fails if that takes more steps than `budget` has left.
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

    /// Returns an upper bound on the work for matching any text of `len` bytes, in the steps that a
    /// [`Budget`] counts.
    pub fn steps_max(&self, len: usize) -> u64 {
        let len = len as u64;
        let searched = self.starred.split_last().map_or(&[][..], |(_, middle)| middle);

        // The searches never backtrack, so each position of the text is a starting point for only
        // one of them. The most expensive segment therefore bounds them all.
        let search_steps = |segment: &Segment| match segment {
            Segment::Text(_) => len / SEARCH_BYTES_PER_STEP,
            Segment::Tokens(_) => len * segment.steps(),
        };
        let searching = searched.iter().map(search_steps).max().unwrap_or(0)
            + SEARCH_STEPS * searched.len() as u64;
        searching + self.segments().map(Segment::steps).sum::<u64>()
    }

    /// Returns the glob's literal text, or `None` if it contains a wildcard.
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
    /// Builds a segment from `tokens`, as plain text if they are all literal characters.
    fn new(mut tokens: Vec<Token>) -> Self {
        let as_char = |token: &Token| if let Token::Char(c) = token { Some(*c) } else { None };
        if let Some(text) = tokens.iter().map(as_char).collect() {
            return Self::Text(text);
        }
        tokens.shrink_to_fit();
        Self::Tokens(tokens)
    }

    /// Returns the maximum budget steps for comparing this segment at one position of a text.
    fn steps(&self) -> u64 {
        match self {
            Self::Text(text) => 1 + text.len() as u64 / 16,
            Self::Tokens(tokens) => tokens.iter().map(Token::steps).sum(),
        }
    }

    /// Returns the memory that the segment uses, in bytes.
    fn bytes(&self) -> usize {
        let heap = match self {
            Self::Text(text) => text.capacity(),
            Self::Tokens(tokens) => tokens.iter().map(Token::bytes).sum(),
        };
        size_of::<Self>() + heap
    }

    /// Returns the rest of `text` if it begins with this star-free part of a glob, or `None` if it
    /// does not. Fails if `budget` runs out.
    fn strip_prefix<'a>(
        &self,
        text: &'a str,
        budget: &mut Budget,
    ) -> Result<Option<&'a str>, OverBudget> {
        match self {
            Self::Text(literal) => {
                budget.spend(self.steps()).map(|()| text.strip_prefix(literal.as_str()))
            }
            Self::Tokens(tokens) => {
                let mut chars = text.chars();
                for token in tokens {
                    if !token.matches(chars.next(), budget)? {
                        return Ok(None);
                    }
                }
                Ok(Some(chars.as_str()))
            }
        }
    }

    /// Returns the rest of `text` if it ends with this star-free part of a glob, or `None` if it
    /// does not. Fails if `budget` runs out.
    fn strip_suffix<'a>(
        &self,
        text: &'a str,
        budget: &mut Budget,
    ) -> Result<Option<&'a str>, OverBudget> {
        match self {
            Self::Text(literal) => {
                budget.spend(self.steps()).map(|()| text.strip_suffix(literal.as_str()))
            }
            Self::Tokens(tokens) => {
                let mut chars = text.chars();
                for token in tokens.iter().rev() {
                    if !token.matches(chars.next_back(), budget)? {
                        return Ok(None);
                    }
                }
                Ok(Some(chars.as_str()))
            }
        }
    }

    /// Returns the part of `text` after the first occurrence of this segment, or `None` if there is
    /// no occurrence. Fails if `budget` runs out.
    fn skip_past<'a>(
        &self,
        text: &'a str,
        budget: &mut Budget,
    ) -> Result<Option<&'a str>, OverBudget> {
        match self {
            Self::Text(literal) if literal.len() > text.len() => Ok(None),
            Self::Text(literal) => {
                let end = text.find(literal.as_str()).map(|start| start + literal.len());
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
    /// Returns whether this token matches the character `c`. `None` is the end of the text, which
    /// no token matches.
    fn matches(&self, c: Option<char>, budget: &mut Budget) -> Result<bool, OverBudget> {
        budget.spend(self.steps())?;
        let Some(c) = c else { return Ok(false) };
        Ok(match self {
            Self::AnyChar => true,
            Self::Char(literal) => *literal == c,
            Self::Set { negated, ranges } => {
                ranges.iter().any(|(low, high)| *low <= c && c <= *high) != *negated
            }
        })
    }

    fn steps(&self) -> u64 {
        match self {
            Self::AnyChar | Self::Char(_) => 1,
            Self::Set { ranges, .. } => 1 + ranges.len() as u64 / 2,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::AnyChar | Self::Char(_) => size_of::<Self>(),
            Self::Set { ranges, .. } => {
                size_of::<Self>() + ranges.capacity() * size_of::<(char, char)>()
            }
        }
    }
}

/// Parses a character set from `chars`, which begin just after its `[`. Returns the token and the
/// number of characters consumed, including the `]`. Returns `None` if the set is never closed.
fn parse_set(chars: &[char]) -> Option<(Token, usize)> {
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
                // A reversed range such as `z-a` is empty.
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
    fn globs_match_like_pythons_fnmatch() {
        for (pattern, text, expected) in [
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
            assert_eq!(Glob::new(pattern).matches(text), expected, "{pattern:?} on {text:?}");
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
        fn a_glob_matches_like_the_equivalent_regex_within_its_step_bound(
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
