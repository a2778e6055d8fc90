"""The text of SECURITY.md, for the tests that compare its figures with the code."""

from tests.support.paths import ROOT

SECURITY = " ".join((ROOT / "SECURITY.md").read_text().split())
"""The whole page as one line."""
