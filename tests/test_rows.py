"""Checks that .ci/suites.tsv runs every test of this folder."""

import re
import shlex
import sys

from harness import ROOT, TESTS
from harness.processes import run

# With one of these options, a row runs only a part of a test.
PARTIAL = ("--clients", "--steps", "--rounds")


def rows():
    for line in (ROOT / ".ci/suites.tsv").read_text().splitlines():
        if (cells := line.split("\t"))[2:3] in (["pytest"], ["soak"]):
            yield shlex.split(cells[3])


def test_every_test_has_one_row_and_every_argument_selects_a_test():
    output = run(sys.executable, "-m", "pytest", "--collect-only", "-qq", cwd=TESTS)
    counts = {line: 0 for line in output.splitlines() if "::" in line}
    for words in rows():
        for selector in (word for word in words if not word.startswith("-")):
            selected = [
                test for test in counts if re.match(rf"{re.escape(selector)}($|[/:\[])", test)
            ]
            assert selected, f"{selector} selects no test"
            for test in selected:
                counts[test] += not any(word.startswith(PARTIAL) for word in words)
    assert {test: count for test, count in counts.items() if count != 1} == {}
