"""The mark for tests that compile modules."""

import pytest

from scripts.compile import missing

needs_compiler = pytest.mark.skipif(missing() is not None, reason=f"not installed: {missing()}")
