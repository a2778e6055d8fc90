"""Replaces the parts of the output of raftctl and etcdctl that differ between runs."""

import re

VARYING = [
    (re.compile(r"took = \S+"), "took = T"),
    (re.compile(r'"took":"[^"]+"'), '"took":"T"'),
    (re.compile(r'"Took" : \S+'), '"Took" : T'),
    (re.compile(r'"dbSize(InUse)?":\d+'), '"dbSize":N'),
    (re.compile(r'"DBSize(InUse)?" : \d+'), '"DBSize" : N'),
    (re.compile(r"\b\d+(\.\d)? [kM]?B\b"), "SIZE"),
    (re.compile(r"\b\d+%"), "SHARE"),
    (re.compile(r"\b\d[\d.]*(m|µ|)s │"), "T │"),
    (re.compile(r"lease [0-9a-f]{16} granted"), "lease L granted"),
    (re.compile(r'"ID" ?: ?\d{6,}(\n"TTL"|,"TTL")'), "ID, TTL"),
]


def normal(text: str) -> str:
    for pattern, replacement in VARYING:
        text = pattern.sub(replacement, text)
    if " TOOK " in text or " DB SIZE " in text:
        # The width of these columns also varies.
        text = re.sub(" {2,}", " ", re.sub("─+", "─", text))
    return text.replace("etcdctl", "raftctl")
