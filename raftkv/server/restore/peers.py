"""What the other members answer to one that waits for a restore."""

import asyncio
import contextlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from raftkv.pb.peer_pb2 import KnownMembers, RestoredState, RestoreOffer
from raftkv.protocol.status import Code, StatusError
from raftkv.server.config import Config
from raftkv.server.recovery.contacts import ASK_SECONDS
from raftkv.transport.peer.client import CallUrl
from raftkv.transport.peer.paths import MEMBERS, OFFER_RESTORE

_CALL_ERRORS = (StatusError, OSError, DecodeError)


@dataclass(slots=True)
class Answers:
    """The result of asking every other member once."""

    offers: dict[str, RestoreOffer] = field(default_factory=dict)
    """The answers of the initial members that are empty and have --restore-from, by name."""
    clusters: list[KnownMembers] = field(default_factory=list)
    """The answers of members that have data."""
    obstacles: list[str] = field(default_factory=list)
    """Why no restore can begin. Empty only if all initial members have answered, are empty and have the same flags."""

    def disagreements(self, own: RestoredState) -> list[str]:
        """Return why the restore of a state cannot be decided. Empty if all members offer that state."""
        found = list(self.obstacles)
        for name, offer in sorted(self.offers.items()):
            if not offer.nonce:
                found.append(f"member {name} is not ready yet")
            elif offer.state != own:
                found.append(
                    f"member {name} has rebuilt {_describe(offer.state)}, but this one {_describe(own)}: give all "
                    "members the same archive or file, and restart those that had another"
                )
        return found


def _describe(state: RestoredState) -> str:
    where = f"timeline {state.timeline}, entry {state.index}, " if state.timeline else ""
    return f"revision {state.revision} ({where}hash {state.hash[:8].hex()})"


async def ask_peers(config: Config, call: CallUrl, own: RestoreOffer, announced: Iterable[str]) -> Answers:
    """Ask all other members for their offers, or else for their clusters.

    Args:
        config: names the initial members.
        call: calls another member by its URL.
        own: this member's offer, with whose flags the others are compared.
        announced: the URLs of callers. They reveal a cluster that has grown since the flags were written.
    """
    answers = Answers()

    async def has_data(url: str) -> bool:
        with contextlib.suppress(*_CALL_ERRORS):
            known = KnownMembers.FromString(await call(url, MEMBERS, b"", timeout=ASK_SECONDS))
            answers.clusters.append(known)
            answers.obstacles.append(f"the member at {url} has data of cluster {known.cluster_id:x}")
            return True
        return False

    async def ask(name: str, urls: Sequence[str]) -> None:
        problem = ""
        for url in urls:
            try:
                offer = RestoreOffer.FromString(await call(url, OFFER_RESTORE, b"", timeout=ASK_SECONDS))
            except _CALL_ERRORS as error:
                if not isinstance(error, StatusError) or error.code != Code.UNIMPLEMENTED:
                    problem = f"no answer from member {name} at {url}: {str(error) or type(error).__name__}"
                elif await has_data(url):
                    return
                else:
                    problem = f"member {name} has data, is rejoining, or was started without --restore-from"
            else:
                answers.offers[name] = offer
                answers.obstacles += _other_flags(name, offer, own)
                return
        answers.obstacles.append(problem)

    others = {name: urls for name, urls in config.initial_cluster if name != config.name}
    unlisted = set(announced).difference(*others.values())
    await asyncio.gather(*(ask(name, urls) for name, urls in others.items()), *map(has_data, unlisted))
    answers.obstacles.sort()
    return answers


def _other_flags(name: str, offer: RestoreOffer, own: RestoreOffer) -> list[str]:
    if offer.name != name:
        return [f"member {offer.name} answers at the URL of {name}: correct --initial-cluster"]
    return [
        f"member {name} has {flag} {offer.flags.get(flag)!r}, but this one {value!r}: give all members the same flags"
        for flag, value in own.flags.items()
        if offer.flags.get(flag) != value
    ]
