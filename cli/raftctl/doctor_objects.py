"""doctor --objects: applies the check of Kubernetes objects to stored keys."""

from collections import defaultdict

from raftctl.golang import name
from raftctl.kubernetes.check import Check
from raftctl.kubernetes.encryption import key_id, label
from raftctl.kubernetes.rules import Rule
from raftctl.revert.sources import Selection, from_cluster
from raftctl.session import session
from raftkv.admin.doctor.remedies import Advice
from raftkv.admin.doctor.report import Finding, Report, Severity
from raftkv.admin.wording import plural
from raftkv.system.progress_bars import progress_bars

_FINDINGS = {
    Rule.KEY: ("object-key", "Objects are stored under other names than their own."),
    Rule.DAMAGE: ("object-damaged", "Values are damaged."),
    Rule.ENCRYPTION: ("object-encryption", "The API server may be unable to decrypt values."),
    Rule.KMS: ("object-kms-keys", "Values are encrypted with several keys of one KMS plugin."),
    Rule.VERSION: ("object-version", "Objects have a version that their definition lacks."),
    Rule.ACCESS: ("object-unchecked", "Objects could not be checked."),
}
"""The code and the summary of each rule that stored keys can break."""


def examine_objects(prefix: bytes) -> Report:
    """Return a report without members, with one finding for each broken rule.

    Raises:
        ClientError: a request failed.
    """
    keyring = session().view.keyring
    with (
        session().client() as client,
        progress_bars(transient=True) as bars,
        from_cluster(Selection(prefix, prefix=True), 0, bars) as found,
    ):
        check, show = Check(client, keyring), bars.counter("checking")
        plugins: dict[bytes, dict[str, list[bytes]]] = defaultdict(lambda: defaultdict(list))
        for done, kv in enumerate(found):
            check.add_stored(kv.key, kv.value)
            if key_id(kv.value):
                plugins[kv.value.split(b":", 5)[4]][label(kv.value)].append(kv.key)
            show(done, found.count)
        for labels in (labels for labels in plugins.values() if len(labels) > 1):
            for used, keys in labels.items():
                check.refuse(keys[0], Rule.KMS, f"{used} encrypts {plural(len(keys), 'value')}, including this one")
        problems = check.problems()
    # The summary counts the values that cannot be read.
    problems.pop(Rule.HIDDEN, None)
    findings = []
    for rule, lines in problems.items():
        # Without the configuration, the first value after a rotation looks like one with a retired key.
        is_unsure = rule in (Rule.ACCESS, Rule.KMS) or (rule is Rule.ENCRYPTION and not keyring.path)
        severity: Severity = "warning" if is_unsure else "critical"
        code, summary = _FINDINGS[rule]
        findings.append(Finding(severity, code, [], summary, lines, Advice(rule.value)))
    findings.sort(key=lambda finding: finding.severity != "critical")
    count = sum(map(len, problems.values()))
    summary = f"{plural(count, 'problem') if count else 'No problem'} in {plural(found.count, 'key')}"
    summary += f" with the prefix {name(prefix)}." if prefix else "."
    if check.unreadable:
        summary += f" The contents of {plural(check.unreadable, 'encrypted value')} could not be checked."
    return Report(
        "healthy" if not findings else "critical" if findings[0].severity == "critical" else "warning",
        summary,
        voters=0,
        working_voters=0,
        tolerated_failures=None,
        backup_age_seconds=None,
        observed_seconds=0,
        members=[],
        findings=findings,
    )
