"""An HTTP client that ignores the proxies of the environment."""

from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

OPENER = build_opener(ProxyHandler({}))


def fetch(url, timeout=30, **request):
    """Returns the status and the text of a response. Raises OSError without a response."""
    try:
        response = OPENER.open(Request(url, **request), timeout=timeout)
    except HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def get(url, status=200, **options):
    """Returns the text of a response, and asserts its status."""
    found, text = fetch(url, **options)
    assert found == status, f"{url} returned {found}: {text}"
    return text
