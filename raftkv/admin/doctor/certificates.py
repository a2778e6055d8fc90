"""The rule about certificates that expire, and the removal of findings that are only the effects of certificates."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime

from raftkv.admin.doctor.availability import voters
from raftkv.admin.doctor.copies import Copies, authentication_off, copy_caveats, missed_copies, revoked_members
from raftkv.admin.doctor.facts import Certificate, Facts
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding
from raftkv.admin.wording import duration, listed
from raftkv.system import quoting

EXPIRY_SECONDS = 30 * 86400
"""Time before its expiry from which a certificate is reported."""
EXPIRY_SHARE = 0.2
"""Cap on `EXPIRY_SECONDS`, as a share of a certificate's lifetime. Short-lived ones are renewed late by design."""
_CA = "CA certificate"
_CLIENT = "this client"
_CAUSES = ("certificate", "missed-copy", "old-directory", "revoked-member")
_EFFECTS = ("down", "unresponsive", "unreachable", "isolated", "not-serving", "starting", "lagging")
"""Codes of the findings that a member has if its handshakes fail."""


def is_due(begins: float, ends: float, now: float) -> bool:
    """Return whether a certificate should be renewed. The arguments are Unix times."""
    return ends - now < min(EXPIRY_SECONDS, EXPIRY_SHARE * (ends - begins))


def _own(facts: Facts) -> Iterator[Certificate]:
    own = facts.own
    if own.chain:
        # A chain expires with its earliest certificate.
        yield Certificate("certificate", own.certificate_file, min(own.chain, key=lambda one: one.ends))
    # The bundle may have a CA that was replaced, or one that `rotate-ca` does not use yet.
    issuers = [one for one in own.authorities if one.cluster and own.chain and one.subject == own.chain[0].issuer]
    if own.authorities:
        yield Certificate(_CA, own.ca_file, max(issuers or own.authorities, key=lambda one: one.ends))


def expiry(facts: Facts) -> Iterator[Finding]:
    """Report the certificates that have expired or will soon. They are issued together, so they are one finding."""
    copies = Copies(facts)
    # `missed_copies` reports the members for which a new certificate exists already.
    is_copied = facts.own.directory is not None and not copies.directory_gaps()
    members = [one for one in facts.members if not (is_copied and copies.gaps(one))]
    owned = [(one.name, found) for one in members for found in one.seen.certificates]
    owned += [(_CLIENT, found) for found in _own(facts)]
    due = [(owner, found) for owner, found in owned if is_due(found.info.begins, found.info.ends, facts.now)]
    if not due:
        return
    authority = next((found for _, found in due if found.use == _CA), None)
    owners = list(dict.fromkeys(owner for owner, _ in due))
    if authority:
        subject, left = f"The {_CA} of {_CLIENT}", authority.info.ends - facts.now
    else:
        _, first = due[0]
        subject = f"The {first.use if len(due) == 1 else 'certificates'} of {listed(owners)}"
        left = min(found.info.ends for _, found in due) - facts.now
    verb = "expires" if authority or len(due) == 1 else "expire"
    summary = f"{subject} {f'{verb} in {duration(left)}' if left > 0 else f'expired {duration(-left)} ago'}."
    places: dict[str, list[str]] = {}
    for _, found in due:
        places.setdefault(f"{datetime.fromtimestamp(found.info.ends, UTC):%Y-%m-%d %H:%M}", []).append(found.place)
    evidence = [f"{listed(some)}: valid until {time} UTC." for time, some in places.items()]
    if all(found.info.cluster for _, found in due):
        evidence += copy_caveats(facts.members)
        remedies, commands = _from_directory(facts, copies, rotate=authority is not None)
    else:
        remedies, commands = _from_elsewhere(due)
    has_expired = any(found.info.ends <= facts.now for _, found in due)
    names, advice = [owner for owner in owners if owner != _CLIENT], advise(*remedies)
    yield Finding("critical" if has_expired else "warning", "certificate", names, summary, evidence, advice, commands)


def _from_directory(facts: Facts, copies: Copies, *, rotate: bool) -> tuple[list[Remedy], list[str]]:
    copy = [*copies.copy_commands(facts.members), *copies.own_copy_commands()]
    if not rotate:
        return [Remedy.RENEW_ALL], [copies.command("renew"), *copy]
    steps = ["switch", "finish"] if copies.step.signing < copies.step.newest else ["start", "switch", "finish"]
    return [Remedy.ROTATE_CA], [one for step in steps for one in (copies.command("rotate-ca", step), *copy)]


def _from_elsewhere(due: list[tuple[str, Certificate]]) -> tuple[list[Remedy], list[str]]:
    remedies, commands = [], []
    for owner, found in due:
        if owner == _CLIENT:
            remedies.append(Remedy.RENEW_CA if found.use == _CA else Remedy.RENEW_CLIENT)
            source = quoting.command("openssl", "x509", "-in", found.place)
        else:
            remedies.append(Remedy.RENEW_MEMBER)
            connect = quoting.command("openssl", "s_client", "-connect", found.place.partition("://")[2])
            source = f"{connect} </dev/null | openssl x509"
        commands.append(f"{source} -noout -enddate")
    return list(dict.fromkeys(remedies)), commands


RULES = (missed_copies, revoked_members, expiry, authentication_off)
"""The rules that need no login and no quorum. They may explain why the cluster refuses the client."""


def explains_refusal(facts: Facts) -> bool:
    """Return whether a finding says why no member serves the client."""
    return any(found.severity == "critical" for rule in RULES for found in rule(facts))


def without_effects(facts: Facts, findings: list[Finding]) -> list[Finding]:
    """Drop what follows from a running member's certificate, because that advice would remove or restore members."""
    copies = Copies(facts)
    cut_off = {*copies.refusing()}
    for one in facts.members:
        has_expired = any(own.ends <= facts.now for own in one.seen.own)
        is_too_new = copies.own_step and any(own.generation > copies.own_step.newest for own in one.seen.own)
        if has_expired or is_too_new or copies.is_dropped(one) or any(gap.cuts_off for gap in copies.gaps(one)):
            cut_off.add(one.name)
    if not cut_off:
        return findings
    if facts.leader and facts.leader.name in cut_off:
        cut_off |= {one.name for one in facts.members if one.seen.responds and not one.seen.knows_leader}
    kept = [one for one in findings if one.code not in _EFFECTS or not cut_off.issuperset(one.members)]
    running = sum(one.name in cut_off or (one.seen.responds and not one.seen.absent) for one in voters(facts))
    if 2 * running <= len(voters(facts)) or all(one.code != "no-quorum" for one in kept):
        return kept
    lost = "No member served a linearizable read, so this may have cost the quorum."
    return [
        replace(one, severity="critical", evidence=[*one.evidence, lost]) if one.code in _CAUSES else one
        for one in kept
        if one.code != "no-quorum"
    ]
