"""The text of SECURITY.md, for the tests that compare its figures with the code."""

from pathlib import Path

SECURITY = " ".join((Path(__file__).parents[2] / "SECURITY.md").read_text().split())
"""The whole page as one line."""
