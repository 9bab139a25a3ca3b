"""The harness of the suites and the benchmarks. It needs only Python's standard library."""

from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
ROOT = TESTS.parent
TARGET = ROOT / "target"
