//! Compares package versions, and evaluates the version constraints in states.

use crate::ArgumentError;
use crate::validate::checked_word;
use saltern_wire::target::Glob;
use std::cmp::Ordering;

/// The rules by which a package manager orders versions of the form `[epoch:]version[-release]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VersionScheme {
    /// The rules of deb-version(7).
    Debian,
    /// The rules of rpm-version(7).
    Rpm,
    /// The rules of vercmp(8). They are like RPM's, except that letters directly after a number
    /// mark a pre-release.
    Pacman,
}

impl VersionScheme {
    /// Compares two versions by epoch, then version, then release. RPM and pacman ignore the
    /// release unless both versions have one.
    pub(super) fn compare(self, left: &str, right: &str, ignore_epoch: bool) -> Ordering {
        let [left_epoch, left, left_release] = split_version(left);
        let [right_epoch, right, right_release] = split_version(right);
        let epoch =
            if ignore_epoch { Ordering::Equal } else { compare_numbers(left_epoch, right_epoch) };
        epoch.then_with(|| match self {
            Self::Debian => compare_debian(left, right)
                .then_with(|| compare_debian(left_release, right_release)),
            Self::Rpm | Self::Pacman if left_release.is_empty() || right_release.is_empty() => {
                self.compare_segments(left, right)
            }
            Self::Rpm | Self::Pacman => self
                .compare_segments(left, right)
                .then_with(|| self.compare_segments(left_release, right_release)),
        })
    }

    /// Compares two version or release strings segment by segment, as RPM and pacman do.
    fn compare_segments(self, left: &str, right: &str) -> Ordering {
        self.segments(left).cmp(&self.segments(right))
    }

    /// Splits a version or release string into runs of digits, runs of letters, `~` and `^`. Other
    /// characters only separate segments. The list always ends with [`Segment::End`].
    fn segments(self, mut text: &str) -> Vec<Segment<'_>> {
        let mut segments = Vec::new();
        loop {
            let separator =
                take_prefix(&mut text, |c| !c.is_ascii_alphanumeric() && !"~^".contains(c));
            let Some(first) = text.chars().next() else { break };
            segments.push(match first {
                '0'..='9' => number(take_prefix(&mut text, |c| c.is_ascii_digit())),
                '~' | '^' => {
                    text = &text[1..];
                    if first == '~' { Segment::Tilde } else { Segment::Caret }
                }
                _ => {
                    let letters = take_prefix(&mut text, |c| c.is_ascii_alphabetic());
                    let is_pre_release = self == Self::Pacman && separator.is_empty();
                    if is_pre_release {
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

/// A segment of an RPM or pacman version. The variants are declared from oldest to newest, so the
/// derived ordering is the version ordering.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Segment<'a> {
    Tilde,
    /// Letters that mark a pacman pre-release, such as the `rc` in `1.0rc1`.
    Candidate(&'a str),
    /// The end of the version.
    End,
    Caret,
    Letters(&'a str),
    /// A number as its digit count and its digits, without leading zeros. It is not parsed, because
    /// it may be too large for any integer type.
    Number(usize, &'a str),
}

fn number(digits: &str) -> Segment<'_> {
    let digits = digits.trim_start_matches('0');
    Segment::Number(digits.len(), digits)
}

fn compare_numbers(left: &str, right: &str) -> Ordering {
    number(left).cmp(&number(right))
}

/// Splits a version into its epoch, upstream version and release. A missing part is empty.
fn split_version(text: &str) -> [&str; 3] {
    let (epoch, rest) = text.split_once(':').unwrap_or(("", text));
    let (version, release) = rest.rsplit_once('-').unwrap_or((rest, ""));
    [epoch, version, release]
}

/// Removes and returns the longest prefix of `text` whose characters all satisfy `predicate`.
fn take_prefix<'a>(text: &mut &'a str, predicate: impl Fn(char) -> bool) -> &'a str {
    let (front, rest) = text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()));
    *text = rest;
    front
}

/// Compares two upstream versions or revisions by Debian's algorithm.
///
/// Each string is read as alternating runs of non-digits and digits. Digits are compared as
/// numbers. Among non-digits, `~` sorts before the end of the run, then come letters, and then all
/// other characters.
fn compare_debian<'a>(mut left: &'a str, mut right: &'a str) -> Ordering {
    let weight = |byte: u8| match byte {
        b'~' => -1,
        _ if byte.is_ascii_alphabetic() => i32::from(byte),
        _ => i32::from(byte) + 256,
    };

    let mut order = Ordering::Equal;
    while order.is_eq() && !(left.is_empty() && right.is_empty()) {
        let [left_part, right_part] = [&mut left, &mut right].map(|text| {
            let weights: Vec<i32> =
                take_prefix(text, |c| !c.is_ascii_digit()).bytes().map(weight).chain([0]).collect();
            (weights, number(take_prefix(text, |c| c.is_ascii_digit())))
        });
        order = left_part.cmp(&right_part);
    }

    order
}

/// The comparison operators, each with a test for the orderings that satisfy it. Longer operators
/// come first, so that `>=` is not read as `>`.
const OPERATORS: [(&str, OrderingTest); 7] = [
    (">=", Ordering::is_ge),
    ("<=", Ordering::is_le),
    ("!=", Ordering::is_ne),
    ("==", Ordering::is_eq),
    (">", Ordering::is_gt),
    ("<", Ordering::is_lt),
    ("=", Ordering::is_eq),
];

/// A test of whether the result of a version comparison satisfies an operator.
type OrderingTest = fn(Ordering) -> bool;

/// A requirement on a package's version: an exact version such as `1.2-3`, a glob such as `1.2*`,
/// or comparisons such as `>=1.2,<2`.
#[derive(Debug, Clone)]
pub(super) struct VersionConstraint {
    /// The constraint as it was written in the state.
    pub(super) written: String,
    /// The conditions that must all hold. Each is a function for the comparison operator (such as
    /// `Ordering::is_ge` for `>=`) and the version to compare with.
    conditions: Vec<(OrderingTest, String)>,
    /// Whether to ignore epochs. If `None`, the epoch is compared only for a condition that has
    /// one.
    ignore_epoch: Option<bool>,
}

impl VersionConstraint {
    /// Parses comma-separated conditions. A condition without an operator requires equality.
    ///
    /// Fails if a version is empty or has an invalid character.
    pub(super) fn parse(written: &str, ignore_epoch: Option<bool>) -> Result<Self, ArgumentError> {
        let condition = |text: &str| {
            let with_operator = OPERATORS
                .iter()
                .find_map(|(operator, accepts)| Some((*accepts, text.strip_prefix(operator)?)));
            let (accepts, version) = with_operator.unwrap_or((Ordering::is_eq, text));
            Ok((accepts, checked_word("a version", version.trim(), ".+-_:~^*")?))
        };

        let conditions = written
            .split(',')
            .map(str::trim)
            .map(condition)
            .collect::<Result<_, ArgumentError>>()?;
        Ok(Self { written: written.into(), conditions, ignore_epoch })
    }

    /// Returns whether `version` meets this constraint. If `or_newer` is set and the constraint is
    /// a single exact version, newer versions meet it too.
    pub(super) fn allows(&self, scheme: VersionScheme, version: &str, or_newer: bool) -> bool {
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
