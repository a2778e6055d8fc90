"""The keys of one test on a shared server, and commands of raftctl for them."""

import pytest

from raftkv.client import Client
from tests.support.programs import in_process
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result
from tests.support.programs.servers import KINDS

ALSO_ON_ETCD = pytest.mark.parametrize("live", KINDS, indirect=True)
"""Marks a test of something that depends on what the server responds."""


class Keys:
    """The keys below a prefix that no other test uses."""

    def __init__(self, endpoint: str, client: Client, prefix: str) -> None:
        self.endpoint, self.client, self.prefix = endpoint, client, prefix

    def put(self, **values: str | bytes) -> int:
        """Write each key in a revision of its own, and return the last revision."""
        for name, value in values.items():
            self.client.put(self.prefix + name, value)
        return self.revision()

    def delete(self, name: str = "") -> None:
        self.client.delete(prefix=self.prefix + name)

    def revision(self) -> int:
        return self.client.range("none").revision

    def values(self) -> dict[str, bytes]:
        return {item.key.removeprefix(self.prefix): item.value for item in self.client.scan(prefix=self.prefix)}

    def run(self, *arguments: str, stdin: bytes = b"", endpoint: str = "") -> Result:
        return in_process.raftctl("--endpoints", endpoint or self.endpoint, *LONG_TIMEOUTS, *arguments, stdin=stdin)

    def lines(self, result: Result) -> list[str]:
        """Return the output of a command that has succeeded, without the prefix."""
        assert (result.status, result.stderr) == (0, "")
        return result.stdout.decode().replace(self.prefix, "").splitlines()
