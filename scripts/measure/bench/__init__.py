"""Tamada's benchmark. docs/reference/benchmarks.md describes the method."""
