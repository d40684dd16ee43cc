"""Checks of the values that a user passes to a function."""
