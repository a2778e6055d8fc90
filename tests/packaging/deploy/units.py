"""Machines that boot a real systemd, and on which raftkv is installed with the commands of the guide."""

import json
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

from raftkv.testing import until
from tests.support.machines import Network
from tests.support.paths import ROOT
from tests.support.programs.foreign import install_python, micromamba
from tests.support.programs.installation import PIP, pins, run

SYSTEMD = Path("/lib/systemd/systemd")
GUIDE = (ROOT / "docs/cluster.md").read_text()
RUNBOOK = (ROOT / "docs/runbook.md").read_text()
SETTINGS = "/etc/raftkv/raftkv.env"
SECONDS = 240
"""Time within which a machine must reach an expected state."""
_MASKED = """
    systemd-udevd.service systemd-udevd-control.socket systemd-udevd-kernel.socket systemd-udev-trigger.service
    systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service systemd-random-seed.service
    systemd-journald-audit.socket systemd-logind.service systemd-tmpfiles-setup.service systemd-firstboot.service
    systemd-tmpfiles-setup-dev.service systemd-remount-fs.service getty.target dbus.service dbus.socket timers.target
    dev-hugepages.mount dev-mqueue.mount proc-sys-fs-binfmt_misc.automount sys-fs-fuse-connections.mount
    sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount
"""
"""Units that would act on the host's kernel, or that the test does not need."""


def block(containing: str, page: str = GUIDE) -> str:
    """Return the only code block of a page that contains a text."""
    (found,) = (one for one in re.findall(r"^```\w*\n(.*?)^```$", page, re.MULTILINE | re.DOTALL) if containing in one)
    return str(found)


def download_packages(directory: Path) -> Path:
    """Gather what the guide installs, because the machines cannot reach an index. Return `directory`."""
    to_build = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    directory.mkdir()
    run(*PIP, "download", "--quiet", *pins("run"), *to_build, cwd=directory)
    shutil.copy(micromamba(), directory / "micromamba")
    install_python(directory / "unused", "--download-only", CONDA_PKGS_DIRS=str(directory / "conda"))
    return directory


class Server:
    """A machine for the member with the same name."""

    def __init__(self, network: Network, name: str, packages: Path, *, unified: bool) -> None:
        """Prepare the disk. `unified` gives systemd cgroup v2, and otherwise the hierarchies that the host has."""
        self.name = name
        self.machine = network.machine(name, shared=[packages], unified=unified)
        self.client_url = f"https://{self.machine.address}:2379"
        self.peer_url = f"https://{self.machine.address}:2380"
        self._packages = packages
        disk = self.machine.disk
        for directory in ("etc/systemd/system", "var/log/journal"):
            (disk / directory).mkdir(parents=True)
        for unit in _MASKED.split():
            (disk / "etc/systemd/system" / unit).symlink_to("/dev/null")
        self.machine.write("/etc/systemd/journald.conf", "[Journal]\nReadKMsg=no\nAudit=\nSystemMaxUse=64M\n")
        clone = disk / "root/raftkv"
        self.folders = clone / "raftkv-cluster"
        """The directory of `raftctl cluster`, if the operator works on this machine."""
        for folder in ("raftkv", "cli", "deploy"):
            shutil.copytree(ROOT / folder, clone / folder, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
        for file in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
            shutil.copy(ROOT / file, clone)

    def boot(self) -> None:
        """Start the machine, and wait until it has reached multi-user.target."""
        self.machine.boot(str(SYSTEMD), "--unit=multi-user.target")
        self.wait_for(unit="multi-user.target", ActiveState="active")

    def shut_down(self) -> None:
        """Let systemd stop all units and the machine."""
        self.machine.attempt("systemctl", "start", "--no-block", "poweroff.target")
        until(lambda: not Path(f"/proc/{self.machine.pid}").exists(), f"{self.name} is off", SECONDS, pause=0.5)
        self.machine.power_off()

    def shell(self, script: str) -> str:
        """Run commands as root in the clone, and return their output."""
        pip = ("PIP_NO_INDEX=1", f"PIP_FIND_LINKS={self._packages}", "RAFTKV_PURE=1")
        conda = ("MAMBA_OFFLINE=true", "CONDA_PKGS_DIRS=/root/conda")
        path = f"PATH=/usr/sbin:/usr/bin:/opt/raftkv/bin:{self._packages}"
        variables = (path, "HOME=/root", "RAFTCTL_COMMAND_TIMEOUT=1m", *pip, *conda)
        return self.machine.run("env", "-i", "-C", "/root/raftkv", *variables, "sh", "-ec", script)

    def install(self, like: Server | None = None) -> None:
        """Install raftkv, with a metrics port.

        To save time, /opt can be copied from the machine `like` instead of being built again.
        """
        commands = block("useradd").splitlines()
        if like is None:
            self.machine.run("cp", "--archive", self._packages / "conda", "/root")
        else:
            subprocess.run(["cp", "--archive", like.machine.disk / "opt", self.machine.disk], check=True)
            commands = [one for one in commands if "/opt/" not in one]
        self.shell("\n".join(commands))
        self.configure(f"RAFTKV_LISTEN_METRICS_URLS=http://{self.machine.address}:2381")

    def receive(self, operator: Server) -> None:
        """Install this member's folder from the operator's machine. Root's credentials come along for the checks."""
        archive = operator.shell(f"cd raftkv-cluster; tar -c -C members {self.name} -C ../users root | base64")
        self.machine.run("sh", "-ec", "base64 -d | tar -x -C /root/raftkv", stdin=archive)
        self.shell(block("chgrp").replace("n1", self.name))

    def configure(self, lines: str) -> None:
        """Append to the settings."""
        self.machine.run("tee", "--append", SETTINGS, stdin=f"{lines}\n")

    def enable(self) -> None:
        """Enable and start the unit, without waiting for it."""
        self.shell(block("enable --now").replace("--follow", "--no-pager"))

    def show(self, unit: str = "raftkv") -> dict[str, str]:
        """Return the properties of a unit; none while systemd does not respond."""
        lines = self.machine.attempt("systemctl", "show", unit).stdout.splitlines()
        return dict(line.split("=", 1) for line in lines if "=" in line)

    def wait_for(self, unit: str = "raftkv", **patterns: str) -> dict[str, str]:
        """Wait until properties of a unit match regular expressions from their beginning, and return all."""
        shown: dict[str, str] = {}

        def matches() -> bool:
            shown.update(self.show(unit))
            return all(re.match(pattern, shown.get(name, "")) for name, pattern in patterns.items())

        try:
            until(matches, "", SECONDS, pause=0.5)
        except TimeoutError:
            found = {name: shown.get(name) for name in patterns}
            log = self.machine.attempt("journalctl", "--lines=60").stdout
            raise AssertionError(f"{self.name}: {unit} has {found}, not {patterns}\n{log}") from None
        return shown

    def wait_serving(self) -> dict[str, str]:
        """Wait until the member is an active voter, and return the properties of its unit."""
        return self.wait_for(ActiveState="active", StatusText="serving as (the leader|a follower)")

    def journal(self, *filters: str) -> list[str]:
        """Return the member's messages that pass the filters of journalctl."""
        self.machine.run("journalctl", "--sync")
        entries = self.machine.run("journalctl", "--identifier=raftkv", "--output=json", "--all", *filters)
        return [json.loads(entry)["MESSAGE"] for entry in entries.splitlines()]
