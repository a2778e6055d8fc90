"""The promises of SECURITY.md about the sources and the default settings."""

import ast
import re

import pytest
import yaml

from raftkv.load.policy import ALL_UNAUTHENTICATED_BYTES, ONE_UNAUTHENTICATED_BYTES
from raftkv.server.config.help import shown_default
from tests.support.paths import ROOT
from tests.support.promises import SECURITY


@pytest.mark.slow
def test_no_code_can_execute_its_input() -> None:
    """Guarantees: inert-input."""
    found = set()
    for path in (*(ROOT / "raftkv").rglob("*.py"), *(ROOT / "cli").rglob("*.py")):
        source = path.read_bytes()
        # Parsing every file would take seconds.
        if not re.search(rb"\b(pickle|marshal|shelve|yaml|eval|exec)\b", source):
            continue
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Import(names=names):
                    found |= {alias.name for alias in names} & {"pickle", "marshal", "shelve"}
                case ast.ImportFrom(module="pickle" | "marshal" | "shelve" as module):
                    found.add(module)
                case ast.ImportFrom(module="yaml", names=names):
                    found |= {alias.name for alias in names if "load" in alias.name.lower()}
                case ast.Name(id="eval" | "exec" as name):
                    found.add(name)
                case ast.Attribute(value=ast.Name(id="yaml"), attr=name) if re.search("(?i)load|compose", name):
                    found.add(f"{path.name}: {name}")
    # That module takes only the events of the parser.
    assert found == {"yaml_reader.py: CSafeLoader"}


def test_the_default_limits_are_the_documented_ones() -> None:
    """Guarantees: bounded-strangers."""
    assert f"memory budget or {ALL_UNAUTHENTICATED_BYTES >> 20} MiB" in SECURITY
    assert f"that or {ONE_UNAUTHENTICATED_BYTES >> 20} MiB" in SECURITY


def test_the_default_addresses_are_local() -> None:
    """Guarantees: local-defaults."""
    assert shown_default("listen-client-urls") == "http://localhost:2379"
    assert shown_default("listen-peer-urls") == "http://localhost:2380"
    assert shown_default("listen-metrics-urls") == "none"


def test_the_image_keeps_the_default_addresses_and_compose_names_its_own() -> None:
    """Guarantees: local-defaults."""
    assert not re.search(r"(?i)listen.\w+.urls", (ROOT / "Dockerfile").read_text())
    for service in yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"].values():
        assert all(port.startswith("127.0.0.1:") for port in service["ports"])
        # The settings of the profile `tls` are generated.
        if service["profiles"] != ["tls"]:
            assert service["environment"]["RAFTKV_LISTEN_CLIENT_URLS"] == "http://0.0.0.0:2379"
            assert service["environment"]["RAFTKV_LISTEN_PEER_URLS"] == "http://0.0.0.0:2380"


def test_no_container_has_privileges() -> None:
    """Guarantees: hardened-deployment."""
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
    assert services
    for service in services.values():
        assert (service["user"], service["read_only"], service["cap_drop"]) == ("2379:2379", True, ["ALL"])
        assert service["security_opt"] == ["no-new-privileges:true"]
        assert not service.keys() & {"cap_add", "privileged"}


def test_every_dependency_is_pinned_with_a_hash() -> None:
    """Guarantees: hardened-deployment."""
    locks = "".join(lock.read_text() for lock in (ROOT / "requirements").rglob("*.lock"))
    requirements = locks.replace("\\\n", "").splitlines()
    assert requirements
    assert [line for line in requirements if not re.match(r"\S+==.*--hash=sha256:", line)] == []
