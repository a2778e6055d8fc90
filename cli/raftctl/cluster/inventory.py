"""The record of a cluster's members, users and certificates, from which all folders are written."""

import hashlib
import itertools
import json
import os
import re
import secrets
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, is_dataclass
from typing import Any, Self, get_args, get_origin

from raftctl.cluster.members import Address
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftkv.protocol.tls_report import series

ROOT = "root"
"""Name of the administrator, and of the role with all permissions."""
MEMBER_PREFIX = "member:"
"""Start of a member's common name. No user of `cluster grant` has a colon, so a member has no permissions."""
_SERIAL_TOP_BIT = 1 << 158
"""A serial number is positive, and has at most 20 bytes (RFC 5280, 4.1.2.2)."""
_SYSTEM_DATA_DIR = "/var/lib/raftkv"
"""Default data directory, which is also that of the systemd unit."""


@dataclass
class Inventory:
    """The contents of `ca/inventory.json`."""

    token: str = field(default_factory=lambda: secrets.token_hex(16))
    members: dict[str, Address] = field(default_factory=dict)
    founders: list[str] = field(default_factory=list)
    """The names that `cluster init` was given, unless they have been removed since."""
    joined: list[str] = field(default_factory=list)
    """The other members that the cluster has listed."""
    removed: list[str] = field(default_factory=list)
    """Members that the cluster no longer lists. They keep their folders until they are revoked."""
    moving: dict[str, Address] = field(default_factory=dict)
    """The earlier address of each member whose move the cluster has not completed."""
    data_parent: str = ""
    """Directory that holds the data directories of new members; empty: they get the default one."""
    data_dirs: dict[str, str] = field(default_factory=dict)
    """The data directory of each member."""
    shared_hosts: list[str] = field(default_factory=list)
    """Further hosts in the certificates of every member."""
    users: list[str] = field(default_factory=lambda: [ROOT])
    trusted: list[int] = field(default_factory=list)
    """Generations of the CAs that are trusted: one, or two during a rotation."""
    lost: list[int] = field(default_factory=list)
    """Generations of the CAs whose keys are lost."""
    signing: int = 1
    """Generation of the CAs that issue certificates."""
    issued: dict[str, list[int]] = field(default_factory=dict)
    """Serial numbers by member or user. They include renewed certificates, which a thief may hold."""
    revoked: list[int] = field(default_factory=list)
    """Revoked serial numbers, and revoked series of them."""

    @classmethod
    def decode(cls, text: str) -> Self:
        """Read the result of `encode`.

        Raises:
            ValueError: it is malformed.
        """
        try:
            fields = json.loads(text, object_pairs_hook=_without_repeats)
            for key in ("members", "moving"):
                fields[key] = {name: Address(**one) for name, one in fields[key].items()}
            inventory = cls(**fields)
        except (AttributeError, KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"unexpected contents: {error}") from error
        # A serial number in quotes, for example, would no longer be revoked.
        for name, kind in cls.__annotations__.items():
            if not _has_type(getattr(inventory, name), kind):
                raise ValueError(f"{name} has a value of the wrong type")
        return inventory

    def encode(self) -> bytes:
        """Return the inventory as JSON."""
        return json.dumps(asdict(self), indent=2).encode() + b"\n"

    @property
    def names(self) -> list[str]:
        """The names of all members and users."""
        return [*self.members, *self.users]

    @property
    def current(self) -> dict[str, Address]:
        """The members that the cluster has, or is about to get."""
        return {name: address for name, address in self.members.items() if name not in self.removed}

    def series(self, common_name: str) -> int:
        """Return the series of the serial numbers for a common name: its first one that is not revoked.

        Every copy of the directory that knows the same revocations computes the same series.
        """
        return next(one for one in self._all_series(common_name) if one not in self.revoked)

    def was_revoked(self, common_name: str) -> bool:
        """Return whether a common name has ever been revoked."""
        return next(self._all_series(common_name)) in self.revoked

    def _all_series(self, common_name: str) -> Iterator[int]:
        for number in itertools.count():
            digest = hashlib.sha256(f"{self.token} {common_name} {number}".encode()).digest()
            yield series(_SERIAL_TOP_BIT | int.from_bytes(digest) % _SERIAL_TOP_BIT)

    def is_revoked(self, serial: int) -> bool:
        """Return whether a certificate is revoked, by itself or with its series."""
        return serial in self.revoked or series(serial) in self.revoked

    def revoke(self, name: str) -> None:
        """Revoke all certificates of a member or user, including those that other copies have issued."""
        common_name = MEMBER_PREFIX + name if name in self.members else name
        # Programs that know no series still honour the single numbers.
        self.revoked = sorted({*self.revoked, self.series(common_name), *self.issued.pop(name, ())})

    def add_members(self, members: dict[str, Address]) -> None:
        """Add the members that are not listed yet.

        Raises:
            Failure: a name is invalid or taken.
        """
        for name, address in members.items():
            if name not in self.members:
                self._check_new(name)
                self.members[name] = address
                self.place_data(name)
            if name in self.removed:
                self.removed.remove(name)

    def move(self, name: str, address: Address) -> None:
        """Give a member another address.

        Raises:
            Failure: there is no such member.
        """
        if name not in self.current:
            raise Failure(f"there is no member {name}: choose from {', '.join(self.current)}", BAD_ARGUMENTS)
        if address != self.members[name]:
            self.moving.setdefault(name, self.members[name])
            self.members[name] = address
            self.place_data(name)

    def place_data(self, name: str) -> None:
        """Choose a member's data directory, unless it has one that no other member on its host uses."""
        host = self.members[name].host
        taken = {self.data_dirs.get(other) for other, one in self.members.items() if other != name and one.host == host}
        usual = os.path.join(self.data_parent, name) if self.data_parent else _SYSTEM_DATA_DIR
        choices = (self.data_dirs.get(name, usual), f"{usual}-{name}")
        self.data_dirs[name] = choices[choices[0] in taken]

    def add_user(self, name: str) -> None:
        """Add a user.

        Raises:
            Failure: the name is invalid or taken.
        """
        self._check_new(name)
        self.users.append(name)

    def remove(self, name: str) -> None:
        """Remove a listed member or user.

        Raises:
            Failure: it is root, or the only member.
        """
        if name == ROOT or list(self.current) == [name]:
            raise Failure(f"the cluster cannot do without {name}: add --replace to give it a new key", BAD_ARGUMENTS)
        for table in (self.members, self.moving, self.data_dirs):
            table.pop(name, None)
        for names in (self.founders, self.joined, self.removed, self.users):
            if name in names:
                names.remove(name)

    def _check_new(self, name: str) -> None:
        # A name is that of a folder, and part of a common name, which has at most 64 characters.
        if not re.fullmatch(r"\w[\w.@-]{0,55}", name, re.ASCII):
            raise Failure(f"{name!r} is not a valid name: use up to 56 letters, digits and _.@-", BAD_ARGUMENTS)
        # Some file systems ignore case.
        if name.lower() in map(str.lower, self.names):
            raise Failure(f"there is already a member or user {name}: choose another name", BAD_ARGUMENTS)


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = {}
    for name, value in pairs:
        if name in fields:
            raise ValueError(f"{name!r} occurs twice")
        fields[name] = value
    return fields


def _has_type(value: Any, kind: Any) -> bool:
    if type(value) is not (get_origin(kind) or kind):
        return False
    if is_dataclass(kind):
        return all(_has_type(getattr(value, name), one) for name, one in kind.__annotations__.items())
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return all(_has_type(one, get_args(kind)[-1]) for one in items)
