"""Compares the directory with what the members have answered, and brings it up to date.

Either side may be behind. A member is behind until it gets its folder. The directory is behind if it is an older copy
or a restored backup, and its folders would then undo revocations or bring back retired CAs.
"""

from collections.abc import Iterator

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from raftctl.cluster.directory import PORTS, Directory
from raftctl.cluster.inventory import MEMBER_PREFIX
from raftctl.cluster.members import Address
from raftctl.cluster.survey import Survey
from raftctl.failure import Failure, warn
from raftctl.session import session
from raftkv.admin.doctor.tls_reports import Answer
from raftkv.client import Member
from raftkv.protocol.tls_report import CertificateInfo, PortReport, TlsReport

_RENEWAL_SECONDS = 60
"""Time by which the certificates of one command may differ in their expiry."""


def check_current(directory: Directory, survey: Survey) -> None:
    """Raise Failure, with the remedy, if a member has a later state than the directory."""
    _check_has_authorities(directory, survey)
    for name, answer in survey.answers.items():
        if problem := _lack(directory, name, answer):
            remedy = f"use the newest copy, or update this one with `{directory.command('sync')}`"
            raise Failure(f"{directory.path} is older than the cluster, and {problem}: {remedy}")


def ahead(directory: Directory, survey: Survey) -> list[str]:
    """Return the members that have a later state than the directory."""
    return [
        name
        for name, answer in survey.answers.items()
        if _uses_unknown_authority(directory, survey, name) or _lack(directory, name, answer)
    ]


def _lack(directory: Directory, name: str, answer: Answer) -> str:
    inventory = directory.inventory
    if _revoked(answer) - set(inventory.revoked):
        return f"lacks a revocation that {name} has"
    if _oldest_trusted(answer) > inventory.trusted[0]:
        return f"would bring back a CA that {name} has retired"
    if _signing(answer) > inventory.signing or _newest_trusted(answer) > inventory.trusted[-1]:
        return f"lacks a step of rotate-ca that {name} has"
    return ""


def catch_up(directory: Directory, survey: Survey) -> None:
    """Give the inventory every revocation and every step of `rotate-ca` that a member has.

    Raises:
        Failure: a member uses a CA that the directory does not have.
    """
    _check_has_authorities(directory, survey)
    inventory = directory.inventory
    for answer in survey.answers.values():
        inventory.revoked = sorted({*inventory.revoked, *_revoked(answer)})
        inventory.signing = max(inventory.signing, _signing(answer), _oldest_trusted(answer))
        oldest = max(inventory.trusted[0], _oldest_trusted(answer))
        newest = max(inventory.trusted[-1], _newest_trusted(answer), inventory.signing)
        inventory.trusted = list(range(oldest, newest + 1))


def _check_has_authorities(directory: Directory, survey: Survey) -> None:
    for name in survey.answers:
        if _uses_unknown_authority(directory, survey, name):
            raise Failure(
                f"{directory.path} is older than the cluster, and lacks a CA that {name} uses: use the copy in which "
                f"`rotate-ca start` ran. If that is lost, move this one away, fetch the folder of {name} from its "
                f"machine, and run `{directory.command('recover FOLDER')}`"
            )


def _uses_unknown_authority(directory: Directory, survey: Survey, name: str) -> bool:
    inventory, answer = directory.inventory, survey.answers[name]
    if answer.report is None:
        generation, shown = _signing(answer), survey.unreported.get(name)
        if generation < inventory.trusted[0]:
            return False
        authorities = [one for port in PORTS if (one := directory.authority(port, generation))]
        # Another copy may have created a CA of the same generation, which only the signature tells apart.
        return not authorities or (shown is not None and not any(_has_issued(one, shown) for one in authorities))
    return any(
        one.generation >= inventory.trusted[0] and one.fingerprint != _fingerprint(directory, port, one.generation)
        for port, report in _ports(answer.report)
        for one in _generated(report)
    )


def _has_issued(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _fingerprint(directory: Directory, port: str, generation: int) -> str:
    certificate = directory.authority(port, generation)
    return CertificateInfo.of(certificate).fingerprint if certificate else ""


def _ports(report: TlsReport | None) -> Iterator[tuple[str, PortReport]]:
    for port, found in zip(PORTS, (report.client, report.peer) if report else (None, None), strict=True):
        if found:
            yield port, found


def _generated(report: PortReport) -> list[CertificateInfo]:
    """Return the cluster's own CAs among those that a port trusts. An operator may have added others."""
    return [one for one in report.authorities if one.cluster == report.certificate.cluster and one.generation]


def _trusted(answer: Answer) -> list[list[int]]:
    """Return the trusted generations of each port."""
    return [sorted(one.generation for one in _generated(report)) for _, report in _ports(answer.report)]


def _oldest_trusted(answer: Answer) -> int:
    return max((generations[0] for generations in _trusted(answer) if generations), default=0)


def _newest_trusted(answer: Answer) -> int:
    return max((generations[-1] for generations in _trusted(answer) if generations), default=0)


def _signing(answer: Answer) -> int:
    shown = [answer.presented, *(report.certificate for _, report in _ports(answer.report))]
    return max((one.generation for one in shown if one), default=0)


def _revoked(answer: Answer) -> set[int]:
    return {serial for _, report in _ports(answer.report) for serial in report.revoked}


def has_step(directory: Directory, answer: Answer | None) -> bool:
    """Return whether a member is known to have the directory's last step of `rotate-ca`."""
    inventory = directory.inventory
    return bool(
        answer
        and answer.verified
        and answer.report
        and all(generations == inventory.trusted for generations in _trusted(answer))
        and all(report.certificate.generation == inventory.signing for _, report in _ports(answer.report))
    )


def has_folder(directory: Directory, name: str, answer: Answer | None) -> bool:
    """Return whether a member is known to use the CAs, revocations and certificates of its folder."""
    for port, report in _ports(answer.report if answer else None):
        own = directory.certificate(name, port)
        if own and own.serial_number != report.certificate.serial:
            return False
        if set(directory.inventory.revoked) - (report.revoked - report.unlisted):
            return False
    return has_step(directory, answer)


def was_renewed_elsewhere(directory: Directory, survey: Survey) -> bool:
    """Return whether a member has a certificate that lasts longer than the one in its folder."""
    return any(
        answer.presented.ends > own.not_valid_after_utc.timestamp() + _RENEWAL_SECONDS
        for name, answer in survey.answers.items()
        if answer.presented and name in directory.inventory.members and (own := directory.certificate(name, "client"))
    )


def follow_members(directory: Directory, members: list[Member]) -> None:
    """Make the inventory agree with the cluster's members, which other commands and other copies also change."""
    inventory, listed = directory.inventory, set()
    by_url = {address.peer_url: name for name, address in (*inventory.moving.items(), *inventory.members.items())}
    for member in members:
        name = next((by_url[url] for url in member.peer_urls if url in by_url), member.name)
        try:
            _follow(directory, name, member)
        except Failure as error:
            warn(f"the folders do not list the member {name or f'{member.id:x}'} as the cluster does: {error}")
        listed.add(name)
    for name in (*inventory.founders, *inventory.joined):
        if name not in listed:
            print(f"The cluster no longer has {name}, so the folders no longer list it.")
            inventory.removed.append(name)
    inventory.founders = [name for name in inventory.founders if name in listed]
    inventory.joined = [name for name in inventory.members if name in listed and name not in inventory.founders]


def _follow(directory: Directory, name: str, member: Member) -> None:
    inventory = directory.inventory
    if name not in inventory.members and (not name or inventory.was_revoked(MEMBER_PREFIX + name)):
        remove = session().command(f"raftctl member remove {member.id:x}")
        remedy = f"remove it with `{remove}`, or give it one with `{directory.command('add')}`"
        raise Failure(f"it has no folder, so {remedy}")
    address = Address.of_peer_url(member.peer_urls[0])
    if address == inventory.moving.get(name):
        return
    if inventory.current.get(name) != address:
        inventory.add_members({name: address})
        inventory.move(name, address)
        print(f"The cluster has {name} at {address.peer_url}, so the folders now list it there.")
    inventory.moving.pop(name, None)
