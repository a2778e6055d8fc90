"""Three real members from the folders of `raftctl cluster`, and an operator who copies the folders to them."""

import contextlib
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import time_machine
import yaml

from raftctl.cluster.authority import CA_DAYS
from raftctl.cluster.directory import opened
from raftkv import errors
from raftkv.client import Client
from raftkv.supervision.program import member_environment
from raftkv.testing import until
from raftkv.transport.http.certificates import in_days
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, Process, consecutive_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result
from tests.support.programs.zygote import Forked

KEY, VALUE = "/shop/a", b"acknowledged"


class Site:
    """The operator's directory, and a "machine" for each member. The application `reports` may read /shop/."""

    def __init__(self, root: Path, port: int) -> None:
        self.root = root
        self.directory = root / "raftkv-cluster"
        self.running: dict[str, Forked] = {}
        self.withdrawn: list[Path] = []
        """Credentials that no member may accept."""
        self.unaware: set[str] = set()
        """Members that cannot know of the withdrawal yet."""
        self._ports = iter(range(port, port + 10, 2))

    def found(self) -> None:
        """Start the cluster as the guide does, and save a snapshot from before the first grant."""
        self.run("init", ",".join(map(self.new_address, "abc")), f"--data-dir={self.root}/data")
        self.copy()
        self.start(*"abc")
        with self.client("root") as root:
            until(lambda: root.put(KEY, VALUE), "the cluster has formed", START_SECONDS)
            root.admin.save_snapshot(self.root / "before-grant.db")
        self.run("grant", "reports", "--prefix=/shop/", "--read-only")

    def new_address(self, name: str) -> str:
        return f"{name}=127.0.0.1:{next(self._ports)}"

    def attempt(self, *words: str, directory: Path | None = None) -> Result:
        """Run a command of `raftctl cluster`, which may fail."""
        done = raftctl("cluster", *words, f"--dir={directory or self.directory}", *LONG_TIMEOUTS)
        print("$ raftctl cluster", *words, f"\n{done.stdout.decode()}{done.stderr}")
        return done

    def run(self, *words: str, directory: Path | None = None) -> str:
        """Run a command that must succeed, and return all its output."""
        done = self.attempt(*words, directory=directory)
        assert done.status == 0
        return done.stdout.decode() + done.stderr

    def refused(self, *words: str) -> str:
        """Run a command that must fail without changing a file, and return its error."""
        before = _contents(self.directory)
        done = self.attempt(*words)
        assert done.status != 0
        assert _contents(self.directory) == before
        return done.stderr.partition("Error:")[2]

    def root_command(self, *words: str) -> Result:
        """Run another command of raftctl with root's credentials."""
        return raftctl(*words, RAFTCTL_CREDENTIALS=f"{self.directory}/users/root", RAFTCTL_COMMAND_TIMEOUT="60s")

    def follow(self, error: str) -> None:
        """Run the commands that an error quotes."""
        self.type_in(re.findall(r"`(raftctl [^`]+)`", error))

    def cure(self, finding: dict[str, Any]) -> None:
        """Follow a finding of the doctor. It has no command to copy a folder whose member has refused it."""
        commands = finding["commands"]
        assert commands
        for command in commands:
            self.type_in([command])
            if "copy the" in finding["advice"].lower() and not any(one.startswith("cp ") for one in commands):
                self.copy()

    def type_in(self, commands: list[str]) -> None:
        """Run printed commands literally. They must succeed."""
        assert commands
        for command in commands:
            program, *words = shlex.split(command)
            print("$", command)
            if program == "raftctl":
                done = self.root_command(*words)
                assert done.status == 0, done.stderr
            else:
                subprocess.run(command, shell=True, check=True)

    def duplicate(self, name: str = "older") -> Path:
        """Return a copy of the directory."""
        return Path(shutil.copytree(self.directory, self.root / name))

    def go_back_to(self, older: Path, part: str = "") -> None:
        """Lose the directory, and restore a copy of it, or of one part."""
        shutil.rmtree(self.directory)
        shutil.copytree(older / part, self.directory / part)

    def copy(self, *names: str, source: Path | None = None) -> None:
        """Copy the folders of these members, or of all, to their machines."""
        members = (source or self.directory) / "members"
        for name in names or os.listdir(members):
            shutil.copytree(members / name, self.machine(name), dirs_exist_ok=True, copy_function=shutil.copy)

    def steal(self, user: str, source: Path | None = None) -> None:
        """Keep a user's present credentials. The slip must withdraw them."""
        stolen = self.root / f"stolen-{len(self.withdrawn)}"
        self.withdrawn.append(Path(shutil.copytree((source or self.directory) / "users" / user, stolen)))

    def expire(self, *folders: str) -> None:
        """Let the certificates in some folders of the directory be expired, as if a year had passed."""
        past = self.duplicate("past")
        with time_machine.travel(in_days(-400)), opened(past) as directory:
            directory.renew()
            directory.write()
        for file in (file for folder in folders for file in (past / folder).rglob("tls.crt")):
            shutil.copy(file, self.directory / file.relative_to(past))

    def age_the_cas(self, days: int) -> None:
        """Let the cluster have CAs of this age, and certificates that end with them."""
        with opened(self.directory) as directory:
            with time_machine.travel(in_days(-days)):
                directory.add_authorities()
            directory.inventory.trusted, directory.inventory.signing = [2], 2
            with time_machine.travel(in_days(CA_DAYS - days - 100)):
                directory.write()
        self.copy()
        self.restart()

    def machine(self, name: str) -> Path:
        return self.root / "machines" / name

    def endpoint(self, name: str) -> str:
        return str(yaml.safe_load((self.machine(name) / "raftkv.yaml").read_text())["advertise-client-urls"])

    def start(self, *names: str, flags: tuple[str, ...] = ()) -> None:
        """Start members with their usual flags, and wait until they listen."""
        for name in names:
            command = ["raftkv", f"--config-file={self.machine(name)}/raftkv.yaml", *flags]
            with open(os.devnull, "rb") as empty, (self.root / f"{name}.log").open("ab") as log:
                self.running[name] = Forked(command, member_environment({}), (empty, log, log), Process.preload)
        for name in names:
            until(partial(self._listens, name), f"{name} listens", START_SECONDS)

    def stop(self, *names: str) -> list[str]:
        """Kill these members, or all, and return their names."""
        stopped = list(names or self.running)
        for name in stopped:
            self.running[name].kill()
            self.running.pop(name).wait()
        return stopped

    def restart(self, *names: str) -> None:
        self.start(*self.stop(*names))

    def lose_all_data(self, *flags: str) -> None:
        """Start the members again with empty data directories."""
        names = self.stop()
        shutil.rmtree(self.root / "data")
        self.start(*names, flags=flags)

    def client(self, user: str, *names: str) -> Client:
        endpoints = [self.endpoint(name) for name in names or self.running]
        return Client(endpoints, credentials=self.directory / "users" / user, timeout=CALL_SECONDS)

    def _connect(self, name: str) -> socket.socket:
        host, port = self.endpoint(name).removeprefix("https://").split(":")
        return socket.create_connection((host, int(port)), CALL_SECONDS)

    def _listens(self, name: str) -> bool:
        assert self.running[name].poll() is None, (self.root / f"{name}.log").read_text()
        with contextlib.suppress(ConnectionError), self._connect(name):
            return True
        return False

    def admits(self, name: str, credentials: Path) -> bool:
        """Return whether a member accepts a new connection. Like a thief, the caller does not verify the member."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(credentials / "tls.crt", credentials / "tls.key")
        with (
            self._connect(name) as plain,
            contextlib.suppress(ssl.SSLError, ConnectionError),
            context.wrap_socket(plain) as secured,
        ):
            secured.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return bool(secured.recv(1))
        return False

    def check_withdrawn(self) -> None:
        """Check that only the unaware members accept the withdrawn credentials. They show that the probe works."""
        for credentials in self.withdrawn:
            assert {name for name in self.running if self.admits(name, credentials)} == self.unaware

    def check_read_only(self, name: str) -> None:
        """Check that a member does not let `reports` write."""
        with self.client("reports", name) as reports:
            try:
                reports.put("/payroll/ann", "1")
            except errors.PermissionDenied, errors.AuthenticationOff:
                return
        raise AssertionError(f"{name} has let reports write")

    def check_serving(self) -> None:
        """Check that every member gives root and the application their rights, and no more."""
        for name in self.running:
            self._check_serving(name)

    def _check_serving(self, name: str) -> None:
        with self.client("root", name) as root, self.client("reports", name) as reports:
            until(lambda: root.put("/shop/b", name), f"{name} serves root", START_SECONDS)
            assert [one.value for one in reports.range(prefix="/shop/").items] == [VALUE, name.encode()]
        self.check_read_only(name)

    def findings(self) -> list[dict[str, Any]]:
        """Return the problems that the doctor finds."""
        done = self.root_command("doctor", "-w", "json", "--observe=1s", "--command-timeout=5s")
        assert done.stdout, done.stderr
        found = json.loads(done.stdout)["findings"]
        print("doctor:", *(json.dumps(one) for one in found), sep="\n")
        return [one for one in found if one["severity"] != "note"]


def _contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@contextlib.contextmanager
def founded(root: Path) -> Iterator[Site]:
    """Yield a running site."""
    with consecutive_ports(10) as port:
        site = Site(root, port)
        try:
            site.found()
            yield site
        finally:
            site.stop()
    assert not [log for log in root.glob("*.log") if "Traceback" in log.read_text()]
