"""Rules about members that do not work, and about the quorum."""

from collections.abc import Iterator

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.copies import Copies
from raftkv.admin.doctor.facts import Facts, MemberFacts
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.relays import with_shared_loopback_url
from raftkv.admin.wording import listed, plural
from raftkv.client.internal import NO_RESPONSE


def voters(facts: Facts) -> list[MemberFacts]:
    """Return the members that count towards the quorum."""
    return [one for one in facts.members if not one.member.is_learner]


def works(facts: Facts, one: MemberFacts) -> bool:
    """Return whether a voter helps to commit writes."""
    if one.seen.absent or one.seen.stalled:
        return False
    if one.seen.responds:
        # These make a member refuse reads although it has a quorum.
        refuses = one.seen.audit_log_blocked or any(kind == "CORRUPT" for _, kind in one.seen.alarms)
        return one.seen.serves or (refuses and one.seen.knows_leader)
    return _only_hidden(facts, one)


def has_quorum(facts: Facts) -> bool:
    """Return whether the cluster has a quorum. One linearizable read proves it, even if no other member was reached."""
    return any(one.seen.serves or works(facts, one) for one in voters(facts))


def lacks_data_for_quorum(facts: Facts) -> bool:
    """Return whether the voters that still have their data are too few for a quorum."""
    lost = sum(one.seen.rejoining for one in voters(facts))
    return not facts.unlisted and not has_quorum(facts) and 2 * lost >= len(voters(facts))


def _only_hidden(facts: Facts, one: MemberFacts) -> bool:
    """Return whether a member is unreachable from this machine, but still sends Raft messages to its peers."""
    # Exclude a member that responded at first: it may have sent its messages before it failed.
    return not one.seen.samples and not one.seen.before and bool(facts.listeners(one))


def quorum(facts: Facts) -> Iterator[Finding]:
    """Report a cluster that cannot commit writes."""
    # Superseded members refuse reads, whether or not they have a quorum.
    if has_quorum(facts) or any(one.seen.superseded_by for one in facts.members):
        return
    if facts.unlisted:
        # Do not suggest a restore: the members that were not among the endpoints may be healthy.
        summary = "No given endpoint serves writes or linearizable reads. The cluster may have lost its quorum."
        evidence = [f"The member list is not available ({facts.unlisted}), so only the given endpoints were asked."]
        advice = advise(Remedy.ASK_ALL)
        yield Finding("critical", "no-quorum", [], summary, evidence, advice, ["raftctl doctor --endpoints ENDPOINTS"])
        return
    running = [one.name for one in voters(facts) if one.seen.responds and not one.seen.absent]
    total = len(voters(facts))
    evidence = [
        "No member served a linearizable read.",
        f"A quorum is {total // 2 + 1} of {plural(total, 'voter')}; running with data: {listed(running or ['none'])}.",
    ]
    if absent := [one.name for one in voters(facts) if one.seen.absent]:
        evidence.append(f"Running without data: {listed(absent)}.")
    bring_back = Remedy.BRING_BACK_DATA if lacks_data_for_quorum(facts) else Remedy.BRING_BACK_QUORUM
    indexes = [(one.seen.status.raft_applied_index, one) for one in facts.members if one.seen.status]
    _, newest = max(indexes, key=lambda pair: pair[0], default=(0, None))
    restore = Remedy.RESTORE_NEWEST
    save = suggestions.at(newest.seen.endpoint if newest else "ENDPOINT", "snapshot", "save", "rescue.db")
    if newest and newest.seen.catching_up:
        evidence.append(f"{newest.name} has applied the most, but sends no snapshot, because it has restarted.")
        restore, save = Remedy.SALVAGE_NEWEST, "raftctl snapshot salvage DATA_DIR rescue.db --assume-committed"
    yield Finding(
        "critical",
        "no-quorum",
        [],
        "The cluster has no quorum: writes and linearizable reads fail.",
        evidence,
        advise(bring_back, restore),
        [save, "raftctl snapshot restore --help"],
    )


def silent_members(facts: Facts) -> Iterator[Finding]:
    """Report members that do not respond."""
    copies = Copies(facts)
    for one in facts.members:
        if one.seen.responds or one.seen.is_stranger:
            continue
        name, seen = one.name, one.seen
        # While the cluster is superseded, the other history may be the one to keep.
        reporters = [other for other in facts.members if one.member.id in other.seen.displaced]
        if reporters and not any(other.seen.superseded_by for other in reporters) and not _only_hidden(facts, one):
            evidence = [f"{listed(other.name for other in reporters)} last met another history at its peer URL."]
            summary = f"{name} does not respond, and its data belongs to another history."
            commands = [
                "raftctl snapshot salvage DATA_DIR FILE",
                *([suggestions.remove(one), suggestions.add(one)] * has_quorum(facts)),
            ]
            advice = advise(Remedy.REPLACE_DISPLACED)
            yield Finding("warning", "displaced", [name], summary, evidence, advice, commands)
            continue
        if not one.member.client_urls:
            evidence = [f"It was added with the peer URLs {','.join(one.member.peer_urls)}, and has no name yet."]
            remedies, commands = [Remedy.START_ADDED], []
            if has_quorum(facts):
                remedies.append(Remedy.REMOVE_ADDED)
                commands.append(suggestions.remove(one))
                if copies.cluster:
                    remedies.append(Remedy.REVOKE_REMOVED)
                    commands.append(copies.revoke_command(one))
            summary = f"Member {name} was added, but has never started."
            yield Finding("warning", "not-started", [name], summary, evidence, advise(*remedies), commands)
            continue
        # Drop the client's hint about TLS: a proxy in front of a dead member also closes the connection.
        evidence = [f"{seen.endpoint or name}: {seen.error.partition(': if it uses TLS')[0]}."]
        if _only_hidden(facts, one):
            evidence.append(f"{listed(other.name for other in facts.listeners(one))} received its Raft messages.")
            advice = advise(Remedy.OPEN_CLIENT_URL, Remedy.NAME_ENDPOINT)
            summary = f"{name} takes part in the cluster, but cannot be reached from here."
            command = "raftctl member list -w table"
            yield Finding("warning", "unreachable", [name], summary, evidence, advice, [command])
            continue
        leader = facts.leader
        if leader is None and any(_only_hidden(facts, other) for other in facts.members):
            # Followers send Raft messages only to the leader, so the members that were reached cannot tell.
            evidence.append("The leader was not reached either, and only it knows whether a follower works.")
            advice = advise(Remedy.ASK_LEADER)
            summary = f"{name} cannot be reached from here, and may or may not be running."
            command = "raftctl member list -w table"
            yield Finding("warning", "unreachable", [name], summary, evidence, advice, [command])
            continue
        if leader and leader.seen.before and not facts.listeners(one):
            evidence.append(f"The leader, {leader.name}, received nothing from it for {facts.seconds:g} s.")
        if seen.error == NO_RESPONSE:
            code, summary = "unresponsive", f"{name} does not respond: it is paused or hung, or its machine is gone."
            remedy = Remedy.RESUME
        else:
            code, summary = "down", f"{name} is down."
            remedy = Remedy.START_AGAIN
        # A replacement needs a quorum, and the member's ID and peer URL.
        if not has_quorum(facts) or facts.unlisted:
            yield Finding(
                "warning" if has_quorum(facts) else "critical", code, [name], summary, evidence, advise(remedy)
            )
            continue
        if copies.cluster:
            replace, commands = Remedy.REVOKE_AND_REPLACE, copies.replace_commands(one)
        else:
            replace, commands = Remedy.REPLACE_LOST, [suggestions.remove(one), suggestions.add(one)]
        yield Finding("warning", code, [name], summary, evidence, advise(remedy, replace), commands)


def shared_urls(facts: Facts) -> Iterator[Finding]:
    """Report members that respond to the doctor, but that other clients cannot find by their advertised URLs."""
    sharing = with_shared_loopback_url([one.member for one in facts.members if one.seen.responds])
    if len(sharing) > 1:
        names = [one.name for one in sharing]
        summary = f"{listed(names)} advertise the same loopback URL, which leads clients to at most one of them."
        evidence = [f"{one.name} advertises {','.join(one.client_urls)}." for one in sharing]
        advice = advise(Remedy.OPEN_CLIENT_URL)
        yield Finding("warning", "unreachable", names, summary, evidence, advice, ["raftctl member list -w table"])


def blocked_audit_logs(facts: Facts) -> Iterator[Finding]:
    """Report members that refuse all calls, because they cannot record them."""
    for one in facts.members:
        if one.seen.audit_log_blocked:
            severity: Severity = "warning" if any(other.seen.serves for other in facts.members) else "critical"
            summary = f"{one.name} refuses all calls, because it cannot write its audit log."
            yield Finding(
                severity, "audit-log", [one.name], summary, one.seen.drain_evidence, advise(Remedy.FIX_AUDIT_LOG)
            )


def members_that_do_not_serve(facts: Facts) -> Iterator[Finding]:
    """Report members that run, but serve no reads."""
    for one in facts.members:
        name, seen = one.name, one.seen
        if not seen.responds or seen.absent or seen.superseded_by or works(facts, one) or not has_quorum(facts):
            continue
        if seen.knows_leader and (one.member.is_learner or seen.joining or seen.stalled or seen.waits_for_space):
            continue
        failure = [f"A linearizable read failed: {read.error}." for read in seen.reads[-1:] if read.error]
        failure += seen.drain_evidence
        if not seen.knows_leader or (facts.leader and facts.leader.seen.before and not facts.listeners(one)):
            evidence = [f"It responds at {seen.endpoint}, but has no contact with the leader.", *failure]
            peers = seen.after.samples("etcd_network_active_peers")
            if not all(up for _, up in peers):
                evidence.append(f"It is connected to {sum(up for _, up in peers):.0f} of {plural(len(peers), 'peer')}.")
            advice = advise(Remedy.RECONNECT, urls=",".join(one.member.peer_urls))
            summary = f"{name} is cut off from the other members."
            yield Finding("warning", "isolated", [name], summary, evidence, advice, ["raftctl member list -w table"])
        elif seen.catching_up:
            summary = f"{name} has restarted, and serves no data until it has caught up."
            check = suggestions.at(seen.endpoint, "endpoint", "health")
            yield Finding("warning", "starting", [name], summary, failure, advise(Remedy.WAIT_FOR_START), [check])
        else:
            evidence = [*failure, *(f"/readyz: {reason}." for reason in seen.unready)]
            advice = advise(Remedy.RESTART)
            summary = f"{name} knows the leader, but serves no linearizable reads."
            check = suggestions.at(seen.endpoint, "endpoint", "health")
            yield Finding("warning", "not-serving", [name], summary, evidence, advice, [check])


def membership(facts: Facts) -> Iterator[Finding]:
    """Report learners, mixed versions, and endpoints that belong to no member."""
    for one in facts.members:
        follows = one.seen.knows_leader and not one.seen.waits_for_space and not one.seen.joining
        if one.member.is_learner and one.seen.responds and not one.seen.absent and follows:
            summary = f"{one.name} is a learner: it does not vote, and serves no linearizable reads."
            commands = [f"raftctl member promote {one.member.id:x}"]
            yield Finding("note", "learner", [one.name], summary, [], advise(Remedy.PROMOTE), commands)
    # Prefer the versions in the metrics: Status reports an etcd version, which is the same for all versions of raftkv.
    published = {one.name: one.seen.published_version for one in facts.members if one.seen.published_version}
    versions = published or {one.name: one.seen.status.version for one in facts.members if one.seen.status}
    if len(set(versions.values())) > 1:
        evidence = [f"{name} runs {version}." for name, version in versions.items()]
        if number := max(one.seen.after.total("raftkv_cluster_version") for one in facts.members):
            evidence.append(f"Cluster version {number:g} is in force.")
        summary = "The members run different versions."
        yield Finding("note", "versions", [], summary, evidence, advise(Remedy.FINISH_UPGRADE))
    for seen in facts.stray_endpoints:
        # Report a silent endpoint only if all members respond. Otherwise it may be an alias of a member that is already
        # reported as down.
        if seen.id or all(one.seen.responds for one in facts.members):
            evidence = [
                f"Member {seen.id:x} responds there, and is not in the member list." if seen.id else f"{seen.error}."
            ]
            summary = f"The endpoint {seen.endpoint} leads to no member of this cluster."
            advice = advise(Remedy.CORRECT_ENDPOINTS)
            yield Finding("warning", "endpoint", [], summary, evidence, advice, ["raftctl member list -w table"])
