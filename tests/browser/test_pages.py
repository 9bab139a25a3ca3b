"""Tests the console and the report of a drill in Chromium."""

import pytest

from browser.scripts import run_script


@pytest.mark.usefixtures("browser_packages")
@pytest.mark.parametrize("name", ["page", "messages", "cluster", "report"])
def test_page(name, groups):
    run_script(groups, name)


def test_translation(groups):
    run_script(groups, "language")
