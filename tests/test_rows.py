"""Checks that .ci/suites.tsv runs every test of this folder, and that the rows get their tools."""

import re
import shlex
import sys
from fnmatch import fnmatchcase
from pathlib import Path

from harness import ROOT, TESTS, pages
from harness.processes import run

# With one of these options, a row runs only a part of a test.
PARTIAL = ("--clients", "--steps", "--rounds")
# Patterns for the source of a test, and the tools that such a test needs.
USES = {
    r"harness\.hosts import|\(network, image": "mmdebstrap",
    r"browser\.scripts import": "chromium",
    r"start_haproxy|start_relay|\bHAPROXY|haproxy -": "haproxy",
    r"promtool|ops\.prometheus import|ops import prometheus": "prometheus:promtool",
    r"harness\.disk import Disk": "libfuse3-dev:/usr/include/fuse3",
    r'\("restic"': "restic",
}


def table(name):
    lines = (ROOT / ".ci" / name).read_text().splitlines()
    return [line.split("\t") for line in lines if line and not line.startswith("#")]


def rows():
    """Returns the arguments of the rows that run pytest, by their names."""
    suites = [cells for cells in table("suites.tsv") if cells[2] in ["pytest", "soak"]]
    return {name: shlex.split(arguments) for name, _, _, arguments in suites}


def test_every_test_has_one_row_and_every_argument_selects_a_test():
    output = run(sys.executable, "-m", "pytest", "--collect-only", "-qq", cwd=TESTS)
    counts = {line: 0 for line in output.splitlines() if "::" in line}
    for words in rows().values():
        for selector in (word for word in words if not word.startswith("-")):
            selected = [
                test for test in counts if re.match(rf"{re.escape(selector)}($|[/:\[])", test)
            ]
            assert selected, f"{selector} selects no test"
            for test in selected:
                counts[test] += not any(word.startswith(PARTIAL) for word in words)
    assert {test: count for test, count in counts.items() if count != 1} == {}


def test_every_pattern_of_the_tools_selects_a_row():
    words = [
        word for name, _, *rest in table("suites.tsv") for word in [name, *" ".join(rest).split()]
    ]
    for _, patterns in table("tools.tsv"):
        for pattern in patterns.split():
            assert any(fnmatchcase(word, pattern) for word in words), f"{pattern} selects no row"


def test_every_row_gets_the_tools_that_its_files_and_pages_name():
    """A machine that already has a tool would hide its absence from .ci/tools.tsv."""
    for name, words in rows().items():
        paths = [TESTS / word.partition("::")[0] for word in words if not word.startswith("-")]
        files = [file for path in paths for file in [path, *path.glob("test_*.py")]]
        source = "".join(
            file.read_text() for file in files if file.is_file() and file != Path(__file__)
        )
        for page, heading in re.findall(r'pages\.(?:commands|blocks)\("(.+?)", "(.+?)"', source):
            source += pages.commands(page, heading)
        if needed := {tool for pattern, tool in USES.items() if re.search(pattern, source)}:
            missing = needed - set(run(ROOT / ".ci/tools", "--list", name).split())
            assert not missing, f"add the row {name} to {missing} in .ci/tools.tsv"
