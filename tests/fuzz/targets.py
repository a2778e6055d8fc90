"""All fuzz targets by name."""

from tests.fuzz import calls, files, network, store
from tests.fuzz.target import Target

TARGETS: dict[str, Target] = {
    target.name: target for target in (*network.TARGETS, *files.TARGETS, *store.TARGETS, *calls.TARGETS)
}
