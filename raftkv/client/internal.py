"""What raftctl and the other packages of raftkv use of the client, besides its public names.

This interface is internal: it is not part of the public API, and may change in any release. Only the client and the
tests may import the private modules behind it. Each name is imported on first use, so that a short command of raftctl
loads only what it needs.
"""

# mypy: implicit-reexport
# ruff: noqa: F401

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv.client._core.causes import NO_RESPONSE, concerns_tls
    from raftkv.client._core.credentials import CA, CERTIFICATE, ENDPOINTS, KEY, read_credentials
    from raftkv.client._core.endpoints import (
        HTTPS,
        RELAY_MARK,
        have_credentials,
        is_local,
        split_endpoints,
        split_relayed,
        target,
        with_scheme,
    )
    from raftkv.client._core.failover import PAUSE_SECONDS
    from raftkv.client._core.owners import lock_owner
    from raftkv.client._core.paging import MissingKeys, Pages
    from raftkv.client._core.relay import RELAY
    from raftkv.client._core.scope import RECIPE_MARK, key_bytes, key_range
    from raftkv.client._core.settings import FIXTURE_VARIABLE, configure
    from raftkv.client._core.tls import File
    from raftkv.client._core.variables import check_same_cluster, naming_variables
    from raftkv.client._process import defaults, forks, threads, uwsgi
    from raftkv.client._sync.connections import Connections

_MODULES = {
    "_core.causes": "NO_RESPONSE concerns_tls",
    "_core.credentials": "CA CERTIFICATE ENDPOINTS KEY read_credentials",
    "_core.endpoints": "HTTPS RELAY_MARK have_credentials is_local split_endpoints split_relayed target with_scheme",
    "_core.failover": "PAUSE_SECONDS",
    "_core.owners": "lock_owner",
    "_core.paging": "MissingKeys Pages",
    "_core.relay": "RELAY",
    "_core.scope": "RECIPE_MARK key_bytes key_range",
    "_core.settings": "FIXTURE_VARIABLE configure",
    "_core.tls": "File",
    "_core.variables": "check_same_cluster naming_variables",
    "_process": "defaults forks threads uwsgi",
    "_sync.connections": "Connections",
}
"""The names above, by their modules."""

# Hidden from type checkers, which would otherwise accept any name.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        for module, names in _MODULES.items():
            if name in names.split():
                # Unlike `import_module`, this also imports a name that is a submodule.
                found = globals()[name] = getattr(__import__(f"raftkv.client.{module}", fromlist=[name]), name)
                return found
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
