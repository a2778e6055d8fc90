"""What the answers of the other members mean to one that waits for a restore. All functions are pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from raftkv.pb.peer_pb2 import Description, RestoredState, RestoreOffer
from raftkv.server.config import Config
from raftkv.server.datadir.identity import RestoredToken, derived_identity


@dataclass(eq=False, repr=False, slots=True)
class Offers:
    """The result of asking every other member once."""

    by_name: dict[str, RestoreOffer] = field(default_factory=dict)
    """The answers of the initial members that are empty and have --restore-from, by name."""
    running: list[Description] = field(default_factory=list)
    """The answers of members that run a replica."""
    obstacles: list[str] = field(default_factory=list)
    """Why no restore can begin. Empty only if all initial members have answered, are empty and have the same flags."""

    @property
    def deciding(self) -> bool:
        """Whether another member may be founding a cluster, so that no offer may be deleted."""
        return any(one.stage == RestoreOffer.DECIDING for one in self.by_name.values())

    def disagreements(self, own: RestoredState) -> list[str]:
        """Return why the restore of a state cannot be decided. Empty if all members offer that state."""
        found = list(self.obstacles)
        for name, offer in sorted(self.by_name.items()):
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


def read_offers(
    config: Config, own: RestoreOffer, outcomes: Mapping[str, Description | str], with_data: Mapping[str, Description]
) -> Offers:
    """Collect the offers in a survey, and what stands in the way of a restore.

    Args:
        config: names the initial members.
        own: this member's offer, with whose flags the others are compared.
        outcomes: the answer at each URL, or why there is none.
        with_data: the answers from existing clusters that the settings point to, by URL.
    """
    found = Offers(running=[one for one in with_data.values() if one.HasField("known")])
    for url, answer in with_data.items():
        found.obstacles.append(f"the member at {url} has data of cluster {answer.identity.cluster_id:x}")
    for name, urls in config.initial_cluster:
        if name == config.name or with_data.keys() & urls:
            continue
        answers = [one for url in urls if isinstance(one := outcomes.get(url), Description)]
        if not answers:
            found.obstacles.append(f"no answer from member {name} at {urls[-1]}: {outcomes.get(urls[-1])}")
        elif not answers[0].HasField("restore"):
            found.obstacles.append(f"member {name} was started without --restore-from, or has the remains of a log")
        else:
            found.by_name[name] = answers[0].restore
            found.obstacles += _other_flags(name, answers[0].restore, own)
    found.obstacles.sort()
    return found


def decided_token(config: Config, own: RestoreOffer, offers: Offers) -> str:
    """Return the token of the cluster that was founded with an offer, and still awaits this member; or an empty one."""
    founded = [one for one in offers.running if own.nonce in RestoredToken.decode(one.identity.cluster_token).nonces]
    for answer in founded:
        identity = derived_identity(replace(config, initial_cluster_token=answer.identity.cluster_token))
        # A published name shows that this directory is an old copy, from before the member voted.
        awaited = any(identity.member_id == one.ID and not one.name for one in answer.known.members)
        if identity.cluster_id != answer.identity.cluster_id or not awaited:
            return ""
    return founded[0].identity.cluster_token if founded else ""


def _other_flags(name: str, offer: RestoreOffer, own: RestoreOffer) -> list[str]:
    if offer.name != name:
        return [f"member {offer.name} answers at the URL of {name}: correct --initial-cluster"]
    return [
        f"member {name} has {flag} {offer.flags.get(flag)!r}, but this one {value!r}: give all members the same flags"
        for flag, value in own.flags.items()
        if offer.flags.get(flag) != value
    ]
