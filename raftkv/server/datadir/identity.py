"""The identity of a member: IDs derived from the settings of the first start, and kept in the data directory.

All initial members compute the same IDs, as etcd does: the first eight bytes, big endian, of a SHA-1. A cluster moved
from etcd with the same URLs and token keeps its IDs. The header of every log segment contains the identity, so it is as
durable as the log.

After the first start, the data directory determines the identity, and the --initial-... settings are ignored: members
come and go, clusters are restored and machines are replaced. Settings that differ cause a warning. Only the name and
URL of another member of the same cluster are refused, because two processes would then act as one member.
--strict-initial-cluster also refuses a list whose other members could found a second cluster.
"""

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import NamedTuple

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.replica.runtime.failures import AUTO_REJOIN_HINT
from raftkv.replica.state.membership import Membership
from raftkv.server.config.settings import DEFAULT_PEER_URLS, DEFAULT_TOKEN, Config, StartError, check_first_start
from raftkv.transport.peer.authentication import PeerAuthenticator


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The IDs fixed at the first start. `cluster_token` distinguishes clusters with the same URLs."""

    cluster_id: int
    member_id: int
    cluster_token: str
    history: str = ""
    """The history ID; empty for a founder that has not learned it yet. A forced start replaces it."""

    @classmethod
    def decode(cls, encoded: bytes) -> "Identity":
        """Decode the identity in a log."""
        found = log_pb2.Identity.FromString(encoded)
        return cls(
            cluster_id=found.cluster_id,
            member_id=found.member_id,
            cluster_token=found.cluster_token,
            history=found.history,
        )

    def encode(self) -> bytes:
        """Encode the identity for the log."""
        return log_pb2.Identity(**asdict(self)).SerializeToString()

    def authenticator(self, membership: Membership | None = None) -> PeerAuthenticator:
        """Return an authenticator with these IDs. A founder's takes the history from `membership` once it is there."""
        if self.history or membership is None:
            return PeerAuthenticator(self.cluster_id, self.member_id, lambda: self.history)
        return PeerAuthenticator(self.cluster_id, self.member_id, lambda: membership.history)


class RestoredToken(NamedTuple):
    """The token of a cluster that --restore-from has founded. Its random part gives each restore new IDs.

    >>> RestoredToken.decode(RestoredToken("production", 42, 1000000007, ["5f0c", "c81d"]).encode())
    RestoredToken(given='production', cluster_id_of_flags=42, start_revision=1000000007, nonces=['5f0c', 'c81d'])
    """

    given: str
    """The value of --initial-cluster-token."""
    cluster_id_of_flags: int | None = None
    """The cluster ID that an empty member derives from the same flags without --restore-from."""
    start_revision: int = 0
    nonces: Sequence[str] = ()
    """The offers of the initial members (`raftkv.server.restore.restorer`)."""

    @classmethod
    def decode(cls, token: str) -> "RestoredToken":
        """Split a cluster's token. That of any other cluster has no nonces."""
        found = re.fullmatch(r"(.*)\+restored-([0-9a-f]+)-([0-9]+)((?:-[0-9a-f]+)+)", token, re.DOTALL)
        return cls(token) if found is None else cls(found[1], int(found[2], 16), int(found[3]), found[4].split("-")[1:])

    def encode(self) -> str:
        """Return the token from which the IDs are derived."""
        return f"{self.given}+restored-{self.cluster_id_of_flags:x}-{self.start_revision}-{'-'.join(self.nonces)}"


class DataLost(StartError):
    """The member has forgotten its votes or acknowledgements, and can only continue with a new ID."""

    def __init__(self, problem: str, refusal: str = "", former: Identity | None = None) -> None:
        """`refusal` is the message for an operator, with the remedy. `former` is the identity in a readable log."""
        super().__init__(f"{refusal or problem}. {AUTO_REJOIN_HINT}")
        self.problem = problem
        self.former = former


class TookPart(DataLost):
    """The member has no data, but another member knows that it has run before."""


class NotAMember(StartError):
    """The cluster has removed this member, or has not added it yet. With --wait-to-join, the member waits for that."""

    def __init__(self, problem: str, refusal: str = "") -> None:
        """`refusal` is the message for an operator, with the remedy."""
        super().__init__(refusal or problem)
        self.problem = problem


def first_members(config: Config) -> tuple[Identity, Sequence[rpc_pb2.Member]]:
    """Derive this member's identity and all initial members from the settings of a first start.

    Raises:
        StartError: the settings do not describe a cluster that contains this member.
    """
    check_first_start(config)
    token = config.initial_cluster_token
    ids = {name: member_id(urls, token) for name, urls in config.initial_cluster}
    members = [rpc_pb2.Member(ID=ids[name], peerURLs=urls) for name, urls in config.initial_cluster]
    identity = Identity(cluster_id=cluster_id(ids.values()), member_id=ids[config.name], cluster_token=token)
    return identity, members


def check_settings(config: Config, identity: Identity, members: Sequence[rpc_pb2.Member]) -> list[str]:
    """Return a warning for each setting of a later start that differs from the data directory.

    Default values are not compared.

    Raises:
        StartError: the settings are those of another one of `members`, or fail --strict-initial-cluster.
    """
    ignored = f"is ignored: it only applies to the first start. According to {config.data_dir},"
    found = [f"ignored, because this is not the first start: {problem}" for problem in config.first_start_problems]
    if config.initial_cluster_token not in (DEFAULT_TOKEN, RestoredToken.decode(identity.cluster_token).given):
        found.append(
            f"--initial-cluster-token {ignored} cluster {identity.cluster_id:x} has {identity.cluster_token!r}"
        )
    named = dict(config.initial_cluster)
    if named == {config.name: DEFAULT_PEER_URLS} and config.initial_advertise_peer_urls == DEFAULT_PEER_URLS:
        return found
    known = sorted(url for member in members for url in member.peerURLs)
    if sorted(url for urls in named.values() for url in urls) != known:
        found.append(f"--initial-cluster {ignored} the members are {', '.join(known)}")
    given = {*named.get(config.name, ()), *config.initial_advertise_peer_urls}
    # A member that has just joined does not find itself until it has caught up.
    own = next((member for member in members if identity.member_id == member.ID), None)
    if own is not None and config.strict_initial_cluster:
        _check_no_second_cluster(config, identity, members)
    if own is None or not given.isdisjoint(own.peerURLs):
        return found
    other = next((member for member in members if not given.isdisjoint(member.peerURLs)), None)
    if other is not None and config.name != own.name and not config.force_new_cluster:
        raise StartError(
            f"{config.data_dir} belongs to member {own.ID:x}, but the flags name member {other.ID:x}: "
            "use another --data-dir, or the --name and URLs it was created with"
        )
    update = f"raftctl member update {own.ID:x} --peer-urls {','.join(config.initial_advertise_peer_urls)}"
    moved = f"this member is at {', '.join(own.peerURLs)}. If it has moved, run `{update}`"
    return [*found, f"--initial-advertise-peer-urls {ignored} {moved}"]


def _check_no_second_cluster(config: Config, identity: Identity, members: Sequence[rpc_pb2.Member]) -> None:
    """Raise StartError if --initial-cluster has changed, and most of it is unknown by both name and URL."""
    listed = config.initial_cluster
    if cluster_id(member_id(urls, config.initial_cluster_token) for _, urls in listed) == identity.cluster_id:
        return
    names, known = {member.name for member in members}, {url for member in members for url in member.peerURLs}
    strangers = [name for name, urls in listed if name not in names and known.isdisjoint(urls)]
    if 2 * len(strangers) > len(listed):
        raise StartError(
            f"{config.data_dir} belongs to a cluster without {', '.join(strangers)}, which could found a second one: "
            f"list the current members ({', '.join(sorted(known))}), or use an empty data directory"
        )


def member_id(peer_urls: Iterable[str], cluster_token: str) -> int:
    """Derive a member's ID from its peer URLs, in any order, and the cluster's token."""
    return _first_eight_bytes("".join(sorted(peer_urls)).encode() + cluster_token.encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """Derive the cluster's ID from the IDs of its initial members, in any order."""
    return _first_eight_bytes(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))


def _first_eight_bytes(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")
