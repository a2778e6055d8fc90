"""The record of a cluster's members, users and certificates, from which all folders are written."""

import json
import re
import secrets
from dataclasses import asdict, dataclass, field
from typing import Self

from raftctl.cluster.members import Address
from raftctl.failure import BAD_ARGUMENTS, Failure

ROOT = "root"
"""Name of the administrator, and of the role with all permissions."""


@dataclass
class Inventory:
    """The contents of `ca/inventory.json`."""

    token: str = field(default_factory=lambda: secrets.token_hex(16))
    members: dict[str, Address] = field(default_factory=dict)
    founders: list[str] = field(default_factory=list)
    """The names that `cluster init` was given."""
    shared_hosts: list[str] = field(default_factory=list)
    """Further hosts in the certificates of every member."""
    users: list[str] = field(default_factory=lambda: [ROOT])
    trusted: list[int] = field(default_factory=list)
    """Generations of the CAs that are trusted: one, or two during a rotation."""
    signing: int = 1
    """Generation of the CAs that issue certificates."""
    issued: dict[str, list[int]] = field(default_factory=dict)
    """Serial numbers by member or user. They include renewed certificates, which a thief may hold."""
    revoked: list[int] = field(default_factory=list)
    """Serial numbers of revoked certificates."""

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Read the result of `encode`.

        Raises:
            ValueError: it is malformed.
        """
        fields = json.loads(data)
        try:
            return cls(**fields | {"members": {name: Address(**one) for name, one in fields["members"].items()}})
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"unexpected contents: {error}") from error

    def encode(self) -> bytes:
        """Return the inventory as JSON."""
        return json.dumps(asdict(self), indent=2).encode() + b"\n"

    @property
    def names(self) -> list[str]:
        """The names of all members and users."""
        return [*self.members, *self.users]

    def add_members(self, members: dict[str, Address]) -> None:
        """Add the members that are not listed yet.

        Raises:
            Failure: a name is invalid or taken.
        """
        for name, address in members.items():
            if name not in self.members:
                self._check_new(name)
                self.members[name] = address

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
        if name == ROOT or list(self.members) == [name]:
            raise Failure(f"the cluster cannot do without {name}: add --replace to give it a new key", BAD_ARGUMENTS)
        self.members.pop(name, None)
        self.founders = [one for one in self.founders if one != name]
        self.users = [one for one in self.users if one != name]

    def _check_new(self, name: str) -> None:
        # A name is that of a folder, and part of a common name, which has at most 64 characters.
        if not re.fullmatch(r"\w[\w.@-]{0,55}", name, re.ASCII):
            raise Failure(f"{name!r} is not a valid name: use up to 56 letters, digits and _.@-", BAD_ARGUMENTS)
        # Some file systems ignore case.
        if name.lower() in map(str.lower, self.names):
            raise Failure(f"there is already a member or user {name}: choose another name", BAD_ARGUMENTS)
