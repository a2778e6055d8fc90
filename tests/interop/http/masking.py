"""Makes JSON responses of etcd and raftkv comparable."""

import re

_SYNTAX_ERROR = b'"message":"syntax error"'


def masked(body: bytes) -> bytes:
    """Replace values that differ between clusters. The keys of a test are new, so revisions differ as well. Only etcd
    reports the position of an invalid value, and repeats texts, which may be secret. Only raftkv repeats the message of
    an error for older clients. Each describes syntax errors in the words of its own parser."""
    # protobuf for Go writes a space after each comma in some builds.
    body = re.sub(rb'("(?:\\.|[^"\\])*")|(?<=,) ', rb"\1", body)
    body = re.sub(rb',"error":".*"}$', b"}", body)
    body = re.sub(rb'"message":"(invalid JSON: |invalid character |unexpected EOF)(\\.|[^"\\])*"', _SYNTAX_ERROR, body)
    # protobuf for Go writes a non-breaking space in some builds.
    body = re.sub(rb":? \(line \d+:\d+\):", b":", body.replace(b"\xc2\xa0", b" "))
    body = re.sub(
        rb'(invalid value for (bytes|string) field \w+:|unexpected token) (\xe2\x80\xa6|\d+|\\".*?\\")',
        rb"\1",
        body,
    )
    names = rb"cluster_id|member_id|revision|raft_term|create_revision|mod_revision|leader|ID"
    return re.sub(rb'"(%s)":"\d+"' % names, rb'"\1":"N"', body)
