"""Reads the files and the logs of keepalived."""

import re

from harness.waiting import patiently


def with_values(text, **values):
    """Replaces the variables at the top of a configuration file."""
    for name, value in values.items():
        text = re.sub(rf"(?m)^\${name}=.*", f"${name}={value}", text)
    return text


def states(container):
    """Returns the states that keepalived has entered, and its starts and stops."""
    return re.findall(
        r"(?i)(?<=Entering )\w+(?= STATE)|Starting Keepalived|Stopping", container.output()
    )


def roles(containers):
    """Waits until one machine has the address and all others stand by. The holder is first."""

    def attempt():
        holders = [each for each in containers if each.machine.has_group_address()]
        ordered = holders + [each for each in containers if each not in holders]
        found = [states(each)[-1:] for each in ordered]
        assert len(holders) == 1, f"{len(holders)} machines have the address"
        assert found == [["MASTER"]] + [["BACKUP"]] * (len(ordered) - 1), found
        return ordered

    return patiently(attempt, 60)
