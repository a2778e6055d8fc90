"""The commands of docs/etcd.md that start other programs, with their own ports."""

import os
import sys
from pathlib import Path

import pytest

from tests.interop.programs.harness import TRAEFIK, install, needs_traefik, run_isolated
from tests.support.guides import commands
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, needs_traefik]

USE = """
eventually() { SECONDS=0; until "$@"; do [ $SECONDS -lt 120 ] || return; sleep 1; done; }
has() { raftctl get --prefix --keys-only "$@" | grep -q .; }
drive() { python -c "from tests.interop.programs.drivers.$1 import *; import time; $2"; }

drive nixl_agent 'start("agent", ""); publish(); time.sleep(600)' &
eventually has /nixl/agents//agent/metadata

drive dynamo_node 'serve("worker"); time.sleep(600)' &
eventually has v1/instances/

eventually drive mooncake_store 'assert setup("127.0.0.1", "localhost:2379") == put("k", "v") == 0 and get("k") == "v"'

eventually test -S vineyard.sock -a -S own.sock
VINEYARD_IPC_SOCKET=vineyard.sock eventually drive vineyard_client 'put("one", 1)'
has vineyard/
VINEYARD_IPC_SOCKET=own.sock eventually drive vineyard_client 'put("one", 1)'
has vineyard/ --endpoints localhost:2479

raftctl put traefik/http/routers/teapot/service noop@internal
raftctl put traefik/http/routers/teapot/rule 'Path(`/`)'
routed() { [ "$(curl --silent --noproxy '*' --write-out '%{http_code}' localhost:8000)" = 418 ]; }
eventually routed
"""
"""Shows that each program works with what the guide has started."""


def test_each_program_works_after_the_commands_of_the_guide(tmp_path: Path) -> None:
    programs = install(tmp_path / "programs", "nixl", "dynamo", "mooncake", "vineyard")
    path = [programs.directory / "bin", Path(sys.executable).parent, Path(TRAEFIK).parent, os.environ["PATH"]]
    variables = {"PATH": os.pathsep.join(map(str, path)), "PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)}
    variables |= {"RAFTCTL_COMMAND_TIMEOUT": "60s", "UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "lo"}
    guide = "".join(command for command, _ in commands("etcd.md", "Replace a program's etcd"))
    run_isolated(guide + USE, tmp_path, **variables)
