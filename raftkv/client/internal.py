"""What raftctl and the other packages of raftkv use of the client, besides its public names.

This interface is internal: it is not part of the public API, and may change in any release. Only the client and the
tests may import the private modules behind it. Each name is imported on first use, so that a short command of raftctl
loads only what it needs.
"""

# mypy: implicit-reexport
# ruff: noqa: F401

lazy from raftkv.client._core.causes import NO_RESPONSE, concerns_tls
lazy from raftkv.client._core.credentials import CA, CERTIFICATE, ENDPOINTS, KEY, read_credentials
lazy from raftkv.client._core.endpoints import (
    HTTPS,
    RELAY_MARK,
    have_credentials,
    is_local,
    split_endpoints,
    split_relayed,
    target,
    with_scheme,
)
lazy from raftkv.client._core.failover import PAUSE_SECONDS
lazy from raftkv.client._core.owners import lock_owner
lazy from raftkv.client._core.paging import MissingKeys, Pages
lazy from raftkv.client._core.relay import RELAY
lazy from raftkv.client._core.scope import RECIPE_MARK, key_bytes, key_range
lazy from raftkv.client._core.settings import FIXTURE_VARIABLE, configure
lazy from raftkv.client._core.tls import File
lazy from raftkv.client._core.variables import check_same_cluster, naming_variables
lazy from raftkv.client._process import defaults, forks, threads, uwsgi
lazy from raftkv.client._sync.connections import Connections
