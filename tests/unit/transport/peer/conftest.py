"""Timeouts for all tests of the peer transport."""

import pytest

from raftkv.transport.peer import connection


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a pause of the machine from ending a connection. Tests of these timeouts set their own."""
    monkeypatch.setattr(connection, "CONNECT_SECONDS", 3600.0)
    monkeypatch.setattr(connection, "PING_SECONDS", 3600.0)
