"""The interface through which the replicated state reports the result of each operation."""

from raftkv.protocol.status import StatusError
from raftkv.replica.state.entries import Proposal, decode_proposals
from raftkv.store.mvcc import Body


class ResultListener:
    """Receives results in log order. This base class ignores them, which suits a replay without clients.

    It is not a `Protocol`, because compiled code calls the methods of a base class directly.
    """

    def term_started(self, term: int) -> None:
        """Note that the first entry of `term` is about to be applied."""

    def decode(self, data: bytes) -> list[Proposal]:
        """Return `decode_proposals(data)`. The member that made the proposals overrides this to use its cache."""
        return decode_proposals(data)

    def started(self) -> None:
        """Note that a proposal is about to be applied."""

    def succeeded(self, proposal: Proposal, body: Body, revision: int, term: int) -> None:
        """Note that a proposal has taken effect.

        Args:
            body: its response, without the header.
            revision: the revision of the store afterwards.
            term: the term of its entry.
        """

    def failed(self, proposal: Proposal, error: StatusError) -> None:
        """Note that a proposal was refused, as it is on every member, and has changed nothing."""

    def lease_granted(self, ttl: int) -> None:
        """Note that the current proposal has created a lease of `ttl` seconds."""
