"""Reads HTTP pages of a server that may not be ready."""

import http.client
import urllib.error
import urllib.request


def page_if_served(url: str, seconds: float) -> bytes | None:
    """Return a page; None if the server cannot be reached, or responds with an error."""
    try:
        with urllib.request.urlopen(url, timeout=seconds) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        # It holds the connection, and its ResourceWarning would fail a later test.
        error.close()
    except OSError, http.client.HTTPException:
        pass
    return None
