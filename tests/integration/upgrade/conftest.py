"""The last release, for tests that run it beside the checkout."""

import pytest

from tests.support.released.builds import Build


@pytest.fixture(scope="session")
def release(tmp_path_factory: pytest.TempPathFactory) -> Build:
    return Build(tmp_path_factory.mktemp("release"))
