"""Assembles images from files of this machine, because the Dockerfile needs a registry and a container engine.

The image of raftkv has the Dockerfile's paths, commands, defaults and user. In place of Debian, it has this Python and
a few tools. Only its last layer depends on the checkout.
"""

import compileall
import hashlib
import importlib.metadata
import io
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from collections.abc import Iterable
from pathlib import Path

import raftctl
import raftkv
from tests.support.nodes.registry import push
from tests.support.paths import ROOT
from tests.support.programs import etcd_build

_TOOLS = "sh bash env cat chmod cp date df du grep head id ls mkdir mv rm sleep tar test touch true"
_ENVIRONMENT = Path("/opt/raftkv")
_PACKAGES = _ENVIRONMENT / f"lib/python{sysconfig.get_python_version()}/site-packages"
_VARIABLES = ["PATH=/usr/local/bin:/usr/bin:/bin", "LANG=C.UTF-8"]


class _Layer(tarfile.TarFile):
    """A tar file whose entries belong to root, and are readable for everyone unless stated otherwise."""

    def entry(self, path: Path | str, content: bytes = b"", **attributes: object) -> None:
        info = tarfile.TarInfo(str(path).lstrip("/"))
        info.size = len(content)
        for name, value in attributes.items():
            setattr(info, name, value)
        self.addfile(info, io.BytesIO(content))

    def copy(self, source: Path, path: Path) -> None:
        # Bytecode is valid only while its source keeps its time.
        self.entry(path, source.read_bytes(), mode=0o755, mtime=int(source.stat().st_mtime))

    def link(self, path: Path | str, target: Path | str) -> None:
        self.entry(path, type=tarfile.SYMTYPE, linkname=str(target))


def _files(directory: Path) -> list[Path]:
    return sorted(file for file in directory.rglob("*") if file.is_file() and ".opt-" not in file.name)


def _libraries(programs: Iterable[Path]) -> set[Path]:
    listing = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    return {Path(path) for path in re.findall(r"(/\S+) \(0x", listing) if "site-packages" not in path}


def _base() -> Path:
    """Return the layer with Python, the tools and raftkv's dependencies. It is built once for each version of them."""
    lock = "".join((ROOT / f"requirements/{name}.lock").read_text() for name in ("run", "age"))
    python = Path(sys.executable).resolve()
    digest = hashlib.sha256(f"{lock}{python}{sys.version}{Path(__file__).read_text()}".encode()).hexdigest()
    built = etcd_build.CACHE / f"base-image-{digest[:12]}.tar"
    if built.exists():
        return built
    library = Path(sysconfig.get_path("stdlib"))
    unused = re.compile(r"site-packages|test|idlelib|ensurepip|config-.*")
    modules = [file for file in _files(library) if not unused.fullmatch(file.relative_to(library).parts[0])]
    tools = [Path(shutil.which(name, path="/usr/bin:/bin") or name) for name in _TOOLS.split()]
    with tempfile.TemporaryDirectory(dir=etcd_build.CACHE) as scratch:
        packages = Path(scratch, "packages")
        _copy_distributions(set(re.findall(r"^([\w-]+)==", lock, re.MULTILINE)) - {"setuptools", "wheel"}, packages)
        # The root of a container may be read-only.
        compileall.compile_dir(packages, quiet=1)
        extensions = [file for file in (*modules, *_files(packages)) if file.suffix == ".so"]
        with _Layer(Path(scratch, "layer"), "w") as layer:
            for file in (python, *modules, *tools, *sorted(_libraries([python, *tools, *extensions]))):
                layer.copy(file, file)
            for file in _files(packages):
                layer.copy(file, _PACKAGES / file.relative_to(packages))
            for path in ("/usr/local/bin/python3", "/usr/local/bin/python", _ENVIRONMENT / "bin/python"):
                if Path(path) != python:
                    layer.link(path, python)
            layer.link("/bin", "usr/bin")
            layer.entry(_ENVIRONMENT / "pyvenv.cfg", f"home = {python.parent}\n".encode())
            layer.entry("/etc/passwd", b"root:x:0:0:root:/root:/bin/sh\n")
            layer.entry("/tmp", type=tarfile.DIRTYPE, mode=0o1777)
        Path(scratch, "layer").rename(built)
    return built


def _copy_distributions(names: set[str], target: Path) -> None:
    for distribution in importlib.metadata.distributions():
        if re.sub(r"[_.]", "-", distribution.name.lower()) in names:
            for file in distribution.files or ():
                if ".." not in file.parts and file.suffix != ".pyc":
                    (target / file).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(file.locate(), target / file)


def push_pause(registry: Path) -> str:
    """Add the image that holds the namespaces of a pod, and return its reference."""
    return push(registry, "pause", [_base()], {"Env": _VARIABLES, "Entrypoint": ["sleep", "infinity"]})


def push_raftkv(registry: Path) -> str:
    """Add the image of the form of raftkv under test, and return its reference."""
    dockerfile = (ROOT / "Dockerfile").read_text()
    with tempfile.NamedTemporaryFile() as file:
        with _Layer(file.name, "w") as layer:
            for package in (raftkv, raftctl):
                directory, name = Path(package.__path__[0]), package.__name__
                compileall.compile_dir(directory, quiet=1)
                for module in _files(directory):
                    layer.copy(module, _PACKAGES / name / module.relative_to(directory))
                script = f"#!{_ENVIRONMENT}/bin/python\nfrom {name}.main import main\nraise SystemExit(main())\n"
                layer.entry(_ENVIRONMENT / "bin" / name, script.encode(), mode=0o755)
                layer.link(f"/usr/local/bin/{name}", _ENVIRONMENT / "bin" / name)
            # The compiled modules share one library, which lies beside the package.
            for library in Path(raftkv.__path__[0]).parent.glob("raftkv__mypyc.*"):
                layer.copy(library, _PACKAGES / library.name)
            for target, path in re.findall(r"ln -s (\S+) (/usr/local/bin/\w+)", dockerfile):
                layer.link(path, target)
            for path in ("/data", "/backup"):
                layer.entry(path, type=tarfile.DIRTYPE, mode=0o700, uid=2379, gid=2379)
            defaults = re.findall(r"^ +'(.+: .+)' \\$", dockerfile, re.MULTILINE)
            layer.entry("/etc/raftkv.yaml", "".join(f"{line}\n" for line in defaults).encode())
        config = {"Env": _VARIABLES, "WorkingDir": "/data", "Volumes": {"/data": {}}, "Cmd": ["raftkv"]}
        return push(registry, "raftkv", [_base(), Path(file.name)], config)


def push_etcd(registry: Path) -> str:
    """Add an image with the etcd that tests compare with, and return its reference."""
    with tempfile.NamedTemporaryFile() as file:
        with _Layer(file.name, "w") as layer:
            layer.copy(Path(etcd_build.find("etcd")), Path("/usr/local/bin/etcd"))
        return push(registry, "etcd", [_base(), Path(file.name)], {"Env": _VARIABLES, "Cmd": ["etcd"]})
