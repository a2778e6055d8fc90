"""Rules about the folders of `raftctl cluster`: who has missed a copy, and whether authentication is off.

The newest state is the union of all revocations, and the last step of `rotate-ca` that anyone has. The members, the
client's credentials and the directory around these are each compared with it.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.facts import Facts, MemberFacts
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.wording import listed, plural
from raftkv.client.internal import NO_RESPONSE, is_local
from raftkv.protocol.tls_report import CertificateInfo, PortReport, series
from raftkv.system import quoting
from raftkv.system.quoting import Operand

DEFAULT_DIRECTORY = "raftkv-cluster"
_ROOT = "root"


class Step(NamedTuple):
    """A step of `rotate-ca`, as three generations of CAs. Each step raises one, so later steps compare greater."""

    newest: int
    signing: int
    oldest: int

    @classmethod
    def of(cls, certificate: CertificateInfo, authorities: Iterable[CertificateInfo]) -> Step:
        """Return the step of a folder. CAs from elsewhere do not count."""
        trusted = [one.generation for one in authorities if one.generation] or [certificate.generation]
        return cls(max(trusted), certificate.generation, min(trusted))

    def missed(self, last: Step) -> str:
        """Return the first step that a folder lacks, if the cluster is at `last`."""
        if self.oldest < self.signing or (self.newest == last.newest and self.signing == last.signing):
            return "finish"
        return "switch" if self.signing < self.newest else "start"


class Gap(NamedTuple):
    """Something that a member's folder lacks."""

    sentence: str
    is_critical: bool = False
    cuts_off: bool = False
    """Whether it makes TLS handshakes with current folders fail."""


class Copies:
    """Compares everything that is known of a cluster's folders."""

    def __init__(self, facts: Facts) -> None:
        self._facts = facts
        own, directory = facts.own, facts.own.directory
        known = (*own.chain[:1], *own.authorities, *(one for member in facts.members for one in member.seen.own))
        self.cluster = next((one.cluster for one in known if one.cluster), "")
        """The beginning of the cluster's token; empty if its certificates are not from `raftctl cluster`."""
        self.own_step = Step.of(own.chain[0], own.authorities) if own.chain and self._is_ours(own.chain[0]) else None
        self._folders = directory.members if directory else {}
        used = [port for one in facts.members for port in self._ports(one).values()]
        written = [port for ports in self._folders.values() for port in ports.values()]
        self._listed = frozenset[int]().union(*(port.revoked for port in written))
        self._revoked = self._listed.union(*(port.revoked for port in used))
        steps = [Step.of(port.certificate, port.authorities) for port in used]
        shown = [one.generation for member in facts.members for one in member.seen.own if self._is_ours(one)]
        steps += [Step(generation, generation, 0) for generation in shown]
        self.step = max([*steps, self.own_step or Step(newest=0, signing=0, oldest=0)])
        """The last step that anyone has."""

    def _is_ours(self, certificate: CertificateInfo) -> bool:
        return bool(self.cluster) and certificate.cluster == self.cluster

    def _ports(self, one: MemberFacts) -> dict[str, PortReport]:
        report = one.seen.tls.report
        ports = {"client": report.client, "peer": report.peer} if report else {}
        return {name: port for name, port in ports.items() if port and self._is_ours(port.certificate)}

    def is_revoked(self, certificate: CertificateInfo) -> bool:
        """Return whether any member, or the directory, revokes a certificate."""
        return not self._revoked.isdisjoint((certificate.serial, series(certificate.serial)))

    def is_dropped(self, one: MemberFacts) -> bool:
        """Return whether the directory has revoked a member without giving it new keys."""
        serials = {number for shown in one.seen.own for number in (shown.serial, series(shown.serial))}
        return one.name not in self._folders and not self._listed.isdisjoint(serials)

    def gaps(self, one: MemberFacts) -> list[Gap]:
        """Return what a member lacks. That is nothing if it is down, or its certificates are from elsewhere."""
        name, ports, shown = one.name, self._ports(one), one.seen.own
        if foreign := [one for one in shown if one.cluster and not self._is_ours(one)]:
            # If no member has the client's CA, then the client has the wrong folder.
            has_ours = any(self._is_ours(own) for member in self._facts.members for own in member.seen.own)
            sentence = f"{name} has a certificate of another cluster, from {foreign[0].issuer!r}."
            return [Gap(sentence, cuts_off=True)] if has_ours else []
        if not any(map(self._is_ours, shown)) or self.is_dropped(one):
            return []
        gaps = [*self._rotation_gaps(one)]
        if lacking := max((len(self._revoked - port.revoked) for port in ports.values()), default=0):
            entries = plural(lacking, "entry", "entries")
            gaps.append(Gap(f"{name} accepts revoked certificates: its revocation list lacks {entries}.", True))
        elif any(port.unlisted for port in ports.values()):
            gaps.append(Gap(f"{name} has an older revocation list than before. It still refuses what it has seen."))
        if any(map(self.is_revoked, shown)):
            gaps.append(Gap(f"The certificate of {name} is revoked.", cuts_off=True))
        return gaps or [*self._renewal_gaps(one)]

    def _rotation_gaps(self, one: MemberFacts) -> Iterator[Gap]:
        last = self.step
        if steps := [Step.of(port.certificate, port.authorities) for port in self._ports(one).values()]:
            if (step := min(steps)) < last:
                # A member is cut off if it has no CA in common with a current folder, in either direction.
                cuts_off = step.signing < last.oldest or step.newest < last.signing
                retired = " It still trusts a retired CA." if step.oldest < last.oldest else ""
                yield Gap(f"{one.name} has missed `rotate-ca {step.missed(last)}`.{retired}", cuts_off=cuts_off)
        elif (signing := min(own.generation for own in one.seen.own)) < last.signing:
            sentence = f"{one.name} has missed `rotate-ca switch`: its certificate is from CA {signing}"
            yield Gap(f"{sentence}, and not from CA {last.signing}.", cuts_off=True)

    def _renewal_gaps(self, one: MemberFacts) -> Iterator[Gap]:
        written = {port.certificate for port in self._folders.get(one.name, {}).values()}
        newest = max((certificate.begins for certificate in written), default=0.0)
        # A newer certificate than the directory's comes from another copy of it, and does no harm.
        older = [own for own in one.seen.own if own not in written and own.begins <= newest]
        if older and not self.directory_gaps():
            expired = any(own.ends <= self._facts.now for own in older)
            sentence = (
                f"{one.name} has an {'expired' if expired else 'older'} certificate, but its folder has a new one."
            )
            if not expired or all(certificate.ends > self._facts.now for certificate in written):
                yield Gap(sentence, is_critical=expired, cuts_off=expired)

    def own_gaps(self) -> list[str]:
        """Return what the client's credentials lack."""
        if self.own_step is None:
            return []
        gaps = [f"It has missed `rotate-ca {self.own_step.missed(self.step)}`."] if self.own_step < self.step else []
        if self.is_revoked(self._facts.own.chain[0]):
            gaps.append(f"The certificate of {self._facts.own.chain[0].subject} is revoked.")
        elif refusing := self.refusing():
            gaps.append(f"{listed(refusing)} closed its connections, so its certificate is probably revoked.")
        return gaps

    def directory_gaps(self) -> list[str]:
        """Return what the directory lacks."""
        if self._facts.own.directory is None:
            return []
        lacking = len(self._revoked - self._listed)
        entries = plural(lacking, "entry", "entries")
        return [*self.own_gaps(), *([f"Its revocation list lacks {entries} of the members."] if lacking else [])]

    def refusing(self) -> list[str]:
        """Return the members that are running and refuse the client, although no CA and no date explains that."""
        now, step = self._facts.now, self.own_step
        if step is None or self._facts.own.chain[0].ends <= now:
            return []
        return [
            one.name
            for one in self._facts.members
            if (shown := one.seen.tls.presented) and self._is_ours(shown) and shown.generation == step.signing
            if not one.seen.responds and not one.seen.tls.report and one.seen.error != NO_RESPONSE
        ]

    def command(self, *words: str | Operand) -> str:
        """Return a command of `raftctl cluster` for the directory, if that is known."""
        directory = self._facts.own.directory
        return quoting.command("raftctl", "cluster", *words, *(("--dir", directory.path) if directory else ()))

    def revoke_command(self, one: MemberFacts) -> str:
        """Return the command that revokes a member's keys. The cluster knows no name until the member has started."""
        return self.command("revoke", Operand(one.member.name or "NAME"))

    def replace_commands(self, one: MemberFacts) -> list[str]:
        """Return the commands that replace a member by one with new keys, under the same name and address."""
        # The client URL may be that of a proxy. The folders have the client port just below the peer port.
        host, _, peer_port = urlsplit(one.member.peer_urls[0]).netloc.rpartition(":")
        add = ("add", Operand(f"{one.name}={host}:{int(peer_port) - 1}"))
        write_folder = self.command(*add, "--folder-only")
        return [suggestions.remove(one), self.revoke_command(one), write_folder, self.command(*add)]

    def copy_commands(self, members: Iterable[MemberFacts]) -> list[str]:
        """Return the commands that copy the folders of those members that have reported their paths."""
        directory, commands = self._facts.own.directory, []
        for one in members:
            report = one.seen.tls.report
            source = os.path.join(directory.path if directory else DEFAULT_DIRECTORY, "members", one.name)
            target = report.folder if report else ""
            url = urlsplit(next(iter((*one.member.peer_urls, *one.member.client_urls)), ""))
            host = url.netloc.rpartition(":")[0]
            if target and not is_local(url.netloc):
                copy = quoting.command("scp", "-r", Operand(source))
                commands.append(f"{copy}/* {quoting.command(f'{host}:{target}')}")
            elif target and target != source:
                commands.append(_copy(source, target))
        return commands

    def own_copy_commands(self) -> list[str]:
        """Return the command that copies the client's folder, unless that is in the directory."""
        own = self._facts.own
        if own.directory or self.own_step is None or ":" in own.chain[0].subject:
            return []
        source = os.path.join(DEFAULT_DIRECTORY, "users", own.chain[0].subject)
        return [_copy(source, os.path.dirname(own.certificate_file) or ".")]


def _copy(source: str, target: str) -> str:
    return quoting.command("cp", "-R", Operand(f"{source}/."), Operand(target))


def copy_caveats(members: Sequence[MemberFacts]) -> Iterator[str]:
    """Yield evidence for the members that `Copies.copy_commands` omits, or whose path an impostor may have sent."""
    if unknown := [one.name for one in members if not (one.seen.tls.report and one.seen.tls.report.folder)]:
        yield f"No command below copies to {listed(unknown)}, because the path there is unknown."
    if doubtful := [one.name for one in members if one.name not in unknown and not one.seen.tls.verified]:
        yield f"{listed(doubtful)} could not be verified, so check the path before you copy."


def missed_copies(facts: Facts) -> Iterator[Finding]:
    """Report the members, the directory and the client's credentials that are older than others, in one finding."""
    copies = Copies(facts)
    gaps = {one.name: found for one in facts.members if (found := copies.gaps(one))}
    behind = [one for one in facts.members if one.name in gaps]
    evidence = [*(gap.sentence for found in gaps.values() for gap in found), *copy_caveats(behind)]
    is_critical = facts.refused or any(gap.is_critical for found in gaps.values() for gap in found)
    severity: Severity = "critical" if is_critical else "warning"
    commands = [copies.command("sync"), *copies.copy_commands(behind)]
    if facts.own.directory and (lacking := copies.directory_gaps()):
        summary = f"The directory {facts.own.directory.path} is older than the cluster."
        advice = advise(Remedy.UPDATE_DIRECTORY, *([Remedy.COPY_FOLDERS] if behind else []))
        yield Finding(severity, "old-directory", list(gaps), summary, [*lacking, *evidence], advice, commands)
        return
    if behind:
        summary = f"{listed(gaps)} missed a copy of {'its folder' if len(gaps) == 1 else 'their folders'}."
        yield Finding(severity, "missed-copy", list(gaps), summary, evidence, advise(Remedy.COPY_FOLDERS), commands)
    if lacking := copies.own_gaps():
        summary = f"This client's folder, {os.path.dirname(facts.own.certificate_file) or '.'}, is out of date."
        advice, commands = advise(Remedy.COPY_CREDENTIALS), copies.own_copy_commands()
        yield Finding("critical" if facts.refused else "warning", "missed-copy", [], summary, lacking, advice, commands)


def revoked_members(facts: Facts) -> Iterator[Finding]:
    """Report members whose certificates were revoked for good, but that still belong to the cluster."""
    copies = Copies(facts)
    for one in filter(copies.is_dropped, [] if facts.unlisted else facts.members):
        summary = f"{one.name} is still a member, but its certificates are revoked."
        evidence = ["The directory has no folder for it, so it was revoked without --replace."]
        advice, command = advise(Remedy.REMOVE_REVOKED), suggestions.remove(one)
        yield Finding("warning", "revoked-member", [one.name], summary, evidence, advice, [command])


def authentication_off(facts: Facts) -> Iterator[Finding]:
    """Report a cluster that issues the certificates of users, but has authentication off."""
    copies, own = Copies(facts), facts.own
    reports = [report for one in facts.members if (report := one.seen.tls.report) and one.seen.tls.verified]
    states = {report.auth_enabled for report in reports}
    reports = [one for one in reports if one.client and one.client.certificate.cluster]
    if not reports or True in states or False not in states:
        return
    names = [*(own.directory.users if own.directory else ()), *(one.subject for one in own.chain[:1] if one.cluster)]
    users = [name for name in dict.fromkeys(names) if name != _ROOT and ":" not in name]
    evidence = [f"There are credentials for {listed(users)}."] if users else []
    if refused := sum(report.refused_calls for report in reports):
        evidence.append(f"The members have refused {plural(refused, 'call')} of users.")
    if not evidence and own.directory:
        return
    if lenient := [report.name for report in reports if not report.fail_closed]:
        summary = f"Authentication is off, so every certificate has full access at {listed(lenient)}."
    else:
        summary = "Authentication is off, so the members serve only root."
    advice, command = advise(Remedy.ENABLE_AUTHENTICATION), copies.command("grant", "root", "--root")
    severity: Severity = "critical" if evidence else "note"
    evidence = evidence or ["Only the cluster's directory shows whether other users have credentials."]
    yield Finding(severity, "authentication-off", [], summary, evidence, advice, [command])
