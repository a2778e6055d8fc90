"""All fuzz targets by name."""

from tests.unit.fuzz import archive, calls, files, network, store
from tests.unit.fuzz.target import Target

TARGETS: dict[str, Target] = {
    target.name: target
    for target in (*network.TARGETS, *files.TARGETS, *store.TARGETS, *archive.TARGETS, *calls.TARGETS)
}
