"""Where messages to other members go (docs/design.md#addresses).

A member sends to the URLs in its own member list. That list may be older than the leader's, and to update it the member
must first respond to the leader. So every caller announces the URLs that its own list has for it, with the log index of
that list. If the index is newer than the recipient's, responses go to the announced URLs. All other Raft messages still
go to the listed URLs.

Three simpler rules do not work. A response on the caller's connection would give its votes to a copy of a data
directory. If a member told the others its new address until DNS agrees, a copy could vote while the original was cut
off. With a Service for each pod, consensus would depend on kube-proxy.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from raftkv.raft import AppendEntriesResponse, HeartbeatResponse, NodeId, ReadIndexResponse, RequestVoteResponse

RESPONSES = (AppendEntriesResponse, HeartbeatResponse, ReadIndexResponse, RequestVoteResponse)
"""The messages that may go to an announced address."""


class Announcement(NamedTuple):
    """The peer URLs of a caller, as of a membership change in its log."""

    urls: tuple[str, ...] = ()
    as_of: int = 0
    """Log index of that change."""

    @property
    def recency(self) -> tuple[int, int]:
        """Sort key that puts the newest announcement of a member last.

        At the same index, the one with fewer URLs is newer. A caller that has not yet applied its change of URLs
        announces the old ones too, and may be a copy of the member that was left at the old address.
        """
        return self.as_of, -len(self.urls)


class AddressBook(NamedTuple):
    """What one member knows about the peer URLs of all members."""

    urls: Mapping[NodeId, Sequence[str]]
    as_of: int = 0
    """Log index of the last membership change that this member has applied."""
    own: Announcement = Announcement()
    """What this member announces. It comes from the log and never from flags, so a copy of the data directory that runs
    elsewhere announces the original's address, and receives nothing."""

    def response_urls(self, caller: NodeId, announced: Announcement) -> tuple[str, ...]:
        """Return the URLs for responses to a caller, or nothing if those in `urls` apply.

        If all listed URLs use TLS, announced URLs without TLS are ignored.
        """
        if announced.as_of <= self.as_of or announced.urls == tuple(self.urls.get(caller, ())):
            return ()
        if all(map(_uses_tls, (url for urls in self.urls.values() for url in urls))):
            return tuple(filter(_uses_tls, announced.urls))
        return announced.urls

    def moved(self, callers: Iterable[tuple[NodeId, Announcement]]) -> dict[NodeId, tuple[str, ...]]:
        """Return `response_urls` for the callers that have any. Of a caller's announcements, the newest counts."""
        newest = dict(sorted(callers, key=lambda caller: caller[1].recency))
        return {peer: urls for peer, announced in newest.items() if (urls := self.response_urls(peer, announced))}


def _uses_tls(url: str) -> bool:
    return url.lower().startswith("https:")
