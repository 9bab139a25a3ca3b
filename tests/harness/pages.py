"""Reads the commands of the documentation."""

import re

from . import ROOT


def section(page, heading):
    """Returns the text of a section of a page in docs/guides, including its subsections."""
    text = (ROOT / f"docs/guides/{page}.md").read_text()
    _, level, rest = re.split(rf"\n(##+) {re.escape(heading)}\n", text)
    return re.split(rf"\n#{{2,{len(level)}}} ", rest)[0]


def runbook(heading):
    return section("runbooks", heading)


def blocks(page, heading, language="sh"):
    found = re.findall(rf"(?ms)^ *```{language}\n(.*?)^ *```", section(page, heading))
    assert found, f"the section {heading} has no code in {language}"
    return found


def commands(page, heading):
    """Returns all shell commands of a section."""
    return "".join(blocks(page, heading))
