"""The reference of the client is complete. `make lint` checks that it is up to date."""

import re

from raftkv import client
from tests.support.paths import ROOT


def test_the_page_places_every_public_name() -> None:
    placed = set(re.findall(r"^### (\S+)$", (ROOT / "docs/reference/client-api.md").read_text(), re.MULTILINE))
    # The page includes the module `codecs` as a whole.
    public = {name for name in client.__all__ if not name.startswith("Async")} - {"codecs"}
    public |= {f"Client.{name}" for name in dir(client.Client) if not name.startswith("_")}
    assert public - placed == set()
