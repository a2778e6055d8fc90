"""Machines on a private network, made of Linux namespaces and cgroups. They need root, but no container engine.

Invariants:
    1. Every process is in the PID namespace of the network, or in one below it. The kernel kills them all when the
       first process of the network exits, which it does when the test process closes a pipe or dies.
    2. Every process is in a cgroup below that of the network. A keeper in a session of its own removes these cgroups
       and the machines' disks afterwards.
    3. A machine can write only to its disk, the network's storage, its cgroup and the sysctls of its network namespace.
       This prevents accidents, not attacks: its root user could mount more. The kernel may also load modules for it.
"""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import uuid
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

_CGROUPS = Path("/sys/fs/cgroup")
_PREFIX = "raftkv-network-"
_SECONDS = 300
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
_HOST_FILES = ("passwd", "group", "nsswitch.conf", "os-release", "ld.so.cache", "protocols", "services", "alternatives")
"""The parts of the host's /etc that a machine gets. The rest would enable the host's services."""
_IDLE = ("sh", "-c", "sleep infinity & wait")
"""A first process that only reaps orphans."""

_BRIDGE = """
read -r pid _ </proc/self/stat
mount -t proc proc /proc
ip link set lo up
ip link add name switch address 02:00:00:00:00:fe up type bridge
ip address add 10.0.0.254/24 dev switch
echo 1 >/proc/sys/net/ipv4/ip_forward
echo "$pid"
cat >/dev/null
"""
_BOOT = """
read -r pid _ </proc/self/stat
hostname "$name"
bridge="nsenter --net=/proc/$network/ns/net"
# The kernel removes the interface of the previous boot only after a delay.
$bridge ip link delete "port$number" 2>/dev/null || true
$bridge ip link add "port$number" master switch up type veth peer name eth0 netns 1
ip link set lo up
ip link set eth0 address "$(printf 02:00:00:00:00:%02x "$number")" up
ip address add "10.0.0.$number/24" dev eth0
ip route add default via 10.0.0.254

mount --bind "$disk" "$disk"
cd "$disk"
mount -t overlay -o "lowerdir=$layers,upperdir=$disk/usr,workdir=$disk/.overlay" overlay usr
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx /proc/self/fd dev
ln -s fd/0 dev/stdin; ln -s fd/1 dev/stdout; ln -s fd/2 dev/stderr
touch dev/kmsg dev/console
mount --bind "$log" dev/console
mount -t sysfs -o ro sysfs sys
mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
[ ! -e proc/sysrq-trigger ] || mount --bind -o ro proc/sysrq-trigger proc/sysrq-trigger
eval "$mounts"
mkdir -p .host
pivot_root . .host
umount --lazy /.host
mount --make-rshared /
echo "$pid"
exec env -i PATH="$PATH" container=other "$@" >&2
"""


def cgroups_of(pid: int | str = "self") -> dict[str, Path]:
    """Return the directory of a process's cgroup in each mounted hierarchy. That of cgroup v2 is named `unified`."""
    found = {}
    for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        name = controllers.removeprefix("name=") or "unified"
        for top in (_CGROUPS / name, _CGROUPS) if name == "unified" else (_CGROUPS / name,):
            if (top / "cgroup.procs").exists():
                found[name] = top / path.lstrip("/")
                break
    return found


def _creating(parents: Mapping[str, Path], name: str) -> str:
    """Return shell commands that create a cgroup below `parents`, and enter it."""
    lines = []
    for hierarchy, parent in parents.items():
        child = shlex.quote(str(parent / name))
        lines.append(f"mkdir {child}")
        if hierarchy == "cpuset":
            lines += [f"cat {child}/../cpuset.{kind} >{child}/cpuset.{kind}" for kind in ("cpus", "mems")]
        if "cpu" in hierarchy.split(","):
            # By default, all processes of a cgroup together get as much processor time as one process beside it.
            lines.append(f"echo 4096 >{child}/cpu.shares")
        lines.append(f"echo 0 >{child}/cgroup.procs")
    return "\n".join(lines)


def _read_pid(process: subprocess.Popen[bytes], log: Path) -> int:
    assert process.stdout is not None
    with process.stdout:
        line = process.stdout.readline()
    assert line, log.read_text()
    return int(line)


def _kill(pid: int, ancestor: subprocess.Popen[bytes]) -> None:
    """Kill a process, unless the ancestor that waits for it has exited. Its ID may have been reused then."""
    if pid and ancestor.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


class Namespaces:
    """Runs programs in the namespaces and cgroups of the process `pid`, with its view of the files."""

    def __init__(self, pid: int = 0) -> None:
        self.pid = pid

    def command(self, *arguments: str | Path) -> list[str]:
        """Return a command line that runs a program here. The program is killed when that command ends."""
        assert self.pid, "the machine is not running"
        cgroups = cgroups_of(self.pid).values()
        # Otherwise the program would run as root in the namespaces of an unrelated process.
        assert any(_PREFIX in str(path) for path in cgroups), f"process {self.pid} no longer belongs to a network"
        join = "".join(f"echo 0 >{shlex.quote(str(path))}/cgroup.procs; " for path in cgroups)
        enter = f'exec nsenter --target {self.pid} --all setpriv --pdeathsig KILL "$@"'
        return ["sh", "-ec", join + enter, "sh", *map(str, arguments)]

    def start(self, *arguments: str | Path, **options: Any) -> subprocess.Popen[Any]:
        """Start a program. `options` are those of `subprocess.Popen`."""
        return subprocess.Popen(self.command(*arguments), **options)

    def attempt(self, *arguments: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a program, which may fail."""
        command = self.command(*arguments)
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=_SECONDS, check=False)

    def run(self, *arguments: str | Path, stdin: str = "") -> str:
        """Run a program, and return its output."""
        done = self.attempt(*arguments, stdin=stdin)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout


class Machine(Namespaces):
    """A machine with its own processes, address and root directory. `Network.machine` creates one."""

    def __init__(
        self, name: str, number: int, network: int, directory: Path, layers: Iterable[Path], mounts: str, unified: bool
    ) -> None:
        super().__init__()
        self.name = name
        self.address = f"10.0.0.{number}"
        self.disk = directory / "disks" / name
        """The root directory, which survives a reboot. Its `usr` may be changed only while the machine is off."""
        self.log = directory / f"{name}.log"
        """The output of the first process, and the console."""
        self._network = network
        self._mounts = mounts
        self._unified = unified
        lower = ":".join([*(str(layer / "usr") for layer in layers), "/usr"])
        self._variables = {"name": name, "number": number, "network": network, "layers": lower, "PATH": _PATH}
        self._variables |= {"disk": self.disk, "log": self.log}
        self._process: subprocess.Popen[bytes] | None = None
        self._format_disk()

    def _format_disk(self) -> None:
        for name in ("dev", "etc", "opt", "proc", "root", "run", "sys", "tmp", "usr", "var/lib", "var/log", "var/tmp"):
            (self.disk / name).mkdir(parents=True)
        (self.disk / ".overlay").mkdir()
        for name in ("tmp", "var/tmp"):
            (self.disk / name).chmod(0o1777)
        for name in ("bin", "sbin", "lib", "lib64"):
            (self.disk / name).symlink_to(f"usr/{name}")
        (self.disk / "var/run").symlink_to("../run")
        files = [file for name in _HOST_FILES if (file := Path("/etc", name)).exists()]
        subprocess.run(["cp", "--archive", *files, self.disk / "etc"], check=True)
        self.write("/etc/hostname", f"{self.name}\n")
        self.write("/etc/hosts", f"127.0.0.1 localhost\n{self.address} {self.name}\n")
        self.write("/etc/machine-id", f"{uuid.uuid4().hex}\n")

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write a file of the machine, and create its directory if necessary."""
        file = Path(f"/proc/{self.pid}/root") if self.pid else self.disk
        for part in Path(path.lstrip("/")).parts:
            file /= part
            # An absolute target would be a file of the host.
            assert not file.is_symlink(), f"{file} is a symbolic link"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(mode)

    def boot(self, *init: str) -> None:
        """Start the machine with `init` as its first process, by default an idle one."""
        assert not self.pid, "the machine is already running"
        parents, name = cgroups_of(self._network), f"{self.name}-{uuid.uuid4().hex[:8]}"
        own = {hierarchy: shlex.quote(str(parent / name)) for hierarchy, parent in parents.items()}
        if self._unified or set(own) == {"unified"}:
            mounts = [f"mount --bind {own['unified']} sys/fs/cgroup"]
        else:
            mounts = ["mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup"]
            mounts += [f"mount --mkdir --bind {own[each]} sys/fs/cgroup/{each}" for each in own if each != "unified"]
        variables = {**self._variables, "mounts": "\n".join([*mounts, self._mounts])}
        unshare = "unshare --net --mount --pid --cgroup --uts --ipc --fork --kill-child --propagation private"
        script = f'{_creating(parents, name)}\nexec {unshare} sh -ec "$@"'
        enter = ("nsenter", f"--target={self._network}", "--pid")
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*enter, "sh", "-ec", script, "sh", _BOOT, "sh", *(init or _IDLE)],
                env={name: str(value) for name, value in variables.items()},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
            )
        self.pid = _read_pid(self._process, self.log)

    def power_off(self) -> None:
        """Kill all processes of the machine, unless it is off. Writes that were not synced survive."""
        if self._process is not None:
            _kill(self.pid, self._process)
            self._process.wait(_SECONDS)
        self._process, self.pid = None, 0


class Network(Namespaces):
    """A bridge between machines. Programs that run on it see the host's files, and reach every machine."""

    address = "10.0.0.254"

    def __init__(self, pid: int, directory: Path) -> None:
        super().__init__(pid)
        self.machines: list[Machine] = []
        self.storage = directory / "disks/storage"
        """A directory that all machines can write, at the same path. It is removed with their disks."""
        self._directory = directory

    def machine(
        self,
        name: str,
        *,
        shared: Iterable[Path] = (),
        layers: Iterable[Path] = (),
        sysctls: Mapping[str, int] | None = None,
        unified: bool = False,
    ) -> Machine:
        """Return a new machine, which is off.

        Args:
            name: the host name.
            shared: directories of the host that the machine can read, at the same paths.
            layers: directories whose `usr` is laid over that of the host, such as unpacked Debian packages.
            sysctls: values that the machine reads instead of the kernel's, by names such as `vm/panic_on_oom`.
            unified: whether to mount only cgroup v2, even if the host has v1.
        """
        if unified and "unified" not in cgroups_of():
            pytest.skip("cgroup v2 is not allowed here: the host has not mounted it")
        mounts = [shlex.join(["mount", "--mkdir", "--bind", "-o", "ro", str(path), f".{path}"]) for path in shared]
        mounts.append(shlex.join(["mount", "--mkdir", "--bind", str(self.storage), f".{self.storage}"]))
        for index, (path, value) in enumerate((sysctls or {}).items()):
            mounts.append(f"echo {value} >run/sysctl{index}; mount --bind run/sysctl{index} proc/sys/{path}")
        number = len(self.machines) + 1
        self.machines.append(Machine(name, number, self.pid, self._directory, layers, "\n".join(mounts), unified))
        return self.machines[-1]


@contextlib.contextmanager
def private_network(directory: Path) -> Iterator[Network]:
    """Provide a network until the block ends. Only logs remain in `directory`. Skip the test if the host forbids it."""
    _skip_unless_permitted()
    directory = directory.resolve()
    # The keeper deletes this directory, so it must not exist yet.
    (directory / "disks").mkdir(parents=True)
    (directory / "disks/storage").mkdir()
    parents, name = cgroups_of(), f"{_PREFIX}{os.getpid()}-{uuid.uuid4().hex[:8]}"
    cgroups = shlex.join(str(parent / name) for parent in parents.values())
    keeper = f"""
        sh -ec "$1" sh "$2"
        for cgroup in {cgroups}; do
            # A cgroup stays busy for a moment after its last process has exited.
            for _ in $(seq 600); do
                if [ ! -e "$cgroup" ] || find "$cgroup" -depth -type d -delete; then break; fi
                sleep 0.1
            done
        done
        rm -rf --one-file-system "$3"
    """
    unshare = "unshare --net --mount --pid --uts --ipc --fork --kill-child --propagation slave"
    start = f'{_creating(parents, name)}\nexec {unshare} sh -ec "$1"'
    log = directory / "network.log"
    with log.open("ab") as errors:
        command = ["sh", "-c", keeper, "sh", start, _BRIDGE, str(directory / "disks")]
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, cwd="/", stdin=pipe, stdout=pipe, stderr=errors, start_new_session=True)
    with process:
        network = Network(_read_pid(process, log), directory)
        try:
            yield network
        finally:
            # A forked child of this process may hold the pipe too.
            _kill(network.pid, process)
            for machine in network.machines:
                machine.power_off()


def _skip_unless_permitted() -> None:
    if os.geteuid() != 0:
        pytest.skip("namespaces need root")
    if missing := [name for name in ("ip", "nsenter", "pivot_root", "setpriv", "unshare") if not shutil.which(name)]:
        pytest.skip(f"machines need {', '.join(missing)}: install iproute2 and util-linux")
    done = subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"namespaces are not permitted here: {done.stderr.strip()}")
    cgroups = cgroups_of().values()
    if not cgroups or not all(os.access(path, os.W_OK) for path in cgroups):
        pytest.skip(f"new cgroups are not permitted here: {_CGROUPS} is missing or read-only")


def host_state(owner: int | None = None) -> dict[str, object]:
    """Return what machines could change on the host: its sysctls, mounts, cgroups, network and processes.

    Other tests may run meanwhile, so this omits processes and cgroups that belong to neither the host's top level nor
    the networks of the process `owner`, by default this one. Skip the test if the host forbids machines.
    """
    _skip_unless_permitted()
    own = f"{_PREFIX}{owner or os.getpid()}-"
    state: dict[str, object] = {"host name": os.uname().nodename}
    for file in (*Path("/proc/sys").rglob("*"), *Path("/sys/module").glob("*/parameters/*")):
        with contextlib.suppress(OSError, UnicodeDecodeError):
            # The others are counters.
            if file.stat().st_mode & 0o200 and file.name != "ns_last_pid":
                state[str(file)] = file.read_text()
    state["mounts"] = Path("/proc/self/mounts").read_text()
    for command in ("ip -brief address", "ip route", "iptables-legacy-save", "iptables-nft-save"):
        if shutil.which(command.split()[0]):
            output = subprocess.run(command.split(), capture_output=True, text=True, check=True).stdout
            state[command] = [line for line in output.splitlines() if not line.startswith(("#", ":"))]
    parents = {*cgroups_of().values(), _CGROUPS, *_CGROUPS.glob("*/")}
    children = (child for parent in parents for child in parent.glob("*/"))
    state["cgroups"] = sorted(str(each) for each in children if own in each.name or _PREFIX not in each.name)
    state["processes"] = [process.name for process in Path("/proc").glob("[0-9]*") if _mentions(process, own)]
    return state


def _mentions(process: Path, text: str) -> bool:
    try:
        return any(text.encode() in (process / name).read_bytes() for name in ("cgroup", "cmdline"))
    except OSError:
        return False
