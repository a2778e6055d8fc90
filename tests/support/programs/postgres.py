"""A real PostgreSQL server, as the database of an application under test. `.ci/install` installs it."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.programs.processes import START_SECONDS

_USER = "nobody" if os.geteuid() == 0 else None
"""PostgreSQL refuses to run as root."""


class Postgres:
    """A server that listens only on a Unix socket in `directory`, and trusts its user `postgres`."""

    def __init__(self, programs: Path, directory: Path) -> None:
        self.directory = directory
        self.dsn = f"host={directory} user=postgres dbname=postgres"
        self._programs = programs
        self._running = False
        self._run("initdb", "--username=postgres", "--auth=trust", "--no-sync", "--locale=C", "--encoding=UTF8")

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        options = f"-c listen_addresses= -c unix_socket_directories={self.directory} -c fsync=off"
        self._running = True
        self._run("pg_ctl", "start", f"--options={options}", "--log=log", f"--timeout={START_SECONDS:.0f}")

    def stop(self) -> None:
        """Disconnect all clients and stop the server, if it runs."""
        if self._running:
            self._run("pg_ctl", "stop", "--mode=fast", f"--timeout={START_SECONDS:.0f}")
            self._running = False

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement on a new connection, and return its rows."""
        # Imported late, because it fails without PostgreSQL's client library.
        import psycopg

        with psycopg.connect(self.dsn) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def _run(self, program: str, *arguments: str) -> None:
        command = [str(self._programs / program), "--pgdata=data", *arguments]
        subprocess.run(command, cwd=self.directory, user=_USER, stdout=subprocess.DEVNULL, check=True)


@contextlib.contextmanager
def postgres() -> Iterator[Postgres]:
    """Run a server with an empty database, or skip the test."""
    # Debian does not put the server's programs in PATH.
    path = os.pathsep.join([*map(str, Path("/usr/lib/postgresql").glob("*/bin")), os.environ["PATH"]])
    if not (initdb := shutil.which("initdb", path=path)):
        pytest.skip("needs PostgreSQL")
    with tempfile.TemporaryDirectory(prefix="postgres-") as directory:
        if _USER:
            shutil.chown(directory, _USER)
        server = Postgres(Path(initdb).resolve().parent, Path(directory))
        try:
            server.start()
            yield server
        finally:
            server.stop()
