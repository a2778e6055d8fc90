"""All fuzz targets by name."""

from tests.unit.fuzz import archive, calls, files, network, peer_client, store, tls
from tests.unit.fuzz.target import Target

NETWORK = (*network.TARGETS, *tls.TARGETS, *peer_client.TARGETS, *calls.TARGETS)
"""The targets for data from clients and other members."""
TARGETS: dict[str, Target] = {
    target.name: target for target in (*NETWORK, *files.TARGETS, *store.TARGETS, *archive.TARGETS)
}
