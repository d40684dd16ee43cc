//! The order of package versions, and the conditions that states put on them.

use crate::ArgumentError;
use crate::words::word;
use saltern_wire::target::Glob;
use std::cmp::Ordering;

/// How a package manager orders `[epoch:]version[-release]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    /// deb-version(7).
    Debian,
    /// rpm-version(7).
    Rpm,
    /// vercmp(8): as RPM, but letters at the end mark a release candidate.
    Pacman,
}

impl Scheme {
    pub(super) fn compare(self, left: &str, right: &str, ignore_epoch: bool) -> Ordering {
        let [left_epoch, left, left_release] = parts(left);
        let [right_epoch, right, right_release] = parts(right);
        let epoch = if ignore_epoch { Ordering::Equal } else { numbers(left_epoch, right_epoch) };
        epoch.then_with(|| match self {
            Self::Debian => debian(left, right).then_with(|| debian(left_release, right_release)),
            Self::Rpm | Self::Pacman if left_release.is_empty() || right_release.is_empty() => {
                self.rpm(left, right)
            }
            Self::Rpm | Self::Pacman => {
                self.rpm(left, right).then_with(|| self.rpm(left_release, right_release))
            }
        })
    }

    fn rpm(self, left: &str, right: &str) -> Ordering {
        self.segments(left).cmp(&self.segments(right))
    }

    fn segments(self, mut text: &str) -> Vec<Segment<'_>> {
        let mut segments = Vec::new();
        loop {
            let separator = take(&mut text, |c| !c.is_ascii_alphanumeric() && !"~^".contains(c));
            let Some(first) = text.chars().next() else { break };
            segments.push(match first {
                '0'..='9' => number(take(&mut text, |c| c.is_ascii_digit())),
                '~' | '^' => {
                    text = &text[1..];
                    if first == '~' { Segment::Tilde } else { Segment::Caret }
                }
                _ => {
                    let letters = take(&mut text, |c| c.is_ascii_alphabetic());
                    let is_candidate = self == Self::Pacman && separator.is_empty();
                    if is_candidate {
                        Segment::Candidate(letters)
                    } else {
                        Segment::Letters(letters)
                    }
                }
            });
        }

        segments.push(Segment::End);
        segments
    }
}

/// A piece of a version. The variants stand in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Segment<'a> {
    Tilde,
    Candidate(&'a str),
    End,
    Caret,
    Letters(&'a str),
    /// Length and digits, because it may fit no integer.
    Number(usize, &'a str),
}

fn number(digits: &str) -> Segment<'_> {
    let digits = digits.trim_start_matches('0');
    Segment::Number(digits.len(), digits)
}

fn numbers(left: &str, right: &str) -> Ordering {
    number(left).cmp(&number(right))
}

fn parts(text: &str) -> [&str; 3] {
    let (epoch, rest) = text.split_once(':').unwrap_or(("", text));
    let (version, release) = rest.rsplit_once('-').unwrap_or((rest, ""));
    [epoch, version, release]
}

/// Cuts the characters that fit off the front of `text`.
fn take<'a>(text: &mut &'a str, fits: impl Fn(char) -> bool) -> &'a str {
    let (front, rest) = text.split_at(text.find(|c| !fits(c)).unwrap_or(text.len()));
    *text = rest;
    front
}

fn debian<'a>(mut left: &'a str, mut right: &'a str) -> Ordering {
    let weight = |byte: u8| match byte {
        b'~' => -1,
        _ if byte.is_ascii_alphabetic() => i32::from(byte),
        _ => i32::from(byte) + 256,
    };

    let mut order = Ordering::Equal;
    while order.is_eq() && !(left.is_empty() && right.is_empty()) {
        let [one, other] = [&mut left, &mut right].map(|text| {
            let signs: Vec<i32> =
                take(text, |c| !c.is_ascii_digit()).bytes().map(weight).chain([0]).collect();
            (signs, number(take(text, |c| c.is_ascii_digit())))
        });
        order = one.cmp(&other);
    }

    order
}

/// Operators, the longer ones first, with the orders that they accept.
const OPERATORS: [(&str, Accepts); 7] = [
    (">=", Ordering::is_ge),
    ("<=", Ordering::is_le),
    ("!=", Ordering::is_ne),
    ("==", Ordering::is_eq),
    (">", Ordering::is_gt),
    ("<", Ordering::is_lt),
    ("=", Ordering::is_eq),
];

type Accepts = fn(Ordering) -> bool;

/// What a version has to be: `1.2-3`, `1.2*`, or comparisons such as `>=1.2,<2`.
#[derive(Debug, Clone)]
pub(super) struct Constraint {
    pub(super) written: String,
    conditions: Vec<(Accepts, String)>,
    /// Without a choice, the epoch counts where the condition has one.
    ignore_epoch: Option<bool>,
}

impl Constraint {
    pub(super) fn parse(written: &str, ignore_epoch: Option<bool>) -> Result<Self, ArgumentError> {
        let condition = |text: &str| {
            let found = OPERATORS
                .iter()
                .find_map(|(sign, accepts)| Some((*accepts, text.strip_prefix(sign)?)));
            let (accepts, version) = found.unwrap_or((Ordering::is_eq, text));
            Ok((accepts, word("a version", version.trim(), ".+-_:~^*")?))
        };

        let conditions = written
            .split(',')
            .map(str::trim)
            .map(condition)
            .collect::<Result<_, ArgumentError>>()?;
        Ok(Self { written: written.into(), conditions, ignore_epoch })
    }

    /// With `or_newer`, a single exact version is also met by later ones.
    pub(super) fn allows(&self, scheme: Scheme, version: &str, or_newer: bool) -> bool {
        let or_newer = or_newer && !self.written.contains(['<', '>', '!', ',']);
        self.conditions.iter().all(|(accepts, bound)| {
            let ignore_epoch = self.ignore_epoch.unwrap_or(!bound.contains(':'));
            let [bound, version] = [bound.as_str(), version].map(|text| {
                text.split_once(':').filter(|_| ignore_epoch).map_or(text, |(_, rest)| rest)
            });
            let order = if Glob::new(bound).matches(version) {
                Ordering::Equal
            } else {
                scheme.compare(version, bound, false)
            };
            accepts(order) || (or_newer && order.is_gt())
        })
    }
}
