//! Integer conversions that saturate: a value that does not fit becomes the largest one that does.
//!
//! Use them for counts, sizes and durations, where `as` would silently wrap around.

use std::time::Duration;

/// An unsigned integer type. Only these convert, because a negative value has no obvious result.
pub trait Unsigned {
    /// Returns the same value as a `u128`.
    fn widen(self) -> u128;
}

/// An integer type with a largest value.
pub trait Bounded: TryFrom<u128> {
    /// The largest value of the type.
    const MAX: Self;
}

macro_rules! impl_unsigned {
    ($($integer:ty),*) => {$(
        impl Unsigned for $integer {
            fn widen(self) -> u128 {
                self as u128
            }
        }
    )*};
}

macro_rules! impl_bounded {
    ($($integer:ty),*) => {$(
        impl Bounded for $integer {
            const MAX: Self = <$integer>::MAX;
        }
    )*};
}

impl_unsigned!(u8, u16, u32, u64, u128, usize);
impl_bounded!(u8, u16, u32, u64, usize, i64, i128);

/// Converts `value` to `T`, or returns the largest `T` if `value` does not fit.
pub fn saturating<T: Bounded>(value: impl Unsigned) -> T {
    T::try_from(value.widen()).unwrap_or(T::MAX)
}

/// Returns `duration` in whole milliseconds, at most `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    saturating(duration.as_millis())
}

/// Returns `duration` in whole microseconds, at most `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    saturating(duration.as_micros())
}

/// Returns `duration` in nanoseconds, at most `u64::MAX` (584 years).
pub fn nanos(duration: Duration) -> u64 {
    saturating(duration.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_fits_is_unchanged() {
        assert_eq!(saturating::<u8>(255_usize), 255);
        assert_eq!(saturating::<i128>(u64::MAX), i128::from(u64::MAX));
        assert_eq!(millis(Duration::from_micros(1_999)), 1);
    }

    #[test]
    fn a_value_that_is_too_large_becomes_the_maximum() {
        assert_eq!(saturating::<u8>(256_usize), u8::MAX);
        assert_eq!(saturating::<i64>(u64::MAX), i64::MAX);
        assert_eq!(millis(Duration::MAX), u64::MAX);
    }
}
