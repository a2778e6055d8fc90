"""The file system that holds a member's data, for the program as well as for the simulation."""

from raftkv.replica.persistence.disk_space import RESERVE_BYTES
from raftkv.server.datadir.quarantine import Quarantine
from raftkv.store.wal.retired import delete_retired
from raftkv.system.disk import Disk


class DataVolume:
    """The `Volume` of a member's directory."""

    def __init__(self, disk: Disk, member_directory: str, reserve_bytes: int = RESERVE_BYTES) -> None:
        self._disk = disk
        self._directory = member_directory
        self._quarantine = Quarantine(disk, member_directory)
        self.reserve_bytes = reserve_bytes

    def free_bytes(self) -> int:
        return self._disk.free_bytes(self._directory)

    def free_inodes(self) -> int:
        return self._disk.free_inodes(self._directory)

    def quarantined_bytes(self) -> int:
        return self._quarantine.expendable_bytes()

    def delete_retired(self) -> None:
        delete_retired(self._disk, f"{self._directory}/wal")
        self._disk.release_space(self._directory)

    def delete_quarantined(self, wanted_bytes: int) -> None:
        self._quarantine.make_room(wanted_bytes)
