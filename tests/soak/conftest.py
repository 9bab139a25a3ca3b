import pytest


@pytest.fixture
def groups(groups):
    """Gives the nodes no more CPU time than their load."""
    groups.nice = None
    return groups


@pytest.fixture
def require(subtests):
    """Returns a function that reports a bound. After a miss, the soak continues and then fails."""

    def check(holds, what):
        with subtests.test(what):
            assert holds, what

    return check
