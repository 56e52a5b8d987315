"""PyAV's rational numbers have 32 bits, and our times are exact fractions."""

from fractions import Fraction

from av.rational import AVRational


def as_fraction(rational: AVRational | Fraction) -> Fraction:
    """Convert a time base, a rate or an aspect ratio. One that is not set is zero."""
    return Fraction(rational.numerator, rational.denominator) if rational else Fraction(0)
