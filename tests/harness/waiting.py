"""Polling. A time limit only ends a test that hangs, and does not measure speed."""

import contextlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

PATIENCE = 90


def patiently(attempt, seconds=PATIENCE):
    """Repeats `attempt` while it raises OSError or AssertionError, and returns its result."""
    deadline = time.monotonic() + seconds
    while True:
        begun = time.monotonic()
        try:
            return attempt()
        except OSError, AssertionError:
            if time.monotonic() > deadline:
                raise
        # An expensive attempt must leave CPU time for the nodes.
        time.sleep(min(0.1 + time.monotonic() - begun, 1))


def wait_until(missing, seconds=PATIENCE):
    """Waits until `missing` returns nothing. Any other result describes the failure."""

    def attempt():
        problem = missing()
        assert not problem, f"after {seconds} s: {str(problem)[:4000]}"

    patiently(attempt, seconds)


def wait_for(probe, expected=True, seconds=PATIENCE):
    """Waits until `probe` returns `expected`."""
    wait_until(lambda: (found := probe()) != expected and f"{found!r} is not {expected!r}", seconds)


def matches(text, pattern):
    """Asserts that the text contains the pattern, in which a dot also matches a line break."""
    match = re.search(pattern, text, re.DOTALL)
    assert match, f"this text lacks {pattern!r}:\n{text[-4000:]}"
    return match


def wait_for_text(probe, pattern, seconds=PATIENCE):
    """Waits until the result of `probe` contains the pattern, and returns the match."""
    return patiently(lambda: matches(probe(), pattern), seconds)


def in_parallel(function, items):
    """Returns the results of `function` for all items, each from its own thread."""
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


@contextlib.contextmanager
def repeating(step, pause, ignored=()):
    """Repeats `step` in a thread during the block, with `pause` seconds between the calls.

    An exception of a type that is not `ignored` stops the thread, and is raised after the block.
    """
    done = threading.Event()

    def repeat():
        while not done.wait(pause):
            with contextlib.suppress(ignored):
                step()

    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
            thread.result()
