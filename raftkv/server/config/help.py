"""What `raftkv --help` and `raftkv --version` print."""

import os
import platform
import sys
from collections.abc import Sequence

from click import HelpFormatter

from raftkv import ETCD_API_VERSION
from raftkv.server.config.flags import FLAGS, PUBLIC, SETTINGS
from raftkv.system.build_info import VERSION

_TEXT = """\
Run one member of a raftkv cluster: an etcd v3 key-value store, replicated with Raft.

Flags can also be set in the environment (RAFTKV_NAME or ETCD_NAME for --name) or in a YAML file (name: …). \
A flag takes precedence over the environment, and RAFTKV_ variables over the file, which ETCD_ variables must not \
contradict. All flags of etcd 3.4 to 3.7 are accepted."""
_GENERAL = [
    (
        "--config-file FILE",
        "YAML file with the names of flags as keys. Also RAFTKV_CONFIG_FILE.  [/etc/raftkv.yaml if present]",
    ),
    ("--version", "Print the versions and exit."),
    ("-h, --help", "Show this message and exit."),
]
_EXAMPLES = """\b
Examples:
  raftkv
      one member: clients on http://localhost:2379, data in ./default.raftkv
  raftkv --name n1 \\
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.0.0.1:2379 \\
      --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://10.0.0.1:2380 \\
      --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380
      one of three members; the others differ in --name and their own URLs
  raftkv --config-file n1.yaml
      the same settings from a file; etcd's files also work"""


def versions() -> str:
    """Return the versions of raftkv, of the etcd API and of Python."""
    lines = [f"raftkv {VERSION}", f"etcd Version: {ETCD_API_VERSION}"]
    # When run as `etcd`, print etcd's line first: some installers read the version from the first line.
    if os.path.basename(sys.argv[0]) == "etcd":
        lines.reverse()
    return "\n".join([*lines, f"Python {platform.python_version()}"])


def shown_default(flag: str) -> str:
    """Return the default of a setting as text."""
    default, shown = SETTINGS[flag].default, SETTINGS[flag].metadata["shown"]
    if shown or (not default and default != 0):
        return shown or "none"
    if isinstance(default, bool):
        return str(default).lower()
    return ",".join(default) if isinstance(default, tuple) else str(default)


def groups() -> dict[str, list[str]]:
    """Return the flags of all public settings by the title of their group."""
    found: dict[str, list[str]] = {}
    for flag in PUBLIC:
        if title := SETTINGS[flag].metadata["group"]:
            flags = found[title] = []
        flags.append(flag)
    return found


def help_text(commands: Sequence[tuple[str, str]]) -> str:
    """Return the help text, as wide as the terminal. `commands` contains the usage and summary of each command."""
    formatter = HelpFormatter(max_width=120)
    formatter.write_usage("raftkv", "[FLAGS]")
    formatter.write_usage("raftkv", "COMMAND [ARGS]...", prefix="       ")
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_text(_TEXT)
    with formatter.section("Commands"):
        formatter.write_dl(commands)
    for title, flags in groups().items():
        with formatter.section(title):
            records = [
                (f"--{flag} {FLAGS[flag].metavar}", f"{SETTINGS[flag].metadata['help']}  [{shown_default(flag)}]")
                for flag in flags
            ]
            formatter.write_dl(records, col_max=36)
    with formatter.section("General"):
        formatter.write_dl(_GENERAL)
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_text(_EXAMPLES)
    return formatter.getvalue().rstrip()
