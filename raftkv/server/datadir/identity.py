"""The identity of a member: IDs derived from the settings of the first start, and kept in the data directory.

All initial members compute the same IDs, as etcd does: the first eight bytes, big endian, of a SHA-1. A cluster moved
from etcd with the same URLs and token keeps its IDs. The header of every log segment contains the identity, so it is as
durable as the log.

After the first start, the data directory determines the identity, and the --initial-... settings are ignored: members
come and go, clusters are restored and machines are replaced. Settings that differ cause a warning. Only the name and
URL of another member of the same cluster are refused, because two processes would then act as one member.
"""

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import NamedTuple

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.replica.state.membership import Membership
from raftkv.server.config.settings import DEFAULT_PEER_URLS, DEFAULT_TOKEN, Config, StartError, check_first_start
from raftkv.system import quoting
from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.histories import is_agreed, same_history


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The IDs fixed at the first start. `cluster_token` distinguishes clusters with the same URLs."""

    cluster_id: int
    member_id: int
    cluster_token: str
    history: str = ""
    """The history ID; until it is agreed, empty or the hash of a restore. A forced start replaces it."""
    ancestors: tuple[str, ...] = ()
    """The histories from which this one was forced, directly or in several steps, oldest first."""

    @classmethod
    def decode(cls, encoded: bytes) -> Identity:
        """Decode the identity in a log."""
        return cls.from_message(log_pb2.Identity.FromString(encoded))

    @classmethod
    def from_message(cls, found: log_pb2.Identity) -> Identity:
        """Return the identity that a peer has sent."""
        return cls(
            cluster_id=found.cluster_id,
            member_id=found.member_id,
            cluster_token=found.cluster_token,
            history=found.history,
            ancestors=tuple(found.ancestors),
        )

    def encode(self) -> bytes:
        """Encode the identity for the log."""
        return self.message().SerializeToString()

    def message(self) -> log_pb2.Identity:
        """Return the identity as it is sent to a peer."""
        return log_pb2.Identity(**asdict(self))

    @property
    def given_token(self) -> str:
        """The --initial-cluster-token with which the cluster was founded or restored."""
        return RestoredToken.decode(self.cluster_token).given

    def shares_history(self, other: Identity | log_pb2.Identity) -> bool:
        """Return whether another member belongs to the same cluster and history."""
        return self.cluster_id == other.cluster_id and same_history(self.history, other.history)

    def authenticator(self, membership: Membership | None = None) -> PeerAuthenticator:
        """Return an authenticator with these IDs. It takes a history that is not agreed yet from `membership`."""
        if is_agreed(self.history) or membership is None:
            return PeerAuthenticator(self.cluster_id, self.member_id, lambda: self.history)
        return PeerAuthenticator(self.cluster_id, self.member_id, lambda: membership.history or self.history)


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
    def decode(cls, token: str) -> RestoredToken:
        """Split a cluster's token. That of any other cluster has no nonces."""
        found = re.fullmatch(r"(.*)\+restored-([0-9a-f]+)-([0-9]+)((?:-[0-9a-f]+)+)", token, re.DOTALL)
        return cls(token) if found is None else cls(found[1], int(found[2], 16), int(found[3]), found[4].split("-")[1:])

    def encode(self) -> str:
        """Return the token from which the IDs are derived."""
        return f"{self.given}+restored-{self.cluster_id_of_flags:x}-{self.start_revision}-{'-'.join(self.nonces)}"


class DataLost(StartError):
    """The member has forgotten its votes or acknowledgements, and can only continue with a new ID."""

    def __init__(self, problem: str, refusal: str = "") -> None:
        """`refusal` is the message for an operator, with the remedy."""
        super().__init__(refusal or problem)
        self.problem = problem


def derived_identity(config: Config) -> Identity:
    """Return the identity that this member would have as a founder. Its ID is 0 if --initial-cluster lacks it."""
    token = config.initial_cluster_token
    ids = {name: member_id(urls, token) for name, urls in config.initial_cluster}
    return Identity(cluster_id=cluster_id(ids.values()), member_id=ids.get(config.name, 0), cluster_token=token)


def founded_with(config: Config, cluster: Identity) -> bool:
    """Return whether a cluster was founded or restored with this --initial-cluster and --initial-cluster-token."""
    of_flags = RestoredToken.decode(cluster.cluster_token).cluster_id_of_flags
    return derived_identity(config).cluster_id == (of_flags or cluster.cluster_id)


def first_members(config: Config) -> tuple[Identity, Sequence[rpc_pb2.Member]]:
    """Derive this member's identity and all initial members from the settings of a first start.

    Raises:
        StartError: the settings do not describe a cluster that contains this member.
    """
    check_first_start(config)
    token = config.initial_cluster_token
    members = [rpc_pb2.Member(ID=member_id(urls, token), peerURLs=urls) for _, urls in config.initial_cluster]
    return derived_identity(config), members


def ignored_settings(config: Config, identity: Identity, members: Sequence[rpc_pb2.Member]) -> list[str]:
    """Return a warning for each setting that differs from a member's identity, or from its stored `members`, if any.

    Default values are not compared.
    """
    ignored = f"is ignored: it only applies to the first start. According to {config.data_dir},"
    found = [f"ignored, because this is not the first start: {problem}" for problem in config.first_start_problems]
    if config.initial_cluster_token not in (DEFAULT_TOKEN, identity.given_token):
        cluster = f"cluster {identity.cluster_id:x} has {identity.given_token!r}"
        found.append(f"--initial-cluster-token is ignored: it only applies to a new cluster, and {cluster}")
    if not members or _has_default_urls(config):
        return found
    known = sorted(url for member in members for url in member.peerURLs)
    if sorted(url for _, urls in config.initial_cluster for url in urls) != known:
        found.append(f"--initial-cluster {ignored} the members are {', '.join(known)}")
    if own := _listed_elsewhere(config, identity, members):
        urls = ",".join(config.initial_advertise_peer_urls)
        update = quoting.command("raftctl", "member", "update", f"{own.ID:x}", "--peer-urls", urls)
        moved = f"this member is at {', '.join(own.peerURLs)}. If it has moved, run `{update}`"
        found.append(f"--initial-advertise-peer-urls {ignored} {moved}")
    return found


def mistaken_for(config: Config, identity: Identity, members: Sequence[rpc_pb2.Member]) -> int:
    """Return the ID of the other member whose URL the settings have, unless they keep this one's name; otherwise 0."""
    own = _listed_elsewhere(config, identity, members)
    if own is None or own.name == config.name or _has_default_urls(config):
        return 0
    return next((member.ID for member in members if not own_urls(config).isdisjoint(member.peerURLs)), 0)


def own_urls(config: Config) -> set[str]:
    """Return all peer URLs that the settings give to this member."""
    return {*dict(config.initial_cluster).get(config.name, ()), *config.initial_advertise_peer_urls}


def _listed_elsewhere(config: Config, identity: Identity, members: Sequence[rpc_pb2.Member]) -> rpc_pb2.Member | None:
    # A member that has just joined does not find itself until it has caught up.
    urls = own_urls(config)
    return next((one for one in members if identity.member_id == one.ID and urls.isdisjoint(one.peerURLs)), None)


def _has_default_urls(config: Config) -> bool:
    return dict(config.initial_cluster).keys() == {config.name} and own_urls(config) == {*DEFAULT_PEER_URLS}


def member_id(peer_urls: Iterable[str], cluster_token: str) -> int:
    """Derive a member's ID from its peer URLs, in any order, and the cluster's token."""
    return _first_eight_bytes("".join(sorted(peer_urls)).encode() + cluster_token.encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """Derive the cluster's ID from the IDs of its initial members, in any order."""
    return _first_eight_bytes(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))


def _first_eight_bytes(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")
